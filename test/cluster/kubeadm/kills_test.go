//go:build linux

package kubeadm

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/test/kit/load"
)

var (
	kills = flag.Duration("kills", 10*time.Second, "how long agents are killed in TestKilledAgents")
	seed  = flag.Uint64("seed", uint64(time.Now().UnixNano()), "of all random choices")
)

// The agent of every node is killed every two seconds and starts again, while Services are created, changed and
// deleted. Clients never reach a pod of another Service. In the end, they reach exactly the endpoints.
func TestKilledAgents(t *testing.T) {
	t.Logf("-seed %d", *seed)
	c := New(t, "nginx:1.12")
	c.Kubectl(t, "apply", "-f", "testdata/minato-agent.yaml")
	for _, n := range c.Nodes {
		c.StartProxy(t, MinatoAgent, n)
	}
	ways := c.startServices(t)
	changing := c.newChanges(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var loads []*load.Load
	for _, s := range changing.services {
		loads = append(loads, load.Start(ctx, 5, c.sources(), s.address()))
	}
	c.expectNoLoss(t, ways, func() {
		until, cancel := context.WithTimeout(t.Context(), *kills)
		defer cancel()
		var work sync.WaitGroup
		work.Go(func() { changing.run(until, t) })
		for i, n := range c.Nodes {
			work.Go(func() { c.killAgents(until, t, n, rand.New(rand.NewPCG(*seed, uint64(i+1)))) })
		}
		work.Wait()
	})
	cancel()
	answers := 0
	for i, l := range loads {
		l.Wait()
		for pod, n := range l.Answered() {
			answers += n
			way{address: l.Address, service: changing.services[i].pods}.expect(t, pod)
		}
	}
	t.Logf("%d changes of Services, which answered %d connections", changing.count, answers)
	if answers == 0 {
		t.Error("no changing Service has answered, so nothing shows that the right pods answer")
	}
	c.awaitAgents(t)
	changing.expectEndpoints(t)
}

// killAgents kills the agent of a node at random moments, every two seconds on average, and starts it again.
func (c *Cluster) killAgents(ctx context.Context, t *testing.T, n *Machine, random *rand.Rand) {
	count := 0
	for ; ctx.Err() == nil; count++ {
		time.Sleep(time.Duration(random.Int64N(int64(4 * time.Second))))
		// It may just be starting, and the one before may just be ending.
		n.Eventually(t, "sh", "-c", "agents=$(pidof minato-agent) && { kill -9 $agents || true; }")
		c.start(t, n, MinatoAgent.Program, append(MinatoAgent.Args, "--kubeconfig="+c.Kubeconfig(MinatoAgent.User))...)
	}
	t.Logf("the agent of %s was killed %d times", n.Name, count)
}

// awaitAgents creates a Service and waits until all nodes have it, and so all earlier changes.
func (c *Cluster) awaitAgents(t *testing.T) {
	t.Helper()
	const last = "10.96.0.82"
	c.Kubectl(t, "create", "service", "clusterip", "last", "--clusterip="+last, "--tcp=80")
	for _, n := range c.Nodes {
		n.Eventually(t, "sh", "-c", "nft list table ip minato | grep -qw "+last)
	}
}

// sources are clients on all nodes.
func (c *Cluster) sources() (all []load.Source) {
	for _, n := range c.Nodes {
		all = append(all, load.Source{NS: n.NS})
	}
	return all
}

// changes are Services that come and go. Each has endpoints among the pods of one Deployment, never of the other one.
type changes struct {
	c        *Cluster
	client   kubernetes.Interface
	services []*changingService
	count    int
}

type changingService struct {
	name      string
	clusterIP string
	pods      string // the name of the Deployment
	addresses []string
	exists    bool
	endpoints []string // some of addresses
}

func (s *changingService) address() string { return s.clusterIP + ":80" }

func (c *Cluster) newChanges(t *testing.T) *changes {
	t.Helper()
	all := &changes{c: c, client: kubernetes.NewForConfigOrDie(c.REST(t))}
	for i := range 20 {
		s := &changingService{name: fmt.Sprint("changing", i), clusterIP: fmt.Sprint("10.96.1.", i+1), pods: "web"}
		if i%2 == 1 {
			s.pods = "shop"
		}
		s.addresses = strings.Fields(c.Kubectl(t, "get", "pods", "--selector=app="+s.pods,
			"--output=jsonpath={.items[*].status.podIP}"))
		all.services = append(all.services, s)
	}
	return all
}

// run changes Services until ctx ends.
func (all *changes) run(ctx context.Context, t *testing.T) {
	random := rand.New(rand.NewPCG(*seed, 0))
	for ; ctx.Err() == nil; all.count++ {
		s := all.services[random.IntN(len(all.services))]
		var err error
		if random.IntN(3) == 0 {
			err = s.toggle(t.Context(), all.client)
		} else {
			s.endpoints = slices.DeleteFunc(slices.Clone(s.addresses), func(string) bool { return random.IntN(2) == 0 })
			err = s.writeEndpoints(t.Context(), all.client)
		}
		if err != nil {
			t.Errorf("change %s: %v", s.name, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// toggle creates the Service or deletes it.
func (s *changingService) toggle(ctx context.Context, client kubernetes.Interface) (err error) {
	services := client.CoreV1().Services("default")
	if s.exists {
		err = services.Delete(ctx, s.name, metav1.DeleteOptions{})
	} else {
		_, err = services.Create(ctx, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: s.name},
			Spec: corev1.ServiceSpec{ClusterIP: s.clusterIP, Ports: []corev1.ServicePort{{Port: 80}}}}, metav1.CreateOptions{})
	}
	s.exists = !s.exists
	return err
}

func (s *changingService) writeEndpoints(ctx context.Context, client kubernetes.Interface) error {
	name, port := "", int32(80)
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4,
		ObjectMeta: metav1.ObjectMeta{Name: s.name, Labels: map[string]string{discoveryv1.LabelServiceName: s.name}},
		Ports:      []discoveryv1.EndpointPort{{Name: &name, Port: &port}}}
	for _, a := range s.endpoints {
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{a}})
	}
	endpointSlices := client.DiscoveryV1().EndpointSlices("default")
	_, err := endpointSlices.Update(ctx, slice, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = endpointSlices.Create(ctx, slice, metav1.CreateOptions{})
	}
	return err
}

// expectEndpoints checks who answers for each Service now.
func (all *changes) expectEndpoints(t *testing.T) {
	t.Helper()
	names := map[string]string{} // of pods, by address
	pods := strings.Fields(all.c.Kubectl(t, "get", "pods",
		`--output=jsonpath={range .items[*]}{.status.podIP} {.metadata.name} {end}`))
	for pair := range slices.Chunk(pods, 2) {
		names[pair[0]] = pair[1]
	}
	var work sync.WaitGroup // packets to an address without a Service are dropped, so that takes long
	for _, s := range all.services {
		var want []string
		for _, a := range s.endpoints {
			if s.exists {
				want = append(want, names[a])
			}
		}
		for _, from := range all.c.sources() {
			work.Go(func() {
				for range 10 {
					page, err := from.Fetch(s.address())
					if len(want) == 0 && err != nil {
						return
					}
					if err != nil || !slices.Contains(want, strings.TrimSpace(page)) {
						t.Errorf("from %s, %s is answered by %q, %v; want %q", from.NS, s.name, page, err, want)
					}
				}
			})
		}
	}
	work.Wait()
}
