//go:build linux

package nginx

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

var (
	original      = flag.String("original", "", "IPv4 address of a running ingress-nginx; default: use the recordings")
	originalAPI   = flag.String("kubeconfig", "", "of its cluster, which must be disposable: objects are overwritten")
	originalNetns = flag.String("netns", "", "its network namespace, such as /proc/PID/ns/net")
	originalFlags = flag.String("flags", "", "those of its flags that cases name; other cases use the recordings")
	originalLog   = flag.String("access-log", "", "a file with its access log; without it, those cases use the recordings")
)

func (c installation) fitsOriginal() bool {
	return *original != "" && strings.Join(c.flags, " ") == *originalFlags && (!c.logs || *originalLog != "")
}

// askOriginal gives the objects of a case to the running ingress-nginx, and sends it the requests. Clients and backends
// are in its network namespace, so that they can have any address.
func (c installation) askOriginal(t *testing.T, objects cluster) []outcome {
	if *originalAPI == "" || *originalNetns == "" {
		t.Fatal("-original needs -kubeconfig and -netns")
	}
	ns := netns.FromPath(*originalNetns)
	addrs := map[string]bool{clientAddr: true, machineAddr: true, "192.0.2.8": true}
	for _, r := range c.requests {
		addrs[cmp.Or(r.from, clientAddr)] = true
	}
	for addr := range addrs {
		netnstest.Run(t, ns, "ip", "address", "replace", addr, "dev", "lo", "scope", "host")
		defer netnstest.Run(t, ns, "ip", "address", "delete", addr, "dev", "lo")
	}
	s, api := newSide(t, ns, *original, c, objects), connect(t)
	var age, created metav1.Time
	for _, o := range objects.objects {
		first := o.GetCreationTimestamp() != age
		if age = o.GetCreationTimestamp(); first { // the pause also lets it see the ConfigMap before any Ingress
			time.Sleep(time.Until(time.Now().Add(200 * time.Millisecond).Truncate(time.Second).Add(time.Second)))
		}
		before := created
		if created = apply(t, api, document(o)); c.sameAge && !age.IsZero() && !first && created != before {
			t.Fatal("the API has not created all Ingresses within one second")
		}
	}
	c.awaitReload(t, api, s)
	return c.sendAll(t, s, func() string {
		time.Sleep(200 * time.Millisecond) // nginx logs after its response
		return string(must(os.ReadFile(*originalLog)))
	})
}

// awaitReload adds a last Ingress, and waits until nginx knows it.
func (c installation) awaitReload(t *testing.T, api dynamic.Interface, s *side) {
	probe, mark := get("http://ready.invalid/"), fmt.Sprint("/", time.Now().UnixNano())
	apply(t, api, ingress("ready", map[string]string{"app-root": mark}, "ready.invalid Prefix / web"))
	if c.keys["use-proxy-protocol"] == "true" {
		probe.proxyHeader = "PROXY UNKNOWN\r\n"
	}
	poll.Until(t, "ingress-nginx has loaded the case", func() bool {
		time.Sleep(100 * time.Millisecond)
		return strings.HasSuffix(s.send(t, probe)["header Location"], mark)
	})
	time.Sleep(2300 * time.Millisecond) // its workers read the endpoints once a second, and resolve names a second later
}

func connect(t *testing.T) dynamic.Interface {
	config, err := clientcmd.BuildConfigFromFlags("", *originalAPI)
	check(t, err)
	config.QPS = -1
	return dynamic.NewForConfigOrDie(config)
}

// apply creates an object for the time of a test, and returns when it was created. Namespaces and the controller's
// ConfigMap stay.
func apply(t *testing.T, api dynamic.Interface, manifest string) metav1.Time {
	o := decodeAll[unstructured.Unstructured](t, strings.ReplaceAll(manifest, podAddr, *original), "")[0]
	o.SetCreationTimestamp(metav1.Time{})
	unstructured.RemoveNestedField(o.Object, "spec", "clusterIP")
	namespace, stays := cmp.Or(o.GetNamespace(), "default"), nameOf(o.GetNamespace(), o.GetName()) == controllerMap
	if o.GetKind() == "Namespace" {
		namespace, stays = "", true
	} else if namespace != "default" {
		apply(t, api, "{apiVersion: v1, kind: Namespace, metadata: {name: "+namespace+"}}")
	}
	resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
	client := api.Resource(resource).Namespace(namespace)
	stored, err := client.Apply(t.Context(), o.GetName(), o, metav1.ApplyOptions{FieldManager: "oracle", Force: true})
	if check(t, err); !stays {
		t.Cleanup(func() { check(t, client.Delete(context.Background(), o.GetName(), metav1.DeleteOptions{})) })
	}
	return stored.GetCreationTimestamp()
}
