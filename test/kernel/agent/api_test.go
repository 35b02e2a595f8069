//go:build linux

package agent_test

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// apiAddr is where the agent reaches the API. As with several API servers behind one address, no EndpointSlice has it.
const apiAddr = "172.30.0.100"

func newWorldWithAPIElsewhere(t *testing.T) (w *world, stopAPI func()) {
	w = newWorld(t)
	netnstest.Shell(t, w.pod, "ip address add "+apiAddr+"/32 dev eth0")
	stopAPI = w.serveAPI(w.pod, apiAddr+":6443")
	w.endpoints(one)
	w.start()
	w.eventually(one)
	return w, stopAPI
}

func TestNoServiceCutsTheAgentOffFromTheAPI(t *testing.T) {
	w, stopAPI := newWorldWithAPIElsewhere(t)
	thief := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "thief"},
		Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.2", ExternalIPs: []string{apiAddr},
			Ports: []corev1.ServicePort{{Port: 6443}}}}
	w.api.Set(thief, fakeapi.EndpointSlice("thief", 8080, two))
	w.eventuallyAt("10.96.0.2:6443", two) // the Service is programmed

	stopAPI() // so that the agent has to connect again
	w.serveAPI(w.pod, apiAddr+":6443")
	w.endpoints(two)
	w.eventually(two)
	w.api.Delete(thief)
	w.endpoints(one)
	w.eventually(one)
}

func TestTheAgentFindsTheAPIAgainAfterItsConnectionsDied(t *testing.T) {
	t.Parallel()
	w, _ := newWorldWithAPIElsewhere(t)
	netnstest.Run(t, w.pod, "nft", "table ip cut { chain in { type filter hook input priority 0; tcp dport 6443 drop; }; "+
		"chain out { type filter hook output priority 0; tcp sport 6443 drop; }; }")
	w.endpoints(two)
	begin := time.Now()
	for connected := "any"; connected != ""; time.Sleep(100 * time.Millisecond) {
		connected = netnstest.Run(t, w.node, "ss", "-Htn", "state", "established", "dport = 6443")
		if time.Since(begin) > 2*time.Minute {
			t.Fatalf("the agent keeps dead connections:\n%s", connected)
		}
	}
	t.Logf("dead connections were given up after %s", time.Since(begin))
	netnstest.Run(t, w.pod, "nft", "delete table ip cut")
	begin = time.Now()
	w.eventually(two)
	t.Logf("the agent was up to date %s after the network came back", time.Since(begin))
}
