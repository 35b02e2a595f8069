package statuswriter

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// The clock of these tests is synctest's, so no time passes in them.

var podsFront = model.ServiceName{Namespace: "minato-system", Name: "minato-ingress"}

// startWriter runs a writer at an API with two nodes, until the test ends.
func startWriter(t *testing.T, policy source.AdminRestrictions, writer func(API) func(context.Context) error,
	objects ...runtime.Object) *ingressWorld {
	recorder := record.NewFakeRecorder(100)
	w := &ingressWorld{t: t, builder: source.NewBuilder(), events: recorder.Events,
		client: fake.NewClientset(append(objects, apiNode("node1", "172.30.0.11"), apiNode("node2", "172.30.0.12"))...)}
	w.builder.Update(func(b *source.Batch) { b.Restrictions = policy })
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = kube.Run(t.Context(), w.client, w.builder, kube.WatchOptions{WatchIngresses: true}) })
	running.Go(func() {
		_ = writer(API{Client: w.client, Source: w.builder, Board: new(status.Board), Log: slog.New(slog.DiscardHandler),
			Events: recorder})(t.Context())
	})
	synctest.Sleep(time.Minute)
	return w
}

// startPods runs the writer of a class that also takes over nginx. Its pods are ready on node1.
func startPods(t *testing.T, class string, hostPorts bool, edit func(*corev1.Service),
	objects ...runtime.Object) *ingressWorld {
	svc, slice := frontOfManifests()
	svc.Namespace, slice.Namespace = podsFront.Namespace, podsFront.Namespace
	edit(svc)
	inner := minatoClass.DeepCopy()
	inner.Name = "inner"
	policy := source.AdminRestrictions{IngressClass: class,
		IngressPolicy: model.IngressPolicy{TakeOverClass: "nginx", TakeOverConfigMap: "none"}}
	return startWriter(t, policy, func(api API) func(context.Context) error {
		return NewIngressWriter(IngressConfig{API: api, Pods: &IngressPods{Service: podsFront, UseHostPorts: hostPorts}}).Run
	}, append(objects, svc, slice, minatoClass, inner, newAPIIngress("site", "minato"), newAPIIngress("old", "nginx"),
		newAPIIngress("private", "inner"), newAPIIngress("lost", "unknown"))...)
}

func balancedAt(ip, host string) func(*corev1.Service) {
	return func(s *corev1.Service) {
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: ip, Hostname: host}}
	}
}

func (w *ingressWorld) expectStatus(want map[string]string) {
	w.t.Helper()
	for name, text := range want {
		i, err := w.client.NetworkingV1().Ingresses("default").Get(w.t.Context(), name, metav1.GetOptions{})
		if err != nil {
			w.t.Fatal(err)
		}
		got := ""
		for _, in := range i.Status.LoadBalancer.Ingress {
			got += in.IP + in.Hostname
		}
		if got != text {
			w.t.Errorf("Ingress %s has the status %q, want %q", name, got, text)
		}
	}
}

func (w *ingressWorld) patchIngress(name, patch string) {
	w.t.Helper()
	if _, err := w.client.NetworkingV1().Ingresses("default").Patch(w.t.Context(), name, types.MergePatchType,
		[]byte(patch), metav1.PatchOptions{}); err != nil {
		w.t.Fatal(err)
	}
}

// eventsWith counts the Events with a text, and forgets all.
func (w *ingressWorld) eventsWith(text string) (n int) {
	for len(w.events) > 0 {
		if strings.Contains(<-w.events, text) {
			n++
		}
	}
	return n
}

func TestPodsWriteTheAddressOfTheirServiceIntoTheirIngresses(t *testing.T) {
	clusterIP := func(s *corev1.Service) { s.Spec.Type = corev1.ServiceTypeClusterIP }
	for name, c := range map[string]struct {
		edit      func(*corev1.Service)
		hostPorts bool
		want      string
	}{
		"load balancer": {balancedAt("172.30.0.200", ""), true, "172.30.0.200"},
		"host name":     {balancedAt("", "lb.example.com"), false, "lb.example.com"},
		"pending":       {func(*corev1.Service) {}, false, ""},
		"host ports":    {clusterIP, true, "172.30.0.11"},
		"ClusterIP":     {clusterIP, false, "10.96.0.9"},
		"externalIPs":   {func(s *corev1.Service) { s.Spec.ExternalIPs = []string{"192.0.2.1"} }, false, "192.0.2.1"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := startPods(t, "minato", c.hostPorts, c.edit)
				w.expectStatus(map[string]string{"site": c.want, "old": c.want, "private": "", "lost": ""})
				if told := w.eventsWith("it has no address") > 0; told != (c.want == "") {
					t.Errorf("an Event says that there is no address: %t", told)
				}
				w.patchIngress("site", `{"spec": {"ingressClassName": "inner"}}`)
				synctest.Sleep(time.Minute)
				w.expectStatus(map[string]string{"site": ""})
			})
		})
	}
}

