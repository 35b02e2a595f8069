package statuswriter_test

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/poll"
)

func (c *cluster) create(t *testing.T, s *corev1.Service) {
	t.Helper()
	if _, err := c.CoreV1().Services(s.Namespace).Create(t.Context(), s, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}

// edit changes a Service as a field manager.
func (c *cluster) edit(t *testing.T, manager, name string, edit func(*corev1.Service)) {
	t.Helper()
	s := c.service(t, name)
	edit(s)
	if _, err := c.CoreV1().Services("default").Update(t.Context(), s,
		metav1.UpdateOptions{FieldManager: manager}); err != nil {
		t.Fatal(err)
	}
}

// writtenBy makes a field manager the author of the status.
func writtenBy(manager string) func(*corev1.Service) {
	return func(s *corev1.Service) {
		s.ManagedFields = []metav1.ManagedFieldsEntry{{Manager: manager, Operation: metav1.ManagedFieldsOperationUpdate,
			APIVersion: "v1", Subresource: "status", FieldsType: "FieldsV1",
			FieldsV1: metav1.NewFieldsV1(`{"f:status":{"f:loadBalancer":{"f:ingress":{}}}}`)}}
	}
}

func createdAt(second int64) func(*corev1.Service) {
	return func(s *corev1.Service) { s.CreationTimestamp = metav1.NewTime(time.Unix(second, 0)) }
}

func runningPod(namespace, key, value string) *corev1.Pod {
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: value + "-" + key[len(key)-3:],
		Labels: map[string]string{key: value}},
		Status: corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
			State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}}}
}

func TestOnlyMetalLBInTheNamespaceOfThePoolsStopsTheWork(t *testing.T) {
	c := start(t, nil, runningPod("default", "app", "metallb"), runningPod("shop", "app.kubernetes.io/name", "metallb"),
		runningPod("metallb-system", "app", "other"), balancer("web"))
	c.wait(t, "web", "192.0.2.200")
}

func TestAnAddressFromMetalLBIsTakenBackBeforeItIsGivenAgain(t *testing.T) {
	var refuse atomic.Bool
	var refused atomic.Int32
	refuse.Store(true)
	c := start(t, func(c *cluster) {
		c.PrependReactor("patch", "services", func(a clienttesting.Action) (bool, runtime.Object, error) {
			if a.(clienttesting.PatchAction).GetName() == "old" && refuse.Load() {
				refused.Add(1)
				return true, nil, errors.New("the API is tired")
			}
			return false, nil, nil
		})
	}, balancer("old", has("192.0.2.200"), writtenBy("controller"), asks("203.0.113.1")), balancer("new"),
		balancer("outside", has("198.51.100.1"), writtenBy("controller")))
	poll.Until(t, "attempts to take the address back", func() bool { return refused.Load() > 2 })
	if got := c.addrs(t, "new"); got != "" {
		t.Errorf("new has %s, while old still has it", got)
	}
	refuse.Store(false)
	c.wait(t, "old", "")
	c.wait(t, "new", "192.0.2.200")
	c.wait(t, "outside", "192.0.2.201") // as MetalLB does with an address that is in no pool any more
}

func TestTheStatusOfAnotherLoadBalancerStays(t *testing.T) {
	named := func(s *corev1.Service) {
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{Hostname: "lb.example.com"}}
	}
	c := start(t, nil, config(onePool),
		balancer("a", has("198.51.100.1"), writtenBy("cloud-controller-manager")),
		balancer("b", named, writtenBy("controller")), // the name of AWS's program, too
		balancer("c", has("192.0.2.100"), asks("192.0.2.105"), writtenBy("k3s"),
			func(s *corev1.Service) { s.Finalizers = []string{source.CloudFinalizer} }),
		balancer("z"))
	c.wait(t, "z", "192.0.2.101")
	for _, name := range []string{"a", "b", "c"} {
		c.waitEvent(t, "Service/"+name+" Warning StandingAside another load balancer has written its status")
	}
	c.edit(t, "cloud-controller-manager", "z", has("198.51.100.2")) // a cloud is slower than minato
	c.waitEvent(t, "Service/z Warning StandingAside")
	if n := c.writes.Load(); n != 1 {
		t.Errorf("%d writes, want only the first one of z", n)
	}
}

