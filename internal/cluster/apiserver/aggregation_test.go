package apiserver_test

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	aggregator "k8s.io/kube-aggregator/pkg/client/clientset_generated/clientset"
	"k8s.io/kube-aggregator/pkg/controllers/autoregister"

	"minato/internal/cluster/apiserver"
	"minato/test/kit/apiservertest"
)

// serveFruit serves the API group fruit.test. The name of the only apple is that of the user, as the API forwards it.
func serveFruit(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/apis/fruit.test/v1":
		json.NewEncoder(w).Encode(metav1.APIResourceList{GroupVersion: "fruit.test/v1",
			TypeMeta: metav1.TypeMeta{Kind: "APIResourceList", APIVersion: "v1"},
			APIResources: []metav1.APIResource{{Name: "apples", SingularName: "apple", Kind: "Apple", Namespaced: false,
				Verbs: metav1.Verbs{"list"}}}})
	case "/apis/fruit.test/v1/apples":
		if len(r.TLS.PeerCertificates) == 0 {
			http.Error(w, "the API did not say who it is", http.StatusUnauthorized)
			return
		}
		fmt.Fprintf(w, `{"kind": "AppleList", "apiVersion": "fruit.test/v1", "items": [{"metadata": {"name": %q}}]}`,
			r.Header.Get("X-Remote-User"))
	case "/openapi/v3":
		fmt.Fprint(w, `{"paths": {"apis/fruit.test/v1": {"serverRelativeURL": "/openapi/v3/apis/fruit.test/v1?hash=1"}}}`)
	default:
		http.NotFound(w, r)
	}
}

func aggregatorClient(t *testing.T, s *apiserver.Server) aggregator.Interface {
	t.Helper()
	c, err := aggregator.NewForConfig(s.PrivilegedConfig())
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestAPIBehindAServiceIsPartOfTheAPI(t *testing.T) {
	var proxy atomic.Pointer[x509.Certificate]
	s := apiservertest.StartWithConfig(t, withService(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if certs := r.TLS.PeerCertificates; len(certs) > 0 {
			proxy.Store(certs[0])
		}
		serveFruit(w, r)
	})))
	client := apiservertest.Client(t, s)
	createHookService(t, client)
	port := int32(443)
	if _, err := aggregatorClient(t, s).ApiregistrationV1().APIServices().Create(t.Context(),
		&apiregistrationv1.APIService{ObjectMeta: metav1.ObjectMeta{Name: "v1.fruit.test"},
			Spec: apiregistrationv1.APIServiceSpec{Group: "fruit.test", Version: "v1", GroupPriorityMinimum: 100,
				VersionPriority: 100, CABundle: s.CACertPEM(),
				Service: &apiregistrationv1.ServiceReference{Namespace: "default", Name: "hook", Port: &port}}},
		metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	get := func(ctx context.Context, path string) string {
		body, err := client.Discovery().RESTClient().Get().AbsPath(path).DoRaw(ctx)
		return string(body) + text(err)
	}
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if got := get(ctx, "/apis/fruit.test/v1/apples"); !strings.Contains(got, `"name": "system:apiserver"`) {
			return "the apples are " + got
		}
		if got := get(ctx, "/openapi/v3"); !strings.Contains(got, "apis/fruit.test/v1") || !strings.Contains(got, "apis/apps/v1") {
			return "the index of OpenAPI documents is " + got
		}
		_, resources, err := client.Discovery().ServerGroupsAndResources()
		if !slices.ContainsFunc(resources, func(l *metav1.APIResourceList) bool { return l.GroupVersion == "fruit.test/v1" }) {
			return "discovery lacks the group " + text(err)
		}
		return ""
	})
	if got := get(t.Context(), "/apis/apps/v1/deployments"); !strings.Contains(got, "DeploymentList") {
		t.Errorf("the API's own Deployments are %s", got)
	}
	trust, err := client.CoreV1().ConfigMaps("kube-system").Get(t.Context(), "extension-apiserver-authentication",
		metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for authority, want := range map[string]bool{"requestheader-client-ca-file": true, "client-ca-file": false} {
		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM([]byte(trust.Data[authority]))
		_, err := proxy.Load().Verify(x509.VerifyOptions{Roots: pool,
			KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
		if (err == nil) != want {
			t.Errorf("the certificate with which the API names its users, checked with %s: %v", authority, err)
		}
	}
}

func TestEveryGroupVersionHasAnAPIService(t *testing.T) {
	s := apiservertest.Start(t, t.TempDir())
	define(t, s.PrivilegedConfig(), widgetDefinition())
	apiservertest.Eventually(t, func(ctx context.Context) string {
		list, err := aggregatorClient(t, s).ApiregistrationV1().APIServices().List(ctx, metav1.ListOptions{})
		if err != nil {
			return err.Error()
		}
		available := map[string]bool{"v1.apiregistration.k8s.io": true} // upstream leaves it out, too
		for _, service := range list.Items {
			managed, replaceable := service.Labels[autoregister.AutoRegisterManagedLabel] != "", service.Spec.Group == "metrics.k8s.io"
			if managed == replaceable {
				return fmt.Sprintf("upstream's controller manages APIService %s: %t", service.Name, managed)
			}
			for _, c := range service.Status.Conditions {
				available[service.Name] = c.Type == apiregistrationv1.Available && c.Status == apiregistrationv1.ConditionTrue
			}
		}
		groups, err := apiservertest.Client(t, s).Discovery().ServerGroups()
		if err != nil {
			return err.Error()
		}
		for _, group := range groups.Groups {
			for _, v := range group.Versions {
				if name := v.Version + "." + group.Name; !available[name] {
					return "no available APIService " + name
				}
			}
		}
		if !available["v1.example.com"] {
			return "no APIService of the custom resource"
		}
		return ""
	})
}
