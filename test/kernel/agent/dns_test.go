//go:build linux

package agent_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/dns/server"
	"minato/internal/sys/netns"
	"minato/test/kit/load"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

const (
	dnsAt   = "10.96.0.10:53"
	webName = "web.default.svc.cluster.local."
)

// newWorldWithDNS has the DNS Service of a cluster whose agents are its endpoints. It returns a pod that asks there.
func newWorldWithDNS(t *testing.T) (*world, *load.Questions) {
	w := newWorld(t)
	w.endpoints(one)
	netnstest.Shell(t, w.pod, "ip route replace default via "+nodeAddr+" dev eth0 onlink")
	udp, tcp, port := corev1.ProtocolUDP, corev1.ProtocolTCP, int32(10053)
	node, nearby, names := "node1", corev1.ServiceTrafficDistributionPreferSameNode, []string{"dns", "dns-tcp"}
	w.api.Set(&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kube-dns"},
		Spec: corev1.ServiceSpec{ClusterIP: netip.MustParseAddrPort(dnsAt).Addr().String(), TrafficDistribution: &nearby,
			Ports: []corev1.ServicePort{{Name: names[0], Port: 53, Protocol: udp, TargetPort: intstr.FromInt32(port)},
				{Name: names[1], Port: 53, Protocol: tcp, TargetPort: intstr.FromInt32(port)}}}},
		&discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kube-dns-1",
			Labels: map[string]string{discoveryv1.LabelServiceName: "kube-dns"}}, AddressType: discoveryv1.AddressTypeIPv4,
			Ports: []discoveryv1.EndpointPort{{Name: &names[0], Port: &port, Protocol: &udp},
				{Name: &names[1], Port: &port, Protocol: &tcp}},
			Endpoints: []discoveryv1.Endpoint{{Addresses: []string{nodeAddr}, NodeName: &node}}})
	return w, &load.Questions{From: load.Source{NS: w.pod, DNS: dnsAt},
		Names: map[string]string{webName: netip.MustParseAddrPort(vip).Addr().String()}}
}

// eventuallyAnswers waits until a pod gets the right answer over UDP, and then asks over TCP.
func eventuallyAnswers(t *testing.T, q *load.Questions) {
	t.Helper()
	poll.OK(t, func() error { return q.AskWithin(webName, time.Second) })
	got, err := server.LookupAddrs(t.Context(), q.From.NS, netip.MustParseAddrPort(dnsAt), webName)
	if err != nil || fmt.Sprint(got) != "["+q.Names[webName]+"]" {
		t.Errorf("over TCP the answer is %v, %v", got, err)
	}
}

// dnsProcesses lists the processes that have the sockets of DNS.
func dnsProcesses(t *testing.T, node netns.NS) []string {
	t.Helper()
	out := netnstest.Run(t, node, "ss", "-Hlnup", "sport = :10053")
	all := map[string]bool{}
	for _, pid := range regexp.MustCompile(`pid=\d+`).FindAllString(out, -1) {
		all[pid] = true
	}
	return slices.Sorted(maps.Keys(all))
}

func TestPodsAskTheAgentAtTheAddressOfTheDNSService(t *testing.T) {
	w, q := newWorldWithDNS(t)
	args := []string{"--components", "proxy,dns"}
	endFirst := w.start(args...)
	eventuallyAnswers(t, q)

	ctx, cancel := context.WithCancel(t.Context())
	asked := make(chan struct{})
	go func() { defer close(asked); q.Run(ctx) }()
	first := dnsProcesses(t, w.node)
	endSecond := w.start(args...)
	poll.OK(t, func() error {
		if now := dnsProcesses(t, w.node); len(now) != 1 || slices.Equal(now, first) {
			return fmt.Errorf("DNS is served by %s, and was by %s", now, first)
		}
		return nil
	})
	endFirst(unix.SIGTERM)
	cancel()
	<-asked
	if len(q.Lost) > 0 {
		t.Errorf("during the takeover %d of %d questions were lost; the first: %v", len(q.Lost), q.Asked, q.Lost[0])
	}

	w.stopAPI()
	endSecond(unix.SIGKILL)
	if err := q.Ask(webName); err == nil {
		t.Error("there is an answer without an agent")
	}
	w.start(args...)
	eventuallyAnswers(t, q)
}

func TestTheNodeMayHaveGotAnotherAddressWhileNoAgentRan(t *testing.T) {
	t.Parallel()
	w, q := newWorldWithDNS(t)
	before := []byte(`{"addresses": ["172.30.0.99"]}`)
	if err := os.WriteFile(filepath.Join(w.state, "agent.json"), before, 0o600); err != nil {
		t.Fatal(err)
	}
	w.start("--components", "proxy,dns")
	eventuallyAnswers(t, q)
}

func TestOtherMachinesMayNotAskTheAgent(t *testing.T) {
	t.Parallel()
	w, q := newWorldWithDNS(t)
	const stranger = "203.0.113.7"
	netnstest.Shell(t, w.pod, "ip address add "+stranger+"/32 dev eth0")
	netnstest.Shell(t, w.node, "ip route add "+stranger+" dev pod")
	end := w.start("--components", "proxy,dns")
	eventuallyAnswers(t, q)
	netnstest.Shell(t, w.pod, "ip route replace "+nodeAddr+" dev eth0 src "+stranger)
	q.From.DNS = nodeAddr + ":10053"
	if err := q.Ask(webName); err == nil || !strings.Contains(err.Error(), "REFUSED") {
		t.Errorf("a stranger gets %v", err)
	}
	end(unix.SIGTERM)
	w.start("--components", "proxy,dns", "--dns-clients", "203.0.113.0/24")
	poll.OK(t, func() error { return q.AskWithin(webName, time.Second) })
}

func TestANewAgentWaitsForTheCorefileAndSurvivesABrokenOne(t *testing.T) {
	t.Parallel()
	w, q := newWorldWithDNS(t)
	forbid := w.forbid()
	forbid("configmaps", "list watch")
	w.api.Set(corefile(". {\n  forward\n}"))
	end := w.start("--components", "proxy,dns")
	w.eventually(one) // the Services are applied
	if listening := dnsProcesses(t, w.node); len(listening) > 0 {
		t.Error("DNS takes queries before it has read the Corefile")
	}

	forbid("", "")
	end(unix.SIGTERM)
	end = w.start("--components", "proxy,dns")
	eventuallyAnswers(t, q)
	poll.OK(t, w.started) // the broken Corefile does not stop the other components

	const neighbor = "192.168.77.7" // the Corefile's acl may exclude it
	netnstest.Shell(t, w.pod, "ip address add "+neighbor+"/32 dev eth0")
	netnstest.Shell(t, w.node, "ip route add "+neighbor+" dev pod")
	netnstest.Shell(t, w.pod, "ip route replace "+nodeAddr+" dev eth0 src "+neighbor)
	q.From.DNS = nodeAddr + ":10053"
	if err := q.Ask(webName); err == nil || !strings.Contains(err.Error(), "REFUSED") {
		t.Errorf("a machine outside the cluster gets %v", err)
	}

	end(unix.SIGTERM)
	if _, err := os.Stat(filepath.Join(w.state, "names")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the names are saved, so the next agent would start with the default upstreams: %v", err)
	}
}
