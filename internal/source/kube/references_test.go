package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/nginx"
)

var (
	users = &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "users"},
		Data: map[string][]byte{"auth": []byte("ada:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=")}}
	frames = &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "security"},
		Data: map[string]string{"X-Frame-Options": "DENY"}}
	class = &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "minato"},
		Spec: networkingv1.IngressClassSpec{Controller: model.IngressController}}
	site = &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "site",
		Annotations: map[string]string{nginx.AnnotationPrefix + "auth-type": "basic",
			nginx.AnnotationPrefix + "auth-secret":    "users",
			nginx.AnnotationPrefix + "custom-headers": "default/security"}},
		Spec: networkingv1.IngressSpec{IngressClassName: &class.Name}}
)

// adaMayEnter reports whether the site is open to the user in the Secret.
func adaMayEnter(s *model.Snapshot) bool {
	i := s.Ingress(model.NameOf(site))
	return i != nil && !i.Protection().IsRequested() &&
		i.Policy().Access.Basic.Passwords.Match(context.Background(), model.Login{User: "ada", Password: "secret"})
}

// TestOnlyNamedObjectsAreRead: passwords and headers arrive as soon as an Ingress names their Secret and their ConfigMap.
// No other ones are requested than those, certificates, and the ConfigMaps of DNS and load balancing.
func TestOnlyNamedObjectsAreRead(t *testing.T) {
	client := fake.NewClientset(node1, namespace, users, frames, class)
	b := start(t, client)
	eventually(t, b, "the lists", func(s *model.Snapshot) bool { return s.IngressesSynced })
	if _, err := client.NetworkingV1().Ingresses("default").Create(t.Context(), site, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "the password", adaMayEnter)
	eventually(t, b, "the headers",
		func(s *model.Snapshot) bool { return len(s.Ingress(model.NameOf(site)).Policy().ResponseHeaders) == 1 })
	for _, a := range client.Actions() {
		var fields string
		switch a := a.(type) {
		case clienttesting.ListAction:
			fields = a.GetListRestrictions().Fields.String()
		case clienttesting.WatchAction:
			fields = a.GetWatchRestrictions().Fields.String()
		}
		if a.GetResource().Resource == "secrets" && fields != "type=kubernetes.io/tls" && fields != "metadata.name=users" {
			t.Errorf("%s of secrets with %q", a.GetVerb(), fields)
		}
		if a.GetResource().Resource == "configmaps" && !strings.HasPrefix(fields, "metadata.name=") {
			t.Errorf("%s of configmaps with %q", a.GetVerb(), fields)
		}
	}
}

func TestIngressesFollowTheParametersOfTheirClass(t *testing.T) {
	tuned, other := class.DeepCopy(), site.DeepCopy()
	tuned.Spec.Parameters = &networkingv1.IngressClassParametersReference{Kind: "ConfigMap", Name: "p",
		Scope: new("Namespace"), Namespace: new("admin")}
	other.Annotations = map[string]string{nginx.AnnotationPrefix + "proxy-read-timeout": "9"}
	client := fake.NewClientset(node1, namespace, tuned, other)
	b := start(t, client)
	ingress := func(s *model.Snapshot) *model.Ingress { return s.Ingress(model.NameOf(site)) }
	eventually(t, b, "closed without the ConfigMap",
		func(s *model.Snapshot) bool { return s.IngressesSynced && ingress(s).Protection().IsRequested() })
	watches := func(a clienttesting.Action) bool { return a.GetVerb() == "watch" && a.GetNamespace() == "admin" }
	for !slices.ContainsFunc(client.Actions(), watches) { // the fake API may lose what is created before that
		time.Sleep(time.Millisecond)
	}
	if _, err := client.CoreV1().ConfigMaps("admin").Create(t.Context(), &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "admin", Name: "p"},
		Data:       map[string]string{"proxy-read-timeout": "5", "proxy-send-timeout": "5", "use-gzpi": "true"},
	}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "open with it", func(s *model.Snapshot) bool { return !ingress(s).Protection().IsRequested() })
	i := ingress(b.Current())
	if u := i.Policy().Upstream; u.ReadTimeout.Seconds() != 9 || u.SendTimeout.Seconds() != 5 ||
		!i.Findings.Has(model.SettingIgnored) {
		t.Errorf("got %+v and %v, want the annotation before the key, and the typo reported", u, i.Findings)
	}
}

