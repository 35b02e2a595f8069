//go:build linux

package walkthrough

import (
	"fmt"
	"testing"
	"time"

	"github.com/miekg/dns"

	"minato/internal/sys/netns"
	"minato/test/kit/dnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// The DNS server of a stub domain, such as Consul, often runs in the cluster, where the host cannot reach it.
func TestAStubDomainIsForwardedToAServiceOrAPod(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"nginx"}, Up: []string{"--nodes", "2"}})
	w.Kubectl(t, "run", "consul", "--image=nginx")
	w.Kubectl(t, "expose", "pod", "consul", "--name=udp", "--port=53", "--target-port=8600", "--protocol=UDP")
	w.Kubectl(t, "expose", "pod", "consul", "--name=tcp", "--port=53", "--target-port=8600")
	pod := readyPods(t, w, "default", "run=consul", 1)[0]
	inPod, answer := w.PodNetns(t, "default", "consul"), dnstest.Answering("192.0.2.7", 0)
	udp, err := inPod.ListenPacket(t.Context(), "udp", ":8600")
	if err != nil {
		t.Fatal(err)
	}
	dnstest.Serve(t, &dns.Server{PacketConn: udp, Handler: answer})
	tcp, err := inPod.Listen(t.Context(), "tcp", ":8600")
	if err != nil {
		t.Fatal(err)
	}
	dnstest.Serve(t, &dns.Server{Listener: tcp, Handler: answer})

	w.Kubectl(t, "create", "configmap", "coredns", "-n", "kube-system", "--from-literal", fmt.Sprintf(`Corefile=
.:53 {
    kubernetes cluster.local
    forward . /etc/resolv.conf
}
consul {
    forward . %s
}
tcp.consul {
    forward . %s {
        force_tcp
    }
}
pod.consul {
    forward . %s
}
`, clusterIP(t, w, "default", "udp"), clusterIP(t, w, "default", "tcp"), world.At(pod.IP.String(), 8600)))
	server := world.At(clusterIP(t, w, "kube-system", "kube-dns"), 53)
	for _, node := range []string{"node1", "node2"} {
		for _, name := range []string{"db.consul.", "db.tcp.consul.", "db.pod.consul."} {
			poll.OKWithin(t, netTime, func() error { // until the node has the Corefile and the endpoints
				got, err := askFrom(t, w.NodeNetns(node), server, name)
				if want := "NOERROR | " + name + " 0 IN A 192.0.2.7"; got != want {
					return fmt.Errorf("on %s: got %q (%v), want %q", node, got, err, want)
				}
				return nil
			})
		}
	}
}

// askFrom asks a DNS server for an address, over UDP.
func askFrom(t *testing.T, ns netns.NS, server, name string) (string, error) {
	conn, err := ns.DialContext(t.Context(), "udp", server)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	client := dns.Client{Timeout: 10 * time.Second}
	reply, _, err := client.ExchangeWithConn(dnstest.Question(name, dns.TypeA), &dns.Conn{Conn: conn})
	if err != nil {
		return "", err
	}
	return dnstest.Brief(reply), nil
}
