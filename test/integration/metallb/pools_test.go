// Package metallb_test gives MetalLB's custom resources to the embedded API, and checks the addresses of Services.
package metallb_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"

	"minato/internal/apply/status"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/test/kit/apiservertest"
	"minato/test/kit/poll"
)

// metalLB is the embedded API with MetalLB's definitions, and with a Writer that has the rights of an agent.
type metalLB struct {
	kubernetes.Interface
	custom    dynamic.Interface
	namespace string // of the objects that apply makes

	definitionWatches *atomic.Int32 // of the agent
	builder           *source.Builder
	agent             kubernetes.Interface
}

func startMetalLB(t *testing.T) metalLB {
	t.Helper()
	m := startWithoutDefinitions(t, source.LoadBalancerDefaults{})
	m.define(t)
	return m
}

func (m metalLB) define(t *testing.T) {
	t.Helper()
	definitions, err := os.ReadFile("../../../deploy/crds.yaml")
	if err != nil {
		t.Fatal(err)
	}
	crds := m.custom.Resource(schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1",
		Resource: "customresourcedefinitions"})
	for doc := range bytes.SplitSeq(definitions, []byte("\n---\n")) {
		if _, err := crds.Create(t.Context(), object(t, string(doc)), metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
}

// counting counts the watches of MetalLB's definitions that an agent has opened.
type counting struct {
	next http.RoundTripper
	metalLB
}

func (c counting) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := c.next.RoundTrip(r)
	if strings.HasSuffix(r.URL.Path, "/customresourcedefinitions") && strings.Contains(r.URL.RawQuery, ".metallb.io") &&
		err == nil && response.StatusCode == http.StatusOK {
		c.definitionWatches.Add(1)
	}
	return response, err
}

func startWithoutDefinitions(t *testing.T, settings source.LoadBalancerDefaults) metalLB {
	t.Helper()
	api := apiservertest.Start(t, t.TempDir())
	admin, err := kube.NewClient(api.PrivilegedConfig())
	if err != nil {
		t.Fatal(err)
	}
	m := metalLB{admin, kube.DynamicClient(admin), "metallb-system", new(atomic.Int32), source.NewBuilder(), nil}
	cfg, err := api.AgentConfig()
	if err != nil {
		t.Fatal(err)
	}
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return counting{next, m} })
	client, err := kube.NewClient(cfg)
	if err != nil {
		t.Fatal(err)
	}
	m.agent = client
	builder := m.builder
	builder.Update(func(b *source.Batch) { b.LoadBalancing = settings })
	events, stop := statuswriter.StartEventRecorder(client)
	w := statuswriter.NewAddressWriter(statuswriter.AddressConfig{API: statuswriter.API{Client: client, Source: builder,
		Board: new(status.Board), Events: events, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = kube.Run(ctx, client, builder, kube.WatchAll) })
	running.Go(func() { _ = w.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait(); stop() })
	return m
}

func object(t *testing.T, text string) *unstructured.Unstructured {
	t.Helper()
	var o unstructured.Unstructured
	if err := yaml.Unmarshal([]byte(text), &o.Object); err != nil {
		t.Fatal(err)
	}
	return &o
}

// apply creates or replaces a custom resource of MetalLB. It waits until the API serves a new definition.
func (m metalLB) apply(t *testing.T, plural, name, spec string) {
	t.Helper()
	o := object(t, fmt.Sprintf("{apiVersion: metallb.io/v1beta1, kind: %s, metadata: {name: %s}, spec: %s}",
		map[string]string{"ipaddresspools": "IPAddressPool", "l2advertisements": "L2Advertisement"}[plural], name, spec))
	poll.Until(t, name+" is applied", func() bool {
		_, err := m.custom.Resource(kube.MetalLBResource(plural)).Namespace(m.namespace).Apply(t.Context(), name, o,
			metav1.ApplyOptions{FieldManager: "test", Force: true})
		if err != nil {
			t.Log(err)
		}
		return err == nil
	})
}

func (m metalLB) waitEvent(t *testing.T, about, want string) {
	t.Helper()
	poll.Until(t, want, func() bool {
		list, err := m.CoreV1().Events("").List(t.Context(), metav1.ListOptions{FieldSelector: "involvedObject.kind=" + about})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range list.Items {
			if strings.HasPrefix(e.Reason+" "+e.Message, want) && e.InvolvedObject.UID != "" {
				return true
			}
		}
		return false
	})
}

func TestServicesGetTheAddressesOfMetalLBsCustomResources(t *testing.T) {
	m := startMetalLB(t)
	m.apply(t, "ipaddresspools", "lan", "{addresses: [192.0.2.0/29], avoidBuggyIPs: true}")
	m.waitEvent(t, "IPAddressPool", "NotAdvertised no L2Advertisement or BGPAdvertisement selects this pool")
	m.apply(t, "l2advertisements", "all", "{}")
	m.waitEvent(t, "IPAddressPool", "ConfigLoaded")
	web := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: "web"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{{Port: 80}}}}
	if _, err := m.CoreV1().Services("default").Create(t.Context(), web, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	has := func(address string) func() bool {
		return func() bool {
			s, err := m.CoreV1().Services("default").Get(t.Context(), "web", metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return len(s.Status.LoadBalancer.Ingress) == 1 && s.Status.LoadBalancer.Ingress[0].IP == address
		}
	}
	poll.Until(t, "an address of the pool", has("192.0.2.1"))
	poll.Until(t, "the pool's status", func() bool {
		o, err := m.custom.Resource(kube.MetalLBResource("ipaddresspools")).Namespace("metallb-system").Get(t.Context(), "lan",
			metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(o.Object["status"]) == "map[assignedIPv4:1 assignedIPv6:0 availableIPv4:6 availableIPv6:0]"
	})
	m.apply(t, "ipaddresspools", "lan", "{addresses: [192.0.2.1000]}")
	m.waitEvent(t, "IPAddressPool", `InvalidConfig spec.addresses[0]: "192.0.2.1000" is neither`)
	if !has("192.0.2.1")() {
		t.Error("a mistake in the pool took the address away")
	}
	m.apply(t, "ipaddresspools", "lan", "{addresses: [192.0.2.8/29], serviceAllocation: {namespaces: [default]}}")
	poll.Until(t, "another address", has("192.0.2.8"))
}
