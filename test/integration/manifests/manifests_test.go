// Package manifests_test compares gather/manifest with upstream's API server and controllers.
package manifests_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"

	"minato/internal/cluster/apiserver"
	"minato/internal/cluster/controllers"
	"minato/internal/cluster/localpv"
	"minato/internal/gather/manifest"
	"minato/test/kit/apiservertest"
)

const namespace = "shop"

func TestUpstream(t *testing.T) {
	cfg := apiservertest.Config(t, t.TempDir())
	cfg.ServiceCIDRs = append(cfg.ServiceCIDRs, netip.MustParsePrefix("fd00:10:96::/108"))
	api, volumes := apiservertest.StartWithConfig(t, cfg), localpv.Dir(t.TempDir())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- controllers.Run(ctx, controllers.Config{RESTConfig: api.PrivilegedConfig(), Informers: api.Informers(),
			RootCA: api.CACertPEM(), SigningCAFile: api.CAFile(), TokenGenerator: api.SecretTokenGenerator(), VolumeDir: volumes,
			NodeMonitorGracePeriod: time.Hour})
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	apiservertest.RegisterNode(t, api, "node1")
	t.Run("makes the same cluster", func(t *testing.T) { sameCluster(t, api) })
	t.Run("rejects the same objects", func(t *testing.T) { sameRejections(t, api) })
}

// create sends a document to the API, as `kubectl create` does.
func create(ctx context.Context, api *apiserver.Server, document string, dryRun ...string) error {
	var o unstructured.Unstructured
	if err := yaml.Unmarshal([]byte(document), &o); err != nil {
		return err
	}
	resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
	in := namespace
	if o.GetKind() == "Namespace" {
		in = ""
	}
	_, err := dynamic.NewForConfigOrDie(api.PrivilegedConfig()).Resource(resource).Namespace(in).Create(ctx, &o,
		metav1.CreateOptions{DryRun: dryRun, FieldValidation: metav1.FieldValidationStrict})
	return err
}

func sameCluster(t *testing.T, api *apiserver.Server) {
	const file = "testdata/cluster.yaml"
	sets, err := manifest.ReadPerRoot(manifest.Input{Paths: []string{file}, Namespace: namespace})
	if err != nil || len(sets[0].Problems) > 0 {
		t.Fatal(err, sets)
	}
	set := sets[0]
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for document := range strings.SplitSeq(string(text), "\n---\n") {
		apiservertest.Eventually(t, func(ctx context.Context) string { // a pod needs the ServiceAccount of its namespace
			return errorText(create(ctx, api, document))
		})
	}
	got, client := describe(set.Objects), apiservertest.Client(t, api)
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if err := runPods(ctx, client); err != nil {
			return err.Error()
		}
		objects, err := list(ctx, client)
		if err != nil {
			return err.Error()
		}
		want := describe(objects)
		if slices.Equal(got, want) {
			return ""
		}
		return "only from the manifests:\n" + without(got, want) + "\nonly in the cluster:\n" + without(want, got)
	})
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func without(all, others []string) string {
	isOther := func(s string) bool { return slices.Contains(others, s) }
	return strings.Join(slices.DeleteFunc(slices.Clone(all), isOther), "\n")
}

// runPods does the work of the scheduler and of a kubelet.
func runPods(ctx context.Context, client kubernetes.Interface) error {
	pods := client.CoreV1().Pods(namespace)
	all, err := pods.List(ctx, metav1.ListOptions{})
	for i := 0; err == nil && i < len(all.Items); i++ {
		switch p := &all.Items[i]; {
		case p.Spec.NodeName == "":
			err = pods.Bind(ctx, &corev1.Binding{ObjectMeta: metav1.ObjectMeta{Name: p.Name},
				Target: corev1.ObjectReference{Name: "node1"}}, metav1.CreateOptions{})
		case p.Status.PodIP == "":
			ip := fmt.Sprintf("10.244.%d.%d", p.Name[0], p.Name[len(p.Name)-1])
			p.Status.Phase, p.Status.PodIP = corev1.PodRunning, ip
			p.Status.PodIPs = []corev1.PodIP{{IP: ip}, {IP: "fd00::" + strings.ReplaceAll(ip, ".", ":")}}
			p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
			_, err = pods.UpdateStatus(ctx, p, metav1.UpdateOptions{})
		}
	}
	return err
}

