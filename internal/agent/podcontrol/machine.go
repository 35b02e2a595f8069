package podcontrol

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"

	"minato/internal/dataplane/firewall"
	"minato/internal/dataplane/kubeproxy"
	"minato/internal/inspect/report"
	"minato/internal/sys/netns"
)

// readKernelSettings reads the node's kernel settings that affect Services.
func (p *Process) readKernelSettings() (settings report.NodeNetwork, err error) {
	settings.ProxySettings = *p.ProxySettings
	if settings.KubeProxyRules, err = kubeproxy.FindLeftovers(p.Node.Netns()); err != nil {
		return settings, fmt.Errorf("look for rules of kube-proxy: %w", err)
	}
	if settings.BlockingChains, err = firewall.ListBlockingChains(p.Node.Netns()); err != nil {
		return settings, fmt.Errorf("look for firewalls: %w", err)
	}

	for _, a := range p.Node.AnnouncedAddrs() {
		if link := strictRPFilterInterface(a.Addr); link != "" && !slices.Contains(settings.StrictRPFilterInterfaces, link) {
			settings.StrictRPFilterInterfaces = append(settings.StrictRPFilterInterfaces, link)
		}
	}

	// Report disabled forwarding only for the IP families in which the node has an address.
	self := p.Node.Snapshot().Node
	for i, name := range []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"} {
		ipv6 := i == 1
		if value, ok := readSysctl(name); ok && value == 0 && self.Addr(ipv6).IsValid() {
			settings.DisabledForwardingSysctls = append(settings.DisabledForwardingSysctls, name)
		}
	}

	settings.ConntrackCount, _ = readSysctl("net.netfilter.nf_conntrack_count")
	settings.ConntrackMax, _ = readSysctl("net.netfilter.nf_conntrack_max")
	return settings, nil
}

// strictRPFilterInterface returns the interface of a's network if it has strict rp_filter and lacks the default route.
// Such an interface drops packets from clients in other subnets. Otherwise the result is "".
func strictRPFilterInterface(a netip.Addr) string {
	routes, err := netlink.RouteGet(a.AsSlice())
	uplinkIndex, _ := netns.NS{}.Uplink(false)
	if a.Is6() || err != nil || uplinkIndex == 0 || routes[0].LinkIndex == uplinkIndex {
		return ""
	}

	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return ""
	}

	// The kernel uses the higher of the global and the interface's value. 1 means strict.
	globalMode, _ := readSysctl("net.ipv4.conf.all.rp_filter")
	linkMode, _ := readSysctl("net.ipv4.conf." + strings.ReplaceAll(link.Attrs().Name, ".", "/") + ".rp_filter")
	if max(globalMode, linkMode) != 1 {
		return ""
	}
	return link.Attrs().Name
}

// readSysctl reads an integer kernel parameter. As in sysctl(8), a dot in an interface name is written as "eth0/100".
func readSysctl(name string) (value int, ok bool) {
	text, _ := os.ReadFile("/proc/sys/" + strings.NewReplacer(".", "/", "/", ".").Replace(name))
	value, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return value, err == nil
}
