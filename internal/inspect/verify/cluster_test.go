package verify

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// mockAPI returns a client of a server that answers with the object for a request, or with 404 for nil.
func mockAPI[T any](t *testing.T, answer func(*http.Request) *T) kubernetes.Interface {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if object := answer(r); object == nil {
			w.WriteHeader(http.StatusNotFound)
		} else {
			_ = json.NewEncoder(w).Encode(object)
		}
	}))
	t.Cleanup(server.Close)
	return kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL, QPS: -1})
}

func TestTheSampleOfALargeCluster(t *testing.T) {
	for want, change := range map[string]func(i int, n *corev1.Node){
		"n0000 n0001 after 1":  func(int, *corev1.Node) {},
		"n0070 n0071 after 2":  func(i int, n *corev1.Node) { n.Spec.Unschedulable = i < 70 },
		"n0000 n0001 after 10": func(_ int, n *corev1.Node) { n.Spec.Taints = []corev1.Taint{{Key: "gpu"}} },
		"n0002 n0003 after 1": func(i int, n *corev1.Node) {
			if i == 0 {
				n.Status.Conditions = nil
			} else if i == 1 {
				n.Labels = map[string]string{corev1.LabelOSStable: "windows"}
			}
		},
	} {
		var pages atomic.Int32
		api := mockAPI(t, func(r *http.Request) *corev1.NodeList {
			pages.Add(1)
			start, _ := strconv.Atoi(r.FormValue("continue"))
			limit, _ := strconv.Atoi(r.FormValue("limit"))
			list := &corev1.NodeList{ListMeta: metav1.ListMeta{Continue: strconv.Itoa(start + limit)}} // never the last page
			for i := start; i < start+limit; i++ {
				n := corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("n%04d", i)}}
				n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
				change(i, &n)
				list.Items = append(list.Items, n)
			}
			return list
		})
		nodes, err := chooseNodes(t.Context(), api, nil)
		if err != nil || len(nodes) != 2 {
			t.Fatalf("%s: %d nodes, %v", want, len(nodes), err)
		}
		if got := fmt.Sprint(nodes[0].Name, " ", nodes[1].Name, " after ", pages.Load()); got != want {
			t.Errorf("got %s pages, want %s", got, want)
		}
	}
}

func TestOnlyAnAgentThatRunsChoosesTheImage(t *testing.T) {
	agent := func(image string, hostNetwork bool, pods int32) (d appsv1.DaemonSet) {
		d.Spec.Template.Spec = corev1.PodSpec{HostNetwork: hostNetwork, Containers: []corev1.Container{{Image: image}}}
		d.Namespace, _, _ = strings.Cut(image, ":")
		d.Status.CurrentNumberScheduled = pods
		return d
	}
	for want, agents := range map[string][]appsv1.DaemonSet{
		"agent:1":          {agent("tenant", false, 2), agent("refused", true, 0), agent("agent:1", true, 2)},
		"does not run":     {agent("tenant", false, 2)},
		"agent:3":          {agent("template-changed-later", true, 2), agent("agent:3", true, 2)},
		"name its image":   {agent("template-changed-later", true, 2)},
		"different images": {agent("agent:1", true, 2), agent("agent:2", true, 2)},
	} {
		api := mockAPI(t, func(r *http.Request) *runtime.Object {
			var list runtime.Object = &appsv1.DaemonSetList{Items: agents}
			if strings.HasSuffix(r.URL.Path, "/pods") {
				admitted := strings.Contains(r.URL.Path, "/namespaces/agent/")
				list = &corev1.PodList{Items: []corev1.Pod{{Spec: corev1.PodSpec{HostNetwork: admitted}}}}
			} else if strings.Contains(r.URL.Path, "/deployments/") {
				return nil
			}
			return &list
		})
		if img, err := findImage(t.Context(), api, ""); !strings.Contains(fmt.Sprint(img.name, err), want) {
			t.Errorf("got %q and %v, want %q", img.name, err, want)
		}
		if img, err := findImage(t.Context(), api, "mine"); img.name != "mine" || err != nil {
			t.Errorf("got %q and %v for a named image", img.name, err)
		}
		if img, _ := findImage(t.Context(), api, "template-changed-later"); img.namespace != "" {
			t.Errorf("the pull Secrets and the settings come from the tenant's namespace %s", img.namespace)
		}
	}
}

func TestNoLoadBalancerOfACloudUnasked(t *testing.T) {
	for _, c := range []struct {
		choice   LoadBalancerMode
		provider string
		pools    int
		want     bool
	}{
		{"", "", 1, true}, {"", "k3s://n1", 1, true}, {"", "", 0, false}, {LoadBalancersAuto, "aws:///i-1", 1, false},
		{LoadBalancersYes, "aws:///i-1", 0, true}, {LoadBalancersNo, "", 1, false},
	} {
		api := mockAPI(t, func(*http.Request) *metav1.PartialObjectMetadataList {
			return &metav1.PartialObjectMetadataList{Items: make([]metav1.PartialObjectMetadata, c.pools)}
		})
		nodes := []corev1.Node{{Spec: corev1.NodeSpec{ProviderID: c.provider}}}
		if why := loadBalancerSkipReason(t.Context(), api, Config{LoadBalancers: c.choice}, nodes); (why == "") != c.want {
			t.Errorf("%+v: %q", c, why)
		}
	}
}

func TestSettingsOfKubeProxyAreRead(t *testing.T) {
	api := mockAPI(t, func(r *http.Request) *corev1.ConfigMap {
		if !strings.HasSuffix(r.URL.Path, "/kube-system/configmaps/kube-proxy") {
			return nil
		}
		return &corev1.ConfigMap{Data: map[string]string{"config.conf": "clusterCIDR: 10.244.0.0/16\r\n" +
			"iptables: {masqueradeAll: true}\r\nnodePortAddresses: [192.168.60.0/24]\r\n"}}
	})
	p := readProxySettings(t.Context(), api)
	if !p.MasqueradeAll || !p.detectsPodTraffic(ipv4) || p.detectsPodTraffic(ipv6) || p.servesNodePorts(nodeAddr) ||
		!p.servesNodePorts(netip.MustParseAddr("192.168.60.11")) || !p.servesNodePorts(netip.MustParseAddr("fd00::11")) {
		t.Errorf("got %+v", p)
	}
}

func TestSettingsOfTheAgentAreRead(t *testing.T) {
	for _, ranges := range []string{"[10.0.0.0/8, 192.168.60.0/24]", `"10.0.0.0/8,192.168.60.0/24"`} {
		api := mockAPI(t, func(*http.Request) *corev1.ConfigMap {
			return &corev1.ConfigMap{Data: map[string]string{"agent.yaml": "masquerade-all: yes\nnodeport-addresses: " + ranges}}
		})
		var p proxySettings
		p.mergeAgentSettings(t.Context(), api, "minato-system")
		if !p.MasqueradeAll || p.servesNodePorts(nodeAddr) || !p.servesNodePorts(netip.MustParseAddr("192.168.60.11")) {
			t.Errorf("%s gives %+v", ranges, p)
		}
	}
}
