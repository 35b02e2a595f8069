//go:build linux

package kubeadm

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/guest"
	"minato/test/kit/netnstest"
)

// TestKernelWithoutDup joins a Debian 12 guest that lacks nft_dup, as Talos does, and verifies the agent there.
func TestKernelWithoutDup(t *testing.T) {
	layout := Default
	layout.Nodes, layout.Compact, layout.Routed = layout.Nodes[:1], true, true
	c := NewWith(t, layout)
	c.pushAgent(t)
	g := guest.Boot(t, guest.Linux61, map[string]string{"kubelet": c.program(t, "kubelet"), "cni": "/usr/lib/cni",
		"ca.crt": c.certificate(), "kubeconfig": c.Kubeconfig("admin"), "containerd": c.Control.dir + "/etc/containerd"})
	const pods = "10.244.1.0/24" // of the second Node
	netnstest.AddVethPair(t, g.LAN, "cluster", "198.18.0.2/30", c.Control.NS, "guest", "198.18.0.1/30")
	netnstest.Shell(t, g.LAN, "sysctl -qw net.ipv4.ip_forward=1; ip route add default via 198.18.0.1; "+
		"ip route add "+pods+" via "+guest.Addr)
	c.Control.Run(t, "sh", "-ec", "for to in "+pods+" "+guest.Addr+"; do ip route add $to via 198.18.0.2 src "+
		c.Control.Addr+"; done")
	c.Outside.Run(t, "ip", "route", "add", guest.Addr, "via", c.Control.Addr)
	network := strings.Replace(c.Control.Run(t, "cat", "/etc/cni/net.d/10-pods.conflist"), c.Control.pods[0].String(), pods, 1)
	g.Run(t, fmt.Sprintf(`mkdir -p /etc/modprobe.d /etc/cni/net.d %[1]s
		printf 'install nft_dup_ipv%%s /bin/false\n' 4 6 >/etc/modprobe.d/talos.conf
		modprobe -a br_netfilter overlay; sysctl -qw net.ipv4.ip_forward=1; mount --make-rshared /
		ip route replace default via %[2]s
		cp /mnt/ca.crt %[1]s; cp -r /mnt/containerd /etc; ln -s /mnt/cni /usr/lib; echo '%[3]s' >/etc/cni/net.d/pods.conflist
		setsid containerd >/tmp/containerd.log 2>&1 </dev/null &`, c.dir, guest.Router, network))
	g.Await(t, "ctr version")
	g.Run(t, "setsid /mnt/kubelet --kubeconfig=/mnt/kubeconfig --hostname-override=box --node-ip="+guest.Addr+
		" --cluster-dns="+layout.dns()+" --cluster-domain=cluster.local --eviction-hard= --housekeeping-interval=50s"+
		" >/tmp/kubelet.log 2>&1 </dev/null &")
	t.Cleanup(func() { t.Log(g.Try("tail -n 20 /tmp/*.log /var/log/containers/minato-agent*")) })
	c.Outside.Eventually(t, c.kubectl("wait", "node/box", "--for=condition=Ready")...)

	c.installChart(t, "--wait", "--timeout=10m", "--set=ingress.enabled=false,dns.serve=true,dns.replicas=1,dns.clusterIP="+
		layout.dns()+`,dns.nodeSelector.kubernetes\.io/hostname=`+c.Control.Name)
	g.Run(t, "! modprobe nft_dup_ipv4 && ! modprobe nft_dup_ipv6 && nft list table ip minato", `10\.96\.0\.1\b`)
	c.minato(t, "verify", "--settle=2m")
}
