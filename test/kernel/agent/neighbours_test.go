//go:build linux

package agent_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func TestAnAddressLeavesALinkWithoutCarrier(t *testing.T) {
	t.Parallel()
	c := newInstallation(t, 2)
	c.api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
		Data: map[string]string{"config": "address-pools: [{name: lan, protocol: layer2, addresses: [198.51.100.192/27]}]"}},
		balancerAt(lanAddress))
	clientLAN := netnstest.NewLAN(t)
	client := clientLAN.AddMachine("client", "198.51.100.9/24")
	for i, w := range c.nodes {
		clientLAN.Connect(lanNode(i), w.node, "eth1", fmt.Sprintf("198.51.100.%d/24", i))
		c.startAgent(i, fmt.Sprint("agent-", i))
	}
	reachedAt := func(i int) {
		t.Helper()
		poll.OK(t, func() error {
			answer, err := netnstest.EchoWithShortTimeout(client, "tcp", lanAddress+":80")
			if err == nil && answer.Peer.String() != lanAddr(i) {
				return fmt.Errorf("the connection went through %s, want %s", answer.Peer, lanNode(i))
			}
			return err
		})
	}
	first, second := 1, 2
	if strings.Contains(c.expect("status -v", 0, "default/web node.$", "!heartbeats"), "default/web   node2") {
		first, second = 2, 1
	}
	reachedAt(first)

	t.Log("settings of the host that stop clients")
	netnstest.Shell(t, c.nodes[first].node, `sysctl net.ipv4.conf.{all,eth1}.rp_filter=1
		nft 'table inet own { chain last { type filter hook forward priority 10; counter reject; }; }'`)
	c.expect("doctor", 0, "warn firewall .*inet own last", "warn rp_filter .*eth1")
	netnstest.Shell(t, c.nodes[first].node,
		"sysctl net.ipv4.conf.all.rp_filter=2; nft insert rule inet own last ct status dnat accept")
	c.expect("doctor", 0, "!firewall", "!rp_filter")

	netnstest.Run(t, clientLAN.NS, "ip", "link", "set", lanNode(first), "down")
	pulled := time.Now()
	netnstest.Run(t, c.nodes[first].node, "ip", "address", "flush", "dev", "eth1") // as NetworkManager does
	reachedAt(second)
	t.Log("the address moved after", time.Since(pulled))
	c.expect("status -v", 0, "default/web "+lanNode(second)+"$", "link eth1.*no carrier")

	netnstest.Run(t, clientLAN.NS, "ip", "link", "set", lanNode(second), "down")
	c.expect("doctor", 1, lanNode(first)+" is chosen.* its link eth1 has no carrier")
	c.expect("explain -v "+lanAddress+":80 --from lan", 4, "its link eth1 has no carrier")
	if got := c.nodes[first].get("127.0.0.1:10249/metrics"); !strings.Contains(got, "minato_address_unannounced{") {
		t.Error("the metric of the alert is missing")
	}

	netnstest.Run(t, c.nodes[first].node, "ip", "address", "add", fmt.Sprintf("198.51.100.%d/24", first), "dev", "eth1")
	netnstest.Run(t, clientLAN.NS, "ip", "link", "set", lanNode(first), "up")
	reachedAt(first)
}

func TestAnAddressIsAnnouncedByTheNodeInItsSubnet(t *testing.T) {
	t.Parallel()
	for _, attached := range []int{1, 2} { // the hash alone prefers one of the two
		t.Run(lanNode(attached), func(t *testing.T) {
			t.Parallel()
			c := newInstallation(t, 2)
			pools := "address-pools: [{name: lan, protocol: layer2, addresses: [198.51.100.192/27]}]"
			c.api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
				Data: map[string]string{"config": pools}}, balancerAt(lanAddress))
			client := netnstest.NewNamespace(t, "client")
			netnstest.AddVethPair(t, c.nodes[attached].node, "eth1", "198.51.100.1/24", client, "eth0", "198.51.100.9/24")
			for i := range c.nodes {
				c.startAgent(i, fmt.Sprint("agent-", i))
			}

			c.expect("status -v", 0, "default/web "+lanNode(attached)+"$", "!heartbeats")
			poll.OK(t, func() error {
				_, err := netnstest.EchoWithShortTimeout(client, "tcp", lanAddress+":80")
				return err
			})
		})
	}
}

// balancerAt returns the Service web, with an address that minato has given.
func balancerAt(addr string) *corev1.Service {
	return &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.1",
			Ports: []corev1.ServicePort{{Port: 80, NodePort: 30080}}},
		Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
			Ingress: []corev1.LoadBalancerIngress{{IP: addr}}}}}
}

func TestPodsReachTheAPIAtAnAddressThatAServiceHasToo(t *testing.T) {
	w, control := newWorld(t), netnstest.NewNamespace(t, "control")
	netnstest.AddVethPair(t, w.node, "eth1", "198.51.100.11/24", control, "eth0", lanAddress+"/24")
	netnstest.Run(t, control, "ip", "route", "add", "default", "via", "198.51.100.11")
	netnstest.Run(t, w.pod, "ip", "route", "replace", "default", "via", nodeAddr, "dev", "eth0", "onlink")
	netnstest.ServeTCP(t, control, "API", lanAddress+":6443")
	w.api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kubeadm-config"},
		Data: map[string]string{"ClusterConfiguration": "controlPlaneEndpoint: " + lanAddress}})
	w.runBalancer(nodeAddr).AwaitLog("announcing a load balancer address")
	w.eventuallyAt(lanAddress+":80", one)
	if answer, err := netnstest.Echo(w.pod, "tcp", lanAddress+":6443"); err != nil || answer.Name != "API" {
		t.Errorf("got %+v, %v", answer, err)
	}
}

// The rule stands for those of k3s's ServiceLB and of the AWS VPC CNI, which may start after the agent.
func TestServicesComeBeforeTheNATOfAProgramThatStartsLater(t *testing.T) {
	w := newWorld(t)
	w.endpoints(one)
	w.start()
	w.eventually(one)
	netnstest.Run(t, w.node, "nft",
		"table ip nat { chain OUTPUT { type nat hook output priority -100; tcp dport 80 dnat to "+two+":8080; }; }")
	if answer, err := netnstest.Echo(w.node, "tcp", vip); err != nil || answer.Name != one {
		t.Errorf("got %+v, %v", answer, err)
	}
}
