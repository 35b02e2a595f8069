//go:build linux

package agent_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

const lanAddress, lanClass = "198.51.100.200", "example.com/lan"

// runBalancer gives the Service an address of a pool, and the Node one of its own, and starts the agent.
func (w *world) runBalancer(nodeAddr string) *netnstest.Process {
	w.endpoints(one)
	w.api.Set(
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}, Spec: corev1.NodeSpec{PodCIDRs: []string{"10.244.1.0/24"}},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}},
				Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}},
		&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "pools", Name: "config"}, Data: map[string]string{
			"config": "address-pools: [{name: lan, protocol: layer2, addresses: [" + lanAddress + "/32]}]"}},
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, LoadBalancerClass: new(lanClass),
				ClusterIP: "10.96.0.1", Ports: []corev1.ServicePort{{Port: 80}}},
			Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
				Ingress: []corev1.LoadBalancerIngress{{IP: lanAddress}}}}})
	return w.run("--node-name=node1", "--components=proxy,loadbalancer", "--pool-namespace=pools",
		"--load-balancer-class="+lanClass)
}

// plugInClient connects the node to the network of the pool. The result waits until the client reaches the Service.
func (w *world) plugInClient() (awaitAnswer func()) {
	client := netnstest.NewNamespace(w.t, "client")
	netnstest.AddVethPair(w.t, w.node, "eth1", "198.51.100.11/24", client, "lan0", "198.51.100.1/24")
	return func() {
		poll.OK(w.t, func() error {
			_, err := netnstest.EchoWithShortTimeout(client, "tcp", lanAddress+":80")
			return err
		})
	}
}

func TestAPoolOnALinkThatComesLaterIsReachedWhateverPodsOfOtherNamespacesSay(t *testing.T) {
	w := newWorld(t)
	w.api.Set(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "p",
		Labels: map[string]string{"app": "metallb"}},
		Status: corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
			State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}}})
	w.runBalancer(nodeAddr).AwaitLog("announcing a load balancer address")
	w.plugInClient()()
}

func TestAnAgentAnnouncesAlthoughNoLinkHasTheAddressOfItsNode(t *testing.T) {
	w := newWorld(t)
	awaitAnswer := w.plugInClient()
	w.runBalancer("203.0.113.11")
	awaitAnswer()
}
