//go:build linux

package agent_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/nodelist"
	"minato/test/kit/netnstest"
	"minato/test/kit/podapi"
	"minato/test/kit/poll"
)

// nodeWithStatus returns the Node of a machine on the LAN.
func nodeWithStatus(machine int, ready corev1.ConditionStatus) *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: lanNode(machine)}, Status: corev1.NodeStatus{
		Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: lanAddr(machine)}},
		Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}}}
}

// nodeListHeader reads the header of the node list from the API.
func (w *world) nodeListHeader() (nodelist.Header, error) {
	var configMap corev1.ConfigMap
	text := w.get("127.0.0.1:6443/api/v1/namespaces/minato-system/configmaps/" + nodelist.HeaderName)
	if err := json.Unmarshal([]byte(text), &configMap); err != nil {
		return nodelist.Header{}, err
	}
	return nodelist.DecodeHeader(&configMap)
}

// The controller runs on node2, which has no agent here. Only node1 and node2 are Ready, so one of them announces.
func TestInALargeClusterAnAgentNeverRequestsAllNodes(t *testing.T) {
	c := newInstallation(t, 2)
	c.api.SetEmptyNodeList("minato-system")
	for machine := 30; machine < 30+model.MaxSmallClusterNodes; machine++ {
		c.api.Set(nodeWithStatus(machine, corev1.ConditionFalse))
	}

	var fullRequests atomic.Int32
	c.agents.api = http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/nodes") && r.FormValue("fieldSelector") == "" {
			fullRequests.Add(1)
		}
		c.api.ServeHTTP(rw, r)
	})

	w := c.machineWith(3, c.newAccount().ServeHTTP) // with an account of its own, because it does watch all Nodes
	controller := c.startPod(w, podapi.Pod("controller", "minato-system", "controller", lanNode(2)),
		"--workload=controller", "--node-name", lanNode(2), "--components=proxy,loadbalancer")
	var header nodelist.Header
	poll.OK(t, func() (err error) {
		header, err = w.nodeListHeader()
		return err
	})

	client := c.machine(outsider).node
	isAnnounced := func(want bool) func() error {
		return func() error {
			netnstest.Run(t, client, "ip", "neighbour", "flush", "all")
			if _, err := netnstest.EchoWithShortTimeout(client, "tcp", lanAddr(200)+":80"); (err == nil) != want {
				return fmt.Errorf("want an answer: %t, got %v", want, err)
			}
			return nil
		}
	}

	agent := c.startAgent(1, "agent", "--controller-dir", t.TempDir())
	c.api.Set(nodeWithStatus(2, corev1.ConditionFalse))
	poll.OK(t, isAnnounced(true))

	// The taint reaches the agent through the controller.
	leaving := nodeWithStatus(1, corev1.ConditionTrue)
	leaving.Spec.Taints = []corev1.Taint{{Key: "ToBeDeletedByClusterAutoscaler"}}
	c.api.Set(leaving, nodeWithStatus(2, corev1.ConditionTrue))
	poll.OK(t, isAnnounced(false))
	c.expect("status -v", 0, "!node list")

	// A leaving node announces if no other node can, which is so once node2 has died with the controller.
	controller.Stop(os.Kill)
	c.api.Set(nodeWithStatus(2, corev1.ConditionUnknown))
	poll.OK(t, isAnnounced(true))

	// Age the list instead of waiting, and let an agent start with it.
	header.RenewedAt = time.Now().Add(-time.Hour)
	stale := nodelist.EncodeHeader(header)
	stale.Namespace = "minato-system"
	c.api.Set(stale)
	agent.Stop(os.Kill)
	c.startAgent(1, "agent", "--controller-dir", t.TempDir())
	c.expect("status -v --node node1", 0, "warning: Nodes: minato-controller has not renewed the node list since")
	poll.OK(t, isAnnounced(true))

	if n := fullRequests.Load(); n > 0 {
		t.Errorf("the agents have requested all Nodes %d times", n)
	}
}