func TestOnlyTheDefaultClassTellsOfIngressesThatNobodyServes(t *testing.T) {
	for class, want := range map[string]int{"minato": 1, "inner": 0} {
		synctest.Test(t, func(t *testing.T) {
			w := startPods(t, class, false, balancedAt("172.30.0.200", ""))
			if got := w.eventsWith("no controller serves"); got != want {
				t.Errorf("the pods of class %s record %d Events, want %d", class, got, want)
			}
		})
	}
}

func TestPodsLeaveTheStatusToAgentsThatStillServe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		agents, slice := frontOfManifests()
		agents.Spec.Selector = map[string]string{"app.kubernetes.io/name": "minato-agent"}
		balancedAt("172.30.0.250", "")(agents)
		w := startPods(t, "minato", false, balancedAt("172.30.0.200", ""), agents, slice)
		w.expectStatus(map[string]string{"site": "", "old": "172.30.0.200"})
		for _, name := range []string{"site", "old"} {
			w.patchIngress(name, `{"status": {"loadBalancer": {"ingress": [{"ip": "172.30.0.250"}]}}}`)
		}
		synctest.Sleep(time.Hour)
		w.expectStatus(map[string]string{"site": "172.30.0.250", "old": "172.30.0.250"})
		if err := w.client.CoreV1().Services(ProxyService.Namespace).Delete(t.Context(), ProxyService.Name,
			metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		synctest.Sleep(time.Second)
		w.expectStatus(map[string]string{"site": "172.30.0.200", "old": "172.30.0.200"})
	})
}

func TestPodsRepairAStatusLessAndLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startPods(t, "minato", false, balancedAt("172.30.0.200", ""))
		rounds := 0
		for range 600 { // another controller, for ten minutes
			if w.addresses("site") == "172.30.0.200" {
				rounds++
				w.patchIngress("site", `{"status": {"loadBalancer": {"ingress": []}}}`)
			}
			synctest.Sleep(time.Second)
		}
		if rounds < 2 || rounds > 12 {
			t.Errorf("the status was written %d times", rounds)
		}
		synctest.Sleep(maxRepairDelay)
		w.expectStatus(map[string]string{"site": "172.30.0.200"})
	})
}

func TestAnEventSaysWhenAServiceLeadsToNoDNSServer(t *testing.T) {
	coreDNS := map[string]string{"k8s-app": "kube-dns"}
	agents := map[string]string{"app.kubernetes.io/name": "minato-agent"}
	for _, c := range []struct {
		name     string
		selector map[string]string
		port     int32 // of a ready endpoint; 0: there is none
		want     string
	}{
		{"kube-dns", coreDNS, 53, ""}, {"kube-dns", agents, 10053, ""},
		{"kube-dns", coreDNS, 0, "kubeadm upgrade"}, {"kube-dns-upstream", coreDNS, 0, "NodeLocal DNSCache"},
		{"kube-dns", agents, 53, "port 53 of the agents"},
	} {
		synctest.Test(t, func(t *testing.T) {
			svc, slice := frontOfManifests()
			svc.Name, svc.Spec.Selector, slice.Labels["kubernetes.io/service-name"] = c.name, c.selector, c.name
			svc.Spec.Ports[0].Port, slice.Ports[0].Port = 53, &c.port
			if c.port == 0 {
				slice.Ports, slice.Endpoints = nil, nil
			}
			w := startWriter(t, source.AdminRestrictions{}, func(api API) func(context.Context) error {
				return DNSOutageWriter{API: api, Port: 10053}.Run
			}, svc, slice)
			if got := w.eventsWith(c.want); got != min(len(c.want), 1) {
				t.Errorf("%+v: %d Events", c, got)
			}
		})
	}
}