// TestIngressesWaitForTheirPasswords: otherwise, a new process would refuse all users for a moment.
func TestIngressesWaitForTheirPasswords(t *testing.T) {
	client := fake.NewClientset(node1, namespace, users, frames, class, site)
	var readable atomic.Bool
	requested, request := context.WithCancel(t.Context())
	defer request()
	client.PrependReactor("list", "secrets", func(a clienttesting.Action) (bool, runtime.Object, error) {
		if a.GetNamespace() == "later" {
			request()
		}
		named := a.(clienttesting.ListAction).GetListRestrictions().Fields.String() == "metadata.name=users"
		return named && !readable.Load(), nil, context.DeadlineExceeded
	})
	b := start(t, client)
	eventually(t, b, "the Ingress", func(s *model.Snapshot) bool { return s.Ingress(model.NameOf(site)) != nil })
	if b.Current().IngressesSynced {
		t.Error("the Ingress is served before its passwords are known")
	}
	readable.Store(true)
	eventually(t, b, "the password", func(s *model.Snapshot) bool { return s.IngressesSynced })
	if !adaMayEnter(b.Current()) {
		t.Error("the password is not known")
	}

	open := site.DeepCopy()
	open.Annotations = nil
	update := func(i *networkingv1.Ingress) {
		t.Helper()
		if _, err := client.NetworkingV1().Ingresses("default").Update(t.Context(), i, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	update(open)
	eventually(t, b, "an Ingress without passwords",
		func(s *model.Snapshot) bool { return s.Ingress(model.NameOf(site)).Policy().Access == nil })
	// References are followed in order. So when a later Secret is requested, the watch of the first one has ended.
	later := site.DeepCopy()
	later.Namespace = "later"
	if _, err := client.NetworkingV1().Ingresses("later").Create(t.Context(), later, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	<-requested.Done()
	readable.Store(false)
	update(site)
	eventually(t, b, "the Ingress with passwords",
		func(s *model.Snapshot) bool { return s.Ingress(model.NameOf(site)).Policy().Access != nil })
	if adaMayEnter(b.Current()) {
		t.Error("a password is accepted that may be out of date")
	}
}

// An Ingress whose passwords or headers may not be read is closed, and says which permission is missing.
func TestIngressesDoNotWaitForWhatMayNotBeRead(t *testing.T) {
	for _, resource := range []string{"secrets", "configmaps"} {
		t.Run(resource, func(t *testing.T) {
			client := fake.NewClientset(node1, namespace, users, frames, class, site)
			var allowed atomic.Bool
			client.PrependReactor("list", resource, func(a clienttesting.Action) (bool, runtime.Object, error) {
				fields := a.(clienttesting.ListAction).GetListRestrictions().Fields.String()
				named := fields == "metadata.name=users" || fields == "metadata.name=security"
				return named && !allowed.Load(), nil, apierrors.NewForbidden(
					schema.GroupResource{Resource: resource}, "", errors.New("minato cannot list "+resource))
			})
			b := start(t, client)
			eventually(t, b, "the Ingresses", func(s *model.Snapshot) bool { return s.IngressesSynced })
			problems := strings.Join(b.Current().Ingress(model.NameOf(site)).Protection().Annotations, "\n")
			if !strings.Contains(problems, "minato cannot list "+resource) {
				t.Errorf("the Ingress has the problems %q", problems)
			}
			if adaMayEnter(b.Current()) {
				t.Error("the Ingress is open")
			}
			allowed.Store(true)
			eventually(t, b, "what may be read now", func(s *model.Snapshot) bool {
				return adaMayEnter(s) && len(s.Ingress(model.NameOf(site)).Policy().ResponseHeaders) == 1
			})
		})
	}
}

// TestCertificatesOfAnotherTypeAreReadByName: the API cannot list them without all other Secrets.
func TestCertificatesOfAnotherTypeAreReadByName(t *testing.T) {
	opaque := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "opaque"},
		Type: corev1.SecretTypeOpaque, Data: map[string][]byte{"tls.crt": []byte("x")}}
	name := model.NameOf(opaque)
	i := site.DeepCopy()
	i.Annotations, i.Spec.TLS = nil, []networkingv1.IngressTLS{{SecretName: name.Name}}
	for user, c := range map[string]struct {
		objects []runtime.Object
		policy  model.IngressPolicy
		problem func(*model.Snapshot) string
	}{
		"an Ingress": {[]runtime.Object{i}, model.IngressPolicy{},
			func(s *model.Snapshot) string {
				return strings.Join(s.Ingress(model.NameOf(i)).Findings.Texts(), "; ")
			}},
		"the administrator": {nil, model.IngressPolicy{DefaultCertificate: name},
			func(s *model.Snapshot) string { return s.DefaultCertificateProblem }},
	} {
		t.Run(user, func(t *testing.T) {
			client := fake.NewClientset(append(c.objects, node1, namespace, class, opaque)...)
			b := start(t, client, func(b *source.Batch) { b.Restrictions.IngressPolicy = c.policy })
			eventually(t, b, "the Ingresses", func(s *model.Snapshot) bool { return s.IngressesSynced })
			if got := c.problem(b.Current()); !strings.Contains(got, "its tls.key is empty") {
				t.Errorf("the Secret was not read: %q", got)
			}
		})
	}
}

func TestAnIngressDoesNotKeepItsLastPasswordsIfTheNewOnesNeverArrive(t *testing.T) {
	client := fake.NewClientset(node1, namespace, users, frames, class, site)
	client.PrependReactor("list", "secrets", func(a clienttesting.Action) (bool, runtime.Object, error) {
		isNew := a.(clienttesting.ListAction).GetListRestrictions().Fields.String() == "metadata.name=new"
		return isNew, nil, context.DeadlineExceeded
	})
	b := watchQuickly(t, client, metalLBClient(), 20*time.Millisecond, WatchOptions{WatchIngresses: true})
	eventually(t, b, "the password", func(s *model.Snapshot) bool { return s.IngressesSynced && adaMayEnter(s) })

	changed := site.DeepCopy()
	changed.Annotations[nginx.AnnotationPrefix+"auth-secret"] = "new"
	if _, err := client.NetworkingV1().Ingresses("default").Update(t.Context(), changed, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "a closed Ingress", func(s *model.Snapshot) bool {
		return strings.Contains(strings.Join(s.Ingress(model.NameOf(site)).Protection().Annotations, ""), errReadTimeout.Error())
	})
}

func TestPasswordsAreNotKeptIfTheWatchOfTheirNamespaceIsForbidden(t *testing.T) {
	client := fake.NewClientset(node1, namespace, users, frames, class, site)
	client.PrependReactor("list", "secrets", func(a clienttesting.Action) (bool, runtime.Object, error) {
		wantsAll := a.(clienttesting.ListAction).GetListRestrictions().Fields.Empty()
		return wantsAll, nil, apierrors.NewForbidden(a.GetResource().GroupResource(), "", context.Canceled)
	})
	b := watchQuickly(t, client, metalLBClient(), 20*time.Millisecond, WatchOptions{WatchIngresses: true})
	eventually(t, b, "the password", func(s *model.Snapshot) bool { return s.IngressesSynced && adaMayEnter(s) })

	for n := range maxWatchesByName {
		other := site.DeepCopy()
		other.Name = fmt.Sprint("other", n)
		other.Annotations[nginx.AnnotationPrefix+"auth-secret"] = other.Name
		if _, err := client.NetworkingV1().Ingresses("default").Create(t.Context(), other, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, b, "a closed Ingress", func(s *model.Snapshot) bool {
		return s.Ingress(model.NameOf(site)).Protection().IsRequested()
	})
}

func TestAForbiddenReadOfANewReferenceClosesOnlyItsOwnIngress(t *testing.T) {
	withSecret := func(name string) *networkingv1.Ingress {
		other := site.DeepCopy()
		other.Name = name
		other.Annotations[nginx.AnnotationPrefix+"auth-secret"] = name
		return other
	}
	objects := []runtime.Object{node1, namespace, users, frames, class, site}
	for n := range maxWatchesByName {
		objects = append(objects, withSecret(fmt.Sprint("other", n)))
	}

	client := fake.NewClientset(objects...)
	client.PrependReactor("list", "secrets", func(a clienttesting.Action) (bool, runtime.Object, error) {
		isNew := a.(clienttesting.ListAction).GetListRestrictions().Fields.String() == "metadata.name=new"
		return isNew, nil, apierrors.NewForbidden(a.GetResource().GroupResource(), "", context.Canceled)
	})
	b := watchQuickly(t, client, metalLBClient(), time.Hour, WatchOptions{WatchIngresses: true})
	eventually(t, b, "the password", func(s *model.Snapshot) bool { return s.IngressesSynced && adaMayEnter(s) })

	added := withSecret("new")
	if err := client.Tracker().Add(added); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "the refusal", func(s *model.Snapshot) bool {
		ing := s.Ingress(model.NameOf(added))
		return ing != nil && strings.Contains(strings.Join(ing.Protection().Annotations, ""), "forbidden")
	})

	if !adaMayEnter(b.Current()) {
		t.Error("an Ingress whose Secret is still watched has lost its passwords")
	}
}