func TestOtherServicesThatNameItsAddressTakeNothingFromALoadBalancer(t *testing.T) {
	c := start(t, nil, balancer("web", createdAt(2)))
	c.wait(t, "web", "192.0.2.200")
	c.create(t, balancer("thief", createdAt(1), func(s *corev1.Service) {
		s.Spec.Type, s.Spec.ClusterIP, s.Spec.ClusterIPs = corev1.ServiceTypeClusterIP, "10.96.0.21", nil
		s.Spec.ExternalIPs = []string{"192.0.2.200", "192.0.2.201"}
		s.Spec.Ports = []corev1.ServicePort{{Name: "same", Port: 80}, {Name: "other", Port: 81}}
	}))
	c.create(t, balancer("cloud", createdAt(1), has("192.0.2.200"),
		func(s *corev1.Service) { s.Finalizers = []string{source.CloudFinalizer} }))
	c.create(t, balancer("z", createdAt(3), asks("192.0.2.202"), func(s *corev1.Service) {
		s.Spec.ExternalIPs, s.Spec.Ports[0].Port = []string{"192.0.2.202"}, 82 // its own are no obstacle
	}))
	c.wait(t, "z", "192.0.2.202")
	if got := c.addrs(t, "web"); got != "192.0.2.200" {
		t.Errorf("web has moved to %q", got)
	}
	web := c.builder.Current().Service(model.ServiceName{Namespace: "default", Name: "web"})
	if !slices.ContainsFunc(web.Frontends, func(f model.Frontend) bool { return f.Kind == model.LoadBalancer }) {
		t.Errorf("web has lost its port at the address: %v", c.builder.Current().Conflicts())
	}
}

func shares(key string, port int32) func(*corev1.Service) {
	return func(s *corev1.Service) {
		s.Annotations, s.Spec.Ports[0].Port = map[string]string{"metallb.io/allow-shared-ip": key}, port
	}
}

func TestTheServiceThatEndsTheSharingLeavesTheAddress(t *testing.T) {
	for name, edit := range map[string]func(*corev1.Service){"port": shares("key", 80), "key": shares("other", 81)} {
		t.Run(name, func(t *testing.T) {
			c := start(t, nil, balancer("older", createdAt(1), shares("key", 81)),
				balancer("web", createdAt(2), shares("key", 80)))
			c.wait(t, "older", "192.0.2.200")
			c.wait(t, "web", "192.0.2.200")
			c.edit(t, "tenant", "older", edit)
			c.wait(t, "older", "192.0.2.201")
			if got := c.addrs(t, "web"); got != "192.0.2.200" {
				t.Errorf("web has moved to %q", got)
			}
		})
	}
}

// The Writer sees the edit before it sees the address that it has given.
func TestAServiceThatEndsTheSharingWhileItGetsItsAddressLeavesIt(t *testing.T) {
	c := start(t, func(c *cluster) {
		edit := sync.OnceFunc(func() {
			edited := balancer("older", createdAt(1), shares("key", 80))
			if err := c.Tracker().Update(corev1.SchemeGroupVersion.WithResource("services"), edited, "default"); err != nil {
				t.Error(err)
			}
		})
		c.PrependReactor("get", "services", func(a clienttesting.Action) (bool, runtime.Object, error) {
			if a.(clienttesting.GetAction).GetName() == "older" {
				edit()
			}
			return false, nil, nil
		})
	}, balancer("older", createdAt(1), shares("key", 81)),
		balancer("web", createdAt(2), shares("key", 80), has("192.0.2.200")))
	c.waitEvent(t, `Service/older Normal IPAllocated Assigned IP ["192.0.2.200"]`)
	poll.Until(t, "an end of the sharing", func() bool { return c.addrs(t, "older") != c.addrs(t, "web") })
	if got := c.addrs(t, "web"); got != "192.0.2.200" {
		t.Errorf("web has moved to %q", got)
	}
}
