package installed

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/controlsocket"
)

// The agents send only the released JSON, so the summary works with every release that can be queried.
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
	w.agent("node3", released)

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

func TestAnAgentThatCannotShowOneNamespaceIsNamed(t *testing.T) {
	w := newWorld(t)
	w.agent("node1", func(_ []string, in io.Reader, out, _ io.Writer) int {
		fmt.Fprint(out, controlsocket.PipeGreeting)
		for requests := bufio.NewReader(in); ; {
			r, err := http.ReadRequest(requests)
			if err != nil {
				return 0
			}

			status, body := "404 Not Found", "there is no Service shop/"
			if r.URL.Path == "/status" {
				encoded, _ := json.Marshal(proxy)
				status, body = "200 OK", string(encoded)
			}
			fmt.Fprintf(out, "HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)
		}
	})

	var q controlsocket.Query
	q.SelectNamespace("shop")
	_, err := w.open("").Show(t.Context(), "services", "", q, io.Discard)
	if !strings.Contains(fmt.Sprint(err), "agent-node1 is too old to show one namespace") {
		t.Error(err)
	}
}
