package kube

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
)

// The cluster has an old release of the API without most kinds, and the account gets its rights late.
func TestGatewaysFollowTheDefinitionsAndRightsThatExist(t *testing.T) {
	objects := map[string]string{
		"v1beta1 gatewayclasses": "{kind: GatewayClass, metadata: {name: c}, spec: {controllerName: minato.io/gateway}}",
		"v1beta1 gateways": `{kind: Gateway, metadata: {name: g, namespace: default}, spec: {gatewayClassName: c,
  listeners: [{name: l, port: 443, protocol: HTTPS}],
  tls: {frontend: {default: {validation: {caCertificateRefs: [{kind: ConfigMap, name: ca}]}}}}}}`,
	}
	var allowed atomic.Bool
	b := watchGateways(t, objects, func(string) bool { return allowed.Load() })
	eventually(t, b, "nothing to wait for", func(s *model.Snapshot) bool { return s.GatewayAPI.Synced })
	allowed.Store(true)
	name := model.ObjectName{Namespace: "default", Name: "g"}
	eventually(t, b, "a Gateway whose ConfigMap was read", func(s *model.Snapshot) bool {
		g := s.GatewayAPI.Gateway(name)
		if g == nil || !g.Served {
			return false
		}
		accepted, _ := g.Listeners[0].Conditions.Get(model.Accepted)
		return strings.Contains(accepted.Message, "ca.crt has no certificate")
	})
	status, _ := b.Current().GatewayAPI.ReportedStatuses.Get(model.ObjectRef{Kind: model.KindGateway, ObjectName: name})
	if want := model.GatewayGroup + "/v1beta1"; status.APIVersion != want {
		t.Errorf("the status would be written in %s, want %s", status.APIVersion, want)
	}
}

// watchGateways reads an API with one object for each "VERSION RESOURCE".
func watchGateways(t *testing.T, objects map[string]string, allowed func(resource string) bool) *source.Builder {
	lists := map[schema.GroupVersionResource]string{}
	for _, k := range gateway.AllKinds() {
		for _, version := range k.Versions {
			lists[k.GroupVersionResource(version)] = k.Name + "List"
		}
	}
	client := dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists)
	find := func(r schema.GroupVersionResource) (u unstructured.Unstructured, err error) {
		text, defined := objects[r.Version+" "+r.Resource]
		switch {
		case !allowed(r.Resource):
			return u, apierrors.NewForbidden(r.GroupResource(), "", errors.New("no right"))
		case !defined:
			return u, apierrors.NewNotFound(r.GroupResource(), "")
		}
		err = yaml.Unmarshal([]byte(text), &u.Object)
		u.SetAPIVersion(r.GroupVersion().String())
		return u, err
	}
	client.PrependReactor("list", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		u, err := find(a.GetResource())
		if err != nil {
			return true, nil, err
		}
		return true, &unstructured.UnstructuredList{Items: []unstructured.Unstructured{u}}, nil
	})
	client.PrependWatchReactor("*", func(a clienttesting.Action) (bool, watch.Interface, error) {
		_, err := find(a.GetResource())
		w := watch.NewFake()
		if a.GetResource().Resource == "securitypolicies" {
			w.Stop() // so that they are listed again
		}
		return true, w, err
	})
	core := fake.NewClientset(namespace, &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "ca"}})
	if objects["v1alpha1 securitypolicies"] != "" {
		core.Resources = []*metav1.APIResourceList{{GroupVersion: "gateway.envoyproxy.io/v1alpha1",
			APIResources: []metav1.APIResource{{Name: "securitypolicies"}}}}
	}
	if objects["v1 backendtlspolicies"] != "" {
		core.Resources = []*metav1.APIResourceList{{GroupVersion: model.GatewayGroup + "/v1",
			APIResources: []metav1.APIResource{{Name: "backendtlspolicies"}}}}
	}
	return watchQuickly(t, core, client, 20*time.Millisecond, WatchOptions{WatchIngresses: true, WatchGateways: true})
}

func TestAFailedReadOfPoliciesIsReportedAndOpensNothing(t *testing.T) {
	t.Parallel()
	var allowed atomic.Bool
	var asked atomic.Int32
	b := watchGateways(t, map[string]string{
		"v1 gatewayclasses": "{kind: GatewayClass, metadata: {name: c}, spec: {controllerName: minato.io/gateway}}",
		"v1 gateways": `{kind: Gateway, metadata: {name: g, namespace: default}, spec: {gatewayClassName: c,
  listeners: [{name: l, port: 80, protocol: HTTP}]}}`,
		"v1alpha1 securitypolicies": `{kind: SecurityPolicy, metadata: {name: p, namespace: default},
  spec: {jwt: {}, targetRef: {kind: Gateway, name: g}}}`,
	}, func(resource string) bool {
		if resource == "securitypolicies" {
			asked.Add(1)
		}
		return allowed.Load() || !strings.HasSuffix(resource, "policies")
	})
	says := func(served bool, text string) func(*model.Snapshot) bool {
		return func(s *model.Snapshot) bool {
			g := s.GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: "g"})
			return g != nil && g.Served && g.Listeners[0].Valid == served && strings.Contains(g.Conditions[0].Message, text)
		}
	}
	eventually(t, b, "a Gateway that fails closed", says(false, "cannot enforce any SecurityPolicy, which it may not read"))
	allowed.Store(true)
	closed := says(false, "cannot enforce SecurityPolicy default/p")
	eventually(t, b, "a closed Gateway", closed)
	allowed.Store(false)
	for enough := asked.Load() + 2; asked.Load() < enough; time.Sleep(time.Millisecond) {
		if !closed(b.Current()) {
			t.Fatal("the Gateway is open again")
		}
	}
}

// Otherwise its backends would get plain HTTP.
func TestAGatewayIsClosedWhileBackendTLSPoliciesAreForbidden(t *testing.T) {
	t.Parallel()
	var allowed atomic.Bool
	b := watchGateways(t, map[string]string{
		"v1 gatewayclasses": "{kind: GatewayClass, metadata: {name: c}, spec: {controllerName: minato.io/gateway}}",
		"v1 gateways": `{kind: Gateway, metadata: {name: g, namespace: default}, spec: {gatewayClassName: c,
  listeners: [{name: l, port: 80, protocol: HTTP}]}}`,
		"v1 backendtlspolicies": "{kind: BackendTLSPolicy, metadata: {name: p, namespace: default}, spec: {}}",
	}, func(resource string) bool { return allowed.Load() || resource != "backendtlspolicies" })
	serves := func(s *model.Snapshot) bool {
		return s.GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: "g"}).Listeners[0].Valid
	}

	eventually(t, b, "the Gateway", func(s *model.Snapshot) bool { return s.GatewayAPI.Synced })
	if serves(b.Current()) {
		t.Error("the Gateway serves without its policies")
	}
	allowed.Store(true)
	eventually(t, b, "an open Gateway", serves)
}
