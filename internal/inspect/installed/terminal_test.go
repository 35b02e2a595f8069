package installed

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/controlsocket"
)

func TestTheSummaryJoinsThePodsOfAWorkloadOnAllNodes(t *testing.T) {
	w := newWorld(t)
	for i, node := range []string{"node1", "node2"} {
		ip := fmt.Sprint("10.0.0.", i+1)
		owner := metav1.OwnerReference{Kind: "ReplicaSet", Name: "cart-abc", Controller: new(true)}
		w.Add(&corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "cart-abc-" + node,
				Labels: map[string]string{"pod-template-hash": "abc"}, OwnerReferences: []metav1.OwnerReference{owner}},
			Spec:   corev1.PodSpec{NodeName: node},
			Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIP: ip, PodIPs: []corev1.PodIP{{IP: ip}}},
		}, nil)

		const flow = `{"protocol":"tcp","client":"%s:1","service":"shop/%s","frontend":"10.96.0.1:80","state":%q}` + "\n"
		list := fmt.Sprintf(flow, ip, "api", "established") + fmt.Sprintf(flow, ip, "redis", "syn sent")
		w.agent(node, reporting(proxy, map[string]string{"/flows": list + `{"event":"end of list"}`}))
	}
	w.agent("node3", guarded)

	var out strings.Builder
	q := controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: 80}
	if err := w.open("").Flows(t.Context(), q, &out, nil); !strings.HasPrefix(fmt.Sprint(err), "not checked: node3") {
		t.Errorf("got the error %v", err)
	}
	table, _, _ := strings.Cut(out.String(), "\n\n")
	expectText(t, table, `CLIENT SERVICE OUTCOME COUNT
shop/cart shop/redis:80 no reply 2
shop/cart shop/api:80 ok 2`)
}
