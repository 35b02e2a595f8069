//go:build linux

package instance

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/test/kit/world"
)

// BenchmarkExplain compares `explain --kubeconfig` with the command that a user would run instead, on 10,000 Services
// with 25 endpoints each, in 100 namespaces. Each Service also has one pod object, which --all has to read.
func BenchmarkExplain(b *testing.B) {
	const services, endpoints, namespaces = 10_000, 25, 100
	w := world.Start(b, world.Config{Up: []string{"--nodes", "1"}})
	c := churn{b: b, w: w, api: client(b, w)}
	c.each(namespaces, func(i int) error {
		meta := metav1.ObjectMeta{Name: fmt.Sprint("n", i)}
		_, err := c.api.CoreV1().Namespaces().Create(b.Context(), &v1.Namespace{ObjectMeta: meta}, metav1.CreateOptions{})
		c.await(func() error { // pods need it
			_, err := c.api.CoreV1().ServiceAccounts(meta.Name).Get(b.Context(), "default", metav1.GetOptions{})
			return err
		})
		return err
	})
	c.each(services, func(i int) error { return createExplained(b, c.api, fmt.Sprint("n", i%namespaces), i, endpoints) })
	cluster := " --kubeconfig " + w.Kubeconfig()
	commands := []struct{ name, line, want string }{
		{"kubectl", "kubectl get services,endpointslices -A", "s9999"},
		{"question", "minato explain s9999.n99:80" + cluster, "delivered: to one of 25 backends"},
		{"all", "minato explain --all -A" + cluster, "0 broken"},
	}
	samples := make([][]time.Duration, len(commands))
	for b.Loop() { // unlike b.N, it needs the objects only once
		for i, command := range commands {
			start := time.Now()
			r := w.Shell("/", command.line)
			if samples[i] = append(samples[i], time.Since(start)); r.Err != nil || !strings.Contains(r.Stdout, command.want) {
				b.Fatalf("%s: %v\n%.2000s", command.line, r.Err, r.Output())
			}
		}
	}
	median := func(i int) float64 { return slices.Sorted(slices.Values(samples[i]))[len(samples[i])/2].Seconds() }
	for i, command := range commands {
		b.ReportMetric(median(i), command.name+"-s")
		b.ReportMetric(median(i)/median(0), command.name+"/kubectl")
	}
	b.ReportMetric(0, "ns/op")
}

// createExplained creates a Service with its EndpointSlice, and a pod that no scheduler takes.
func createExplained(b *testing.B, api kubernetes.Interface, namespace string, i, endpoints int) error {
	ctx, name, options := b.Context(), fmt.Sprint("s", i), metav1.CreateOptions{}
	meta := metav1.ObjectMeta{Name: name, Labels: map[string]string{discoveryv1.LabelServiceName: name}}
	slice := &discoveryv1.EndpointSlice{ObjectMeta: meta, AddressType: discoveryv1.AddressTypeIPv4,
		Ports: []discoveryv1.EndpointPort{{Port: new(int32(80))}}}
	for k := i * endpoints; k < (i+1)*endpoints; k++ {
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{NodeName: new("node1"),
			Addresses: []string{fmt.Sprintf("10.%d.%d.%d", 200+k>>16, k>>8&255, k&255)},
			TargetRef: &v1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: name}})
	}
	_, err := api.CoreV1().Services(namespace).Create(ctx,
		&v1.Service{ObjectMeta: meta, Spec: v1.ServiceSpec{Ports: []v1.ServicePort{{Port: 80}}}}, options)
	if err == nil {
		_, err = api.DiscoveryV1().EndpointSlices(namespace).Create(ctx, slice, options)
	}
	if err == nil {
		_, err = api.CoreV1().Pods(namespace).Create(ctx, &v1.Pod{ObjectMeta: meta, Spec: v1.PodSpec{SchedulerName: "none",
			Containers: []v1.Container{{Name: "c", Image: "busybox", Ports: []v1.ContainerPort{{ContainerPort: 80}}}}}}, options)
	}
	return err
}
