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

// readKernelSettings reads the settings of the node's kernel on which Services depend.
func (p *Process) readKernelSettings() (settings report.Machine, err error) {
	settings.Proxy = *p.Proxy
	if settings.KubeProxyRules, err = kubeproxy.FindLeftovers(p.Node.Netns()); err != nil {
		return settings, fmt.Errorf("look for rules of kube-proxy: %w", err)
	}
	if settings.ClosedChains, err = firewall.ListBlockingChains(p.Node.Netns()); err != nil {
		return settings, fmt.Errorf("look for firewalls: %w", err)
	}

	for _, a := range p.Node.AnnouncedAddrs() {
		if link := strictRPFilterInterface(a.Addr); link != "" && !slices.Contains(settings.StrictRPFilterInterfaces, link) {
			settings.StrictRPFilterInterfaces = append(settings.StrictRPFilterInterfaces, link)
		}
	}

	self := p.Node.Snapshot().Node
	for i, name := range []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"} {
		if value, ok := readSysctl(name); ok && value == 0 && self.Addr(i == 1).IsValid() {
			settings.DisabledForwardingSysctls = append(settings.DisabledForwardingSysctls, name)
		}
	}

	settings.ConntrackCount, _ = readSysctl("net.netfilter.nf_conntrack_count")
	settings.ConntrackMax, _ = readSysctl("net.netfilter.nf_conntrack_max")
	return settings, nil
}

// strictRPFilterInterface returns the link to an address if rp_filter drops the packets of routed clients there, because the
// default route has another link.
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

	globalMode, _ := readSysctl("net.ipv4.conf.all.rp_filter")
	linkMode, _ := readSysctl("net.ipv4.conf." + strings.ReplaceAll(link.Attrs().Name, ".", "/") + ".rp_filter")
	if max(globalMode, linkMode) != 1 {
		return ""
	}
	return link.Attrs().Name
}

// readSysctl reads a parameter. As for the program, a slash in its name stands for a dot.
func readSysctl(name string) (value int, ok bool) {
	text, _ := os.ReadFile("/proc/sys/" + strings.NewReplacer(".", "/", "/", ".").Replace(name))
	value, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return value, err == nil
}