func list(ctx context.Context, c kubernetes.Interface) (all []runtime.Object, failed error) {
	add := func(list runtime.Object, err error) {
		if err == nil {
			var items []runtime.Object
			items, err = meta.ExtractList(list)
			all = append(all, items...)
		}
		if err != nil {
			failed = err
		}
	}
	add(c.CoreV1().Namespaces().List(ctx, metav1.ListOptions{}))
	add(c.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{}))
	add(c.CoreV1().Services(namespace).List(ctx, metav1.ListOptions{}))
	add(c.DiscoveryV1().EndpointSlices(namespace).List(ctx, metav1.ListOptions{}))
	add(c.NetworkingV1().NetworkPolicies(namespace).List(ctx, metav1.ListOptions{}))
	return all, failed
}

// describe returns a line for each object of the namespace, without what is random or made up.
func describe(objects []runtime.Object) (lines []string) {
	for _, o := range objects {
		m := o.(metav1.Object)
		if m.GetNamespace() != namespace && m.GetName() != namespace {
			continue
		}
		name, labels := m.GetName(), maps.Clone(m.GetLabels())
		var content []string
		switch o := o.DeepCopyObject().(type) {
		case *corev1.Pod:
			name = podName(name)
			maps.DeleteFunc(labels, func(k, _ string) bool {
				return strings.HasSuffix(k, "-hash") || strings.HasSuffix(k, "-uid") || k == "pod-template-generation"
			})
			content = append(content, string(o.Spec.DNSPolicy), o.Spec.Hostname, o.Spec.Subdomain, o.Spec.ServiceAccountName)
			for _, c := range slices.Concat(o.Spec.InitContainers, o.Spec.Containers) {
				content = append(content, toJSON(c.Ports))
			}
		case *corev1.Service:
			for i, ip := range o.Spec.ClusterIPs {
				if ip != "None" && ip != "10.96.7.7" {
					o.Spec.ClusterIPs[i] = fmt.Sprint("IPv6: ", netip.MustParseAddr(ip).Is6())
					o.Spec.ClusterIP = o.Spec.ClusterIPs[0]
				}
			}
			for i := range o.Spec.Ports {
				o.Spec.Ports[i].NodePort = min(o.Spec.Ports[i].NodePort, 1)
			}
			o.Spec.HealthCheckNodePort = min(o.Spec.HealthCheckNodePort, 1)
			content = append(content, toJSON(o.Spec))
		case *discoveryv1.EndpointSlice:
			name = "slice"
			for i := range o.Endpoints {
				if e := &o.Endpoints[i]; e.TargetRef != nil {
					e.Addresses, e.TargetRef = []string{podName(e.TargetRef.Name)}, nil
				}
			}
			content = slices.Concat([]string{string(o.AddressType)}, sorted(o.Ports), sorted(o.Endpoints))
		case *networkingv1.NetworkPolicy:
			content = append(content, toJSON(o.Spec))
		}
		lines = append(lines, fmt.Sprintf("%T %s %v %q", o, name, labels, content))
	}
	slices.Sort(lines)
	return lines
}

// podName removes the random part of a name. Only the pods of a StatefulSet have none.
func podName(name string) string {
	if workload, _, _ := strings.Cut(name, "-"); workload != "db" {
		return workload
	}
	return name
}

func toJSON[T any](v T) string {
	text, err := json.Marshal(v)
	return strings.ReplaceAll(string(text), `"`, "") + errorText(err)
}

func sorted[T any](items []T) (all []string) {
	for _, item := range items {
		all = append(all, toJSON(item))
	}
	slices.Sort(all)
	return all
}
