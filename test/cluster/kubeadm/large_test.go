//go:build linux

package kubeadm

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/test/kit/poll"
)

// TestLargeCluster runs the chart on five machines among 105 Nodes, so that agents use the node list and observers. It
// starts from the last release, and rolls back to it.
func TestLargeCluster(t *testing.T) {
	const namespace = "--namespace=minato-system"
	layout := Default
	layout.Nodes, layout.Addons = append(slices.Clone(layout.Nodes), Host{"node4", "172.30.0.14"}), true
	c := newOperatedWith(t, layout)
	admin := commands{c.Cluster, t, "admin"}

	_, source := c.pushPrevious(t)
	c.helm(t, append([]string{"install", "--set=controller.createPoolCRDs=true"},
		c.release(source+"/deploy/chart", previousTag)...)...)
	c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
	c.expose(t)

	watchesWithNodeList := c.watchesOfAllNodes(t) - len(c.members())
	c.addNodesWithoutMachines(t, 100)
	c.awaitWatchesOfAllNodes(t, watchesWithNodeList)

	upgrade := func(flags ...string) {
		c.helm(t, append([]string{"upgrade"}, c.today(flags...)...)...)
		c.awaitRollouts(t)
	}
	c.underTraffic(t, "upgrade", true, func() { upgrade() })
	c.awaitWatchesOfAllNodes(t, watchesWithNodeList)
	c.expectOnlyTheControllerWritesTheNodeList(t)

	c.underTraffic(t, "roll back", true, func() {
		c.helm(t, "rollback", "minato", "1", namespace)
		c.awaitRollouts(t)
	})
	c.awaitWatchesOfAllNodes(t, watchesWithNodeList)

	c.underTraffic(t, "upgrade again", true, func() { upgrade() })

	// The controller moves to the node that will die, away from the API server.
	announcer := c.announcerOf(t, c.address)
	upgrade(`--set=controller.nodeSelector.kubernetes\.io/hostname=` + announcer.Name)
	const unhealthy = 1 // the exit code, because the Nodes without machines have no proxy
	admin.expect("doctor", unhealthy, "no node has a verdict of its observers")

	t.Log("a firewall blocks the heartbeats of a node")
	blocked := c.Nodes[slices.IndexFunc(c.Nodes, func(n *Machine) bool { return n != announcer })]
	blocked.Run(t, "nft", "table ip cut { chain c { type filter hook output priority 0; udp dport 10262 drop; }; }")
	admin.expect("status -v", unhealthy, "no heartbeats from "+blocked.Name+" reach most of its observers")
	admin.expect("status -v", unhealthy, "heartbeats fail between "+blocked.Name+" .* open UDP port 10262")
	c.Outside.Eventually(t, "sh", "-c", strings.Join(c.kubectl("get", "leases/minato-nodes", namespace, "--output=yaml"), " ")+
		" | grep expired") // after 90 s, because the Node is still Ready
	blocked.Run(t, "nft", "delete table ip cut")
	c.Outside.Eventually(t, "sh", "-c", "! "+strings.Join(admin.line("status -v"), " ")+" | grep -E 'failover|observers'")

	logs, _ := filepath.Glob(filepath.Join(c.dir, "*", "log", "pods", "minato-system_minato-*", "*", "*.log"))
	if len(logs) < len(c.members()) {
		t.Fatalf("want a log of each agent, got %q", logs)
	}
	expectAllowed(t, logs...)

	if now := c.announcerOf(t, c.address); now != announcer {
		t.Fatalf("the IP has moved from %s to %s", announcer.Name, now.Name)
	}
	c.expectFailover(t, failover{victim: announcer, addresses: []string{c.address + ":80"}, limit: 5 * time.Second,
		udpGrace: 10 * time.Second, watched: 30 * time.Second})
	admin.expect("explain -v web:80", 0, "no heartbeats from "+announcer.Name+" reach most of their observers")
	c.awaitWatchesOfAllNodes(t, watchesWithNodeList)
}

// addNodesWithoutMachines creates Nodes that run no pods, and reports their status until the test ends.
func (c *Cluster) addNodesWithoutMachines(t *testing.T, count int) {
	t.Helper()
	config := c.REST(t)
	config.QPS = -1
	nodes := kubernetes.NewForConfigOrDie(config).CoreV1().Nodes()

	for i := range count {
		node := &corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("absent", i), Labels: map[string]string{"minato.io/agent": "off"}},
			Spec:       corev1.NodeSpec{Unschedulable: true},
			Status: corev1.NodeStatus{
				Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: within(secondLAN, 0, byte(100+i))}},
				Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}},
		}
		if _, err := nodes.Create(t.Context(), node, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}

	var reporting sync.WaitGroup
	t.Cleanup(reporting.Wait)
	reporting.Go(func() {
		const period = 20 * time.Second
		for i := 0; t.Context().Err() == nil; i = (i + 1) % count {
			report := fmt.Appendf(nil, `{"status":{"conditions":[{"type":"Ready","status":"True","lastHeartbeatTime":%q}]}}`,
				time.Now().UTC().Format(time.RFC3339))
			if _, err := nodes.PatchStatus(context.WithoutCancel(t.Context()), fmt.Sprint("absent", i), report); err != nil {
				t.Errorf("report a Node's status: %v", err)
				return
			}
			time.Sleep(period / time.Duration(count))
		}
	})
}

// watchesOfAllNodes returns the number of open watches of all Nodes, as the API server counts them.
func (c *Cluster) watchesOfAllNodes(t *testing.T) int {
	t.Helper()
	gauge := regexp.MustCompile(`(?m)^apiserver_longrunning_requests\{.*resource="nodes",scope="cluster".*"WATCH".* (\d+)$`)
	match := gauge.FindStringSubmatch(c.Kubectl(t, "get", "--raw=/metrics"))
	if match == nil {
		t.Fatal("the API server counts no watches of Nodes")
	}

	count, _ := strconv.Atoi(match[1]) // digits only
	return count
}

// awaitWatchesOfAllNodes waits until the API server has that many watches of all Nodes.
func (c *Cluster) awaitWatchesOfAllNodes(t *testing.T, want int) {
	t.Helper()
	poll.OK(t, func() error {
		if got := c.watchesOfAllNodes(t); got != want {
			return fmt.Errorf("%d watches of all Nodes, want %d", got, want)
		}
		return nil
	})
}

func (c *Cluster) expectOnlyTheControllerWritesTheNodeList(t *testing.T) {
	t.Helper()
	accounts := c.Kubectl(t, "get", "serviceaccounts", "--all-namespaces",
		`--output=jsonpath={range .items[*]}{.metadata.namespace}:{.metadata.name} {end}`)

	var writers []string
	for account := range strings.FieldsSeq(accounts) {
		if !strings.Contains(account, ":minato-") {
			continue
		}

		for _, verb := range []string{"create", "update", "patch", "delete"} {
			_, err := c.Outside.Try(c.kubectl("auth", "can-i", verb, "configmaps/minato-node-list-0",
				"--namespace=minato-system", "--as=system:serviceaccount:"+account)...)
			if err == nil {
				writers = append(writers, account)
			}
		}
	}

	if writers = slices.Compact(writers); !slices.Equal(writers, []string{"minato-system:minato-controller"}) {
		t.Errorf("%q may write the node list", writers)
	}
}
