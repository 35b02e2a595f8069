//go:build linux

package instance

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	v1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/statuswriter"
	"minato/internal/sys/netns"
	"minato/test/kit/load"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

var (
	churnSize     = flag.Int("churn.size", 1000, "Services in a round, with 1/3 as many Ingresses and 1/48 as many pods")
	churnRounds   = flag.Int("churn.rounds", 40, "rounds in all")
	churnBurst    = flag.Int("churn.burst", 10, "rounds between two rests; the peak, which leaves traces too, depends on it")
	churnIdle     = flag.Duration("churn.idle", 13*time.Minute, "the length of a rest; the store forgets within 12 minutes")
	churnProfiles = flag.String("churn.profiles", "", "a folder for the goroutines, the rules and the heap profiles of each rest")
)

// BenchmarkChurn reports how an instance, an agent, a DNS pod and an Ingress pod grow while objects are created, used
// and deleted. Events last a minute.
func BenchmarkChurn(b *testing.B) {
	w := world.Start(b, world.Config{Images: []string{"nginx", "busybox"}, Up: []string{"--event-ttl=1m"}})
	w.Kubectl(b, "create", "deployment", "web", "--image=nginx")
	w.Kubectl(b, "rollout", "status", "deployment/web", "--timeout=60s")
	c := churn{b: b, w: w, api: client(b, w)}
	c.agent, c.dns, c.ingress = startWorkloads(b, w)
	programs := []program{instanceProgram(b, w), c.agent, c.dns, c.ingress}
	rest(b, programs, "start", min(time.Minute, *churnIdle))
	var first, last []float64
	for round := 1; round <= *churnRounds; round++ {
		began := time.Now()
		c.round(fmt.Sprint("r", round))
		fmt.Printf("round %d took %v\n", round, time.Since(began).Round(time.Second)) // b.Log shows it only at the end
		if round%*churnBurst == 0 || round == *churnRounds {
			if last = rest(b, programs, fmt.Sprint("round", round), *churnIdle); first == nil {
				first = last
			}
		}
	}
	for i, p := range programs {
		b.ReportMetric(100*(last[i]/first[i]-1), p.name+"-growth-%")
	}
	b.ReportMetric(0, "ns/op")
}

// rest returns the anonymous memory of each program. That rises until the next collection, so it is the median of the
// last 100 seconds.
func rest(b *testing.B, programs []program, when string, idle time.Duration) (anonymous []float64) {
	const samples = 21
	window, all := min(idle/2, 100*time.Second), make([][]float64, len(programs))
	time.Sleep(idle - window)
	for range samples {
		time.Sleep(window / samples)
		for i, p := range programs {
			all[i] = append(all[i], p.anonymousMB(b))
		}
	}
	for i, p := range programs {
		slices.Sort(all[i])
		anonymous = append(anonymous, all[i][samples/2])
		p.printState(b, when, anonymous[i])
	}
	return anonymous
}

// churn creates, uses and deletes objects. No name is used twice.
type churn struct {
	b   *testing.B
	w   *world.World
	api kubernetes.Interface

	agent, dns, ingress program
}

// churnPatience is how long a step of a round may take on a busy machine.
const churnPatience = 10 * time.Minute

