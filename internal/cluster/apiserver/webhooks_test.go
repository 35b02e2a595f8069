package apiserver_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admission/v1"
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/cluster/apiserver"
	"minato/internal/cluster/apiserver/pki"
	"minato/test/kit/apiservertest"
)

const hookAddr = "10.96.0.50"

// withService returns the configuration of an API that can reach only one Service, default/hook, which the handler
// serves at hookAddr.
func withService(t *testing.T, handler http.Handler) apiserver.Config {
	t.Helper()
	cfg := apiservertest.Config(t, t.TempDir())
	authority, err := pki.Open(filepath.Join(cfg.Dir, "pki"))
	if err != nil {
		t.Fatal(err)
	}
	pair, err := authority.ServerCert("hook", []string{"hook.default.svc"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := pair.TLSCertificate()
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(handler)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequestClientCert}
	server.StartTLS()
	t.Cleanup(server.Close)
	cfg.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr != hookAddr+":443" {
			return nil, fmt.Errorf("nobody is at %s", addr)
		}
		return new(net.Dialer).DialContext(ctx, network, server.Listener.Addr().String())
	}
	return cfg
}

// createHookService creates the Service of withService, with an endpoint.
func createHookService(t *testing.T, client kubernetes.Interface) {
	t.Helper()
	svc := service("hook", corev1.ServiceTypeClusterIP)
	svc.Spec.ClusterIP, svc.Spec.Ports[0].Port = hookAddr, 443
	create(t, client, svc)
	name, port := "", int32(443)
	if _, err := client.DiscoveryV1().EndpointSlices("default").Create(t.Context(), &discoveryv1.EndpointSlice{
		ObjectMeta:  metav1.ObjectMeta{Name: "hook", Labels: map[string]string{discoveryv1.LabelServiceName: "hook"}},
		AddressType: discoveryv1.AddressTypeIPv4, Ports: []discoveryv1.EndpointPort{{Name: &name, Port: &port}},
		Endpoints: []discoveryv1.Endpoint{{Addresses: []string{podAddr}}},
	}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}

// review answers admission reviews: it denies objects named "denied", and labels all others.
func review(w http.ResponseWriter, r *http.Request) {
	var review admissionv1.AdmissionReview
	if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	review.Response = &admissionv1.AdmissionResponse{UID: review.Request.UID, Allowed: true}
	switch r.URL.Path {
	case "/validate":
		review.Response.Allowed = review.Request.Name != "denied"
		review.Response.Result = &metav1.Status{Message: "the hook says no"}
	case "/mutate":
		form := admissionv1.PatchTypeJSONPatch
		review.Response.PatchType = &form
		review.Response.Patch = []byte(`[{"op": "add", "path": "/metadata/labels", "value": {"hook": "called"}}]`)
	}
	json.NewEncoder(w).Encode(review)
}

// forConfigMaps is the rule of a webhook for new ConfigMaps.
var forConfigMaps = []admissionregistrationv1.RuleWithOperations{{
	Operations: []admissionregistrationv1.OperationType{admissionregistrationv1.Create},
	Rule: admissionregistrationv1.Rule{APIGroups: []string{""}, APIVersions: []string{"v1"},
		Resources: []string{"configmaps"}},
}}

func hookClient(s *apiserver.Server, service, path string) admissionregistrationv1.WebhookClientConfig {
	return admissionregistrationv1.WebhookClientConfig{CABundle: s.CACertPEM(),
		Service: &admissionregistrationv1.ServiceReference{Namespace: "default", Name: service, Path: &path}}
}

func createMutatingHook(t *testing.T, s *apiserver.Server, client kubernetes.Interface) {
	t.Helper()
	none := admissionregistrationv1.SideEffectClassNone
	_, err := client.AdmissionregistrationV1().MutatingWebhookConfigurations().Create(t.Context(),
		&admissionregistrationv1.MutatingWebhookConfiguration{ObjectMeta: metav1.ObjectMeta{Name: "m"},
			Webhooks: []admissionregistrationv1.MutatingWebhook{{Name: "mutate.hook.test", Rules: forConfigMaps,
				ClientConfig: hookClient(s, "hook", "/mutate"), SideEffects: &none, AdmissionReviewVersions: []string{"v1"}}}},
		metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
}

func createValidatingHook(t *testing.T, s *apiserver.Server, client kubernetes.Interface, service string,
	onFailure admissionregistrationv1.FailurePolicyType) {
	t.Helper()
	none := admissionregistrationv1.SideEffectClassNone
	_, err := client.AdmissionregistrationV1().ValidatingWebhookConfigurations().Create(t.Context(),
		&admissionregistrationv1.ValidatingWebhookConfiguration{ObjectMeta: metav1.ObjectMeta{Name: "v"},
			Webhooks: []admissionregistrationv1.ValidatingWebhook{{Name: "validate.hook.test", Rules: forConfigMaps,
				ClientConfig: hookClient(s, service, "/validate"), FailurePolicy: &onFailure, SideEffects: &none,
				AdmissionReviewVersions: []string{"v1"}}}},
		metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
}

// createConfigMap creates a ConfigMap without storing it.
func createConfigMap(ctx context.Context, client kubernetes.Interface, name string) (*corev1.ConfigMap, error) {
	return client.CoreV1().ConfigMaps("default").Create(ctx, &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name}},
		metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
}

func TestWebhooksBehindServicesAreCalledAlsoAfterARestart(t *testing.T) {
	cfg := withService(t, http.HandlerFunc(review))
	s := apiservertest.StartWithConfig(t, cfg)
	client := apiservertest.Client(t, s)
	createHookService(t, client)
	createMutatingHook(t, s, client)
	createValidatingHook(t, s, client, "hook", admissionregistrationv1.Fail)
	called := func(ctx context.Context) string {
		if _, err := createConfigMap(ctx, client, "denied"); !apierrors.IsBadRequest(err) && !apierrors.IsForbidden(err) ||
			!strings.Contains(err.Error(), "the hook says no") {
			return "a denied ConfigMap got " + text(err)
		}
		if made, err := createConfigMap(ctx, client, "allowed"); err != nil || made.Labels["hook"] != "called" {
			return fmt.Sprintf("an allowed ConfigMap got the labels %v %s", made.Labels, text(err))
		}
		return ""
	}
	apiservertest.Eventually(t, called)
	if err := s.Stop(); err != nil {
		t.Fatal(err)
	}

	cfg.Listeners = apiservertest.Config(t, "").Listeners
	client = apiservertest.Client(t, apiservertest.StartWithConfig(t, cfg))
	if problem := called(t.Context()); problem != "" {
		t.Error("after the restart, " + problem)
	}
}

func TestFailurePolicyOfAWebhookThatCannotBeReached(t *testing.T) {
	for policy, want := range map[admissionregistrationv1.FailurePolicyType]string{
		admissionregistrationv1.Fail:   `failed calling webhook "validate.hook.test"`,
		admissionregistrationv1.Ignore: "",
	} {
		t.Run(string(policy), func(t *testing.T) {
			s := apiservertest.Start(t, t.TempDir())
			client := apiservertest.Client(t, s)
			createValidatingHook(t, s, client, "missing", policy)
			apiservertest.Eventually(t, func(ctx context.Context) string {
				if _, err := createConfigMap(ctx, client, "c"); (err == nil) != (want == "") || !strings.Contains(text(err), want) {
					return "got " + text(err)
				}
				return ""
			})
		})
	}
}