func (c churn) round(prefix string) {
	ctx, core := c.b.Context(), c.api.CoreV1()
	services, pods := core.Services("default"), core.Pods("default")
	ingresses := c.api.NetworkingV1().Ingresses("default")
	nServices, nIngresses, nPods := *churnSize, (*churnSize+2)/3, (*churnSize+47)/48
	name := func(i int) string { return fmt.Sprintf("%s-%d", prefix, i) }
	meta := func(i int) metav1.ObjectMeta {
		return metav1.ObjectMeta{Name: name(i), Labels: map[string]string{"bench": "churn"}}
	}
	mine := metav1.ListOptions{LabelSelector: "bench=churn"}

	c.each(nPods, func(i int) error {
		_, err := pods.Create(ctx, &v1.Pod{ObjectMeta: meta(i), Spec: v1.PodSpec{
			TerminationGracePeriodSeconds: new(int64(1)),
			Containers: []v1.Container{{Name: "c", Image: "busybox", ImagePullPolicy: v1.PullIfNotPresent,
				Command: []string{"sleep", "86400"}}},
		}}, metav1.CreateOptions{})
		return err
	})
	addresses := make([]string, nServices)
	c.each(nServices, func(i int) error {
		s, err := services.Create(ctx, &v1.Service{ObjectMeta: meta(i), Spec: v1.ServiceSpec{
			Selector: map[string]string{"app": "web"}, Ports: []v1.ServicePort{{Port: 80}},
		}}, metav1.CreateOptions{})
		if err == nil {
			addresses[i] = s.Spec.ClusterIP
		}
		return err
	})
	c.each(nIngresses, func(i int) error {
		spec := ingressTo(name(i))
		if i%2 == 1 {
			spec.IngressClassName = new(podClass)
		}
		_, err := ingresses.Create(ctx, &networkingv1.Ingress{ObjectMeta: meta(i), Spec: spec}, metav1.CreateOptions{})
		return err
	})

	for i := range nServices {
		for _, server := range []string{world.Default().DNS, c.dns.addr} {
			c.await(func() error { return c.resolve(1+i%3, server, name(i), addresses[i]) })
		}
	}
	for i := range nIngresses {
		proxy := []string{world.At(world.Default().Node(1+i%3), 80),
			world.At(c.ingress.addr, statuswriter.ProxyServiceTargetPorts.HTTP)}[i%2]
		c.await(func() error { return fetch(c.w.NodeNetns("node1"), proxy, name(i)) })
		c.await(func() error { return fetch(c.agent.ns, world.At(addresses[i], 80), name(i)) })
	}
	c.await(func() error {
		list, err := pods.List(ctx, metav1.ListOptions{LabelSelector: mine.LabelSelector,
			FieldSelector: "status.phase=Running"})
		if err == nil && len(list.Items) != nPods {
			err = fmt.Errorf("%d of %d pods run", len(list.Items), nPods)
		}
		return err
	})

	c.each(nPods, func(i int) error { return pods.Delete(ctx, name(i), metav1.DeleteOptions{}) })
	c.each(nIngresses, func(i int) error { return ingresses.Delete(ctx, name(i), metav1.DeleteOptions{}) })
	c.each(nServices, func(i int) error { return services.Delete(ctx, name(i), metav1.DeleteOptions{}) })
	c.await(func() error {
		list, err := pods.List(ctx, mine)
		if err == nil && len(list.Items) > 0 {
			err = fmt.Errorf("%d pods are left", len(list.Items))
		}
		return err
	})
	c.await(func() error {
		list, err := c.api.DiscoveryV1().EndpointSlices("default").List(ctx,
			metav1.ListOptions{LabelSelector: mine.LabelSelector, Limit: 1})
		if err == nil && len(list.Items) > 0 {
			err = fmt.Errorf("the EndpointSlice %s is left", list.Items[0].Name)
		}
		return err
	})
}

func ingressTo(service string) networkingv1.IngressSpec {
	return networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{{
		Host: service + ".example.com",
		IngressRuleValue: networkingv1.IngressRuleValue{HTTP: &networkingv1.HTTPIngressRuleValue{
			Paths: []networkingv1.HTTPIngressPath{{Path: "/", PathType: new(networkingv1.PathTypePrefix),
				Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
					Name: service, Port: networkingv1.ServiceBackendPort{Number: 80}}}}},
		}},
	}}}
}

// each sends n requests, eight at a time.
func (c churn) each(n int, request func(i int) error) {
	var requests errgroup.Group
	requests.SetLimit(8)
	for i := range n {
		requests.Go(func() error { return request(i) })
	}
	if err := requests.Wait(); err != nil {
		c.b.Fatal(err)
	}
}

func (c churn) await(check func() error) { poll.OKWithin(c.b, churnPatience, check) }

func (c churn) resolve(node int, server, service, address string) error {
	name := service + ".default.svc.cluster.local."
	q := load.Questions{IPv6: world.OverIPv6(), Names: map[string]string{name: address},
		From: load.Source{NS: c.w.NodeNetns(fmt.Sprint("node", node)), DNS: world.At(server, 53)}}
	return q.Ask(name)
}

func fetch(from netns.NS, at, service string) error {
	request, err := http.NewRequest(http.MethodGet, "http://"+at, nil)
	if err != nil {
		return err
	}
	request.Host = service + ".example.com"
	client := http.Client{Timeout: 10 * time.Second,
		Transport: &http.Transport{DialContext: from.DialContext, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", request.Host, response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return err
}
