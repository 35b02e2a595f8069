//go:build linux

package nodes

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/cluster/nodes/ruleeval"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

const kubeletPort = 10250

// requiredFlow is a kind of connection that the host's firewalls must let through.
type requiredFlow struct {
	path        TrafficPath
	problem     string // the message if it is blocked
	firstPacket ruleeval.Packet
}

// requiredFlows returns the connections that the host's firewalls must allow for the cluster to work, in one IP family.
// It omits connections to the outside while the machine is offline.
func (h *host) requiredFlows(b boundary) (flows []requiredFlow, err error) {
	// Cluster traffic reaches the host on its link to the virtual nodes. If the host itself is the node, each pod has its
	// own veth, so use a made-up one that represents them all.
	clusterLink := ruleeval.Link{Name: podLinkName(""), Index: math.MaxInt32}
	clusterRange := b.NodeCIDR
	apiAddr := b.HostAddr
	if b.hostNode != nil {
		clusterRange = b.hostNode.podCIDR
		apiAddr = b.hostNode.addr
	} else if link, err := h.findLink(b.hostLink); err != nil {
		return nil, err
	} else if link == nil { // the cluster has not started yet
		clusterLink.Name = b.hostLink
	} else {
		clusterLink = toEvalLink(link)
	}

	add := func(path TrafficPath, problem string, p ruleeval.Packet) {
		if p.Protocol == 0 {
			p.Protocol = unix.IPPROTO_TCP
		}
		flows = append(flows, requiredFlow{path, problem, p})
	}
	if len(b.hostPorts) > 0 && b.Family == h.boundaries[0].Family { // the API listens only on the primary IP family
		add(PodsToHost, "pods do not reach the API", ruleeval.Packet{
			Hook:   nfnl.Input,
			In:     clusterLink,
			Src:    clusterRange,
			Dst:    singleIPPrefix(apiAddr),
			Port:   b.hostPorts[0],
			IsDNAT: b.hostNode != nil,
		})
	}

	if out := h.uplink(b.isIPv6()); out != nil {
		add(PodsToOutside, "pods do not reach the outside", ruleeval.Packet{
			Hook: nfnl.Forward,
			In:   clusterLink,
			Out:  toEvalLink(out),
			Src:  clusterRange,
		})
		if b.lanAccess && b.hostNode == nil {
			add(LANToServices, "other machines do not reach Services",
				ruleeval.Packet{Hook: nfnl.Forward, In: toEvalLink(out), Out: clusterLink, Dst: clusterRange})
		}
	}

	if b.hostNode == nil {
		add(HostToNodes, "this machine does not reach the nodes", ruleeval.Packet{
			Hook: nfnl.Output,
			Out:  clusterLink,
			Dst:  clusterRange,
		})
		return flows, nil
	}

	add(HostToNodes, "probes and Ingresses do not reach pods", ruleeval.Packet{
		Hook: nfnl.Output,
		Out:  clusterLink,
		Dst:  clusterRange,
	})
	add(HostToKubelet, "`kubectl logs` and `exec` do not reach the kubelet", ruleeval.Packet{
		Hook: nfnl.Input,
		In:   ruleeval.Link{Name: "lo", Index: loopbackIndex},
		Src:  singleIPPrefix(apiAddr),
		Dst:  singleIPPrefix(apiAddr),
		Port: kubeletPort,
	})

	add(PodsToPods, "pods do not reach each other",
		ruleeval.Packet{
			Hook: nfnl.Forward,
			In:   clusterLink,
			Out:  ruleeval.Link{Name: podLinkName("other"), Index: clusterLink.Index - 1},
			Src:  clusterRange,
			Dst:  clusterRange,
		})

	for _, dns := range b.hostNode.dnsAddrs {
		add(PodsToDNS, "pods do not reach the cluster's DNS", ruleeval.Packet{
			Hook:     nfnl.Input,
			In:       clusterLink,
			Src:      clusterRange,
			Dst:      singleIPPrefix(dns),
			Protocol: unix.IPPROTO_UDP,
			IsDNAT:   true,
		})
	}

	lan, err := h.linkByAddr(apiAddr)
	if lan != nil {
		add(LANToServices, "other machines do not reach Services",
			ruleeval.Packet{Hook: nfnl.Forward, In: toEvalLink(lan), Out: clusterLink, Dst: clusterRange, IsDNAT: true})
	}
	return flows, err
}

func toEvalLink(l netlink.Link) ruleeval.Link {
	return ruleeval.Link{Name: l.Attrs().Name, Index: l.Attrs().Index}
}

// uplink returns the link of the default route, or nil if the machine is offline.
func (h *host) uplink(ipv6 bool) netlink.Link {
	index, _ := h.ns.Uplink(ipv6)
	link, err := h.LinkByIndex(index)
	if err != nil {
		return nil
	}
	return link
}

// linkByAddr returns the interface to which addr is assigned, or nil.
func (h *host) linkByAddr(addr netip.Addr) (netlink.Link, error) {
	all, err := netns.RetryDump(func() ([]netlink.Addr, error) { return h.AddrList(nil, netlinkFamily(addr.Is6())) })
	if i := slices.IndexFunc(all, func(a netlink.Addr) bool { return a.IP.Equal(addr.AsSlice()) }); i >= 0 {
		return h.LinkByIndex(all[i].LinkIndex)
	}
	return nil, err
}

// findBlockingChains reports the chains of other programs that certainly drop cluster traffic. minato does not change
// them.
func (h *host) findBlockingChains(context.Context) (found []HostProblem, err error) {
	err = h.forEachBlockingChain(func(_ boundary, _ nfnl.Chain, f HostProblem) {
		if !slices.Contains(found, f) {
			found = append(found, f)
		}
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// forEachBlockingChain calls visit for each chain of another program that drops required traffic.
func (h *host) forEachBlockingChain(visit func(boundary, nfnl.Chain, HostProblem)) error {
	for _, b := range h.boundaries {
		flows, err := h.requiredFlows(b)
		if err != nil {
			return err
		}

		chains, err := h.foreignChains(b)
		if err != nil {
			return err
		}

		for _, ch := range chains {
			problem, err := h.checkChain(b, ch, flows)
			if err != nil {
				return err
			}
			if problem.IsError {
				visit(b, ch, problem)
			}
		}
	}
	return nil
}

// foreignChains lists the base filter chains of other programs, in the boundary's IP family.
func (h *host) foreignChains(b boundary) (foreign []nfnl.Chain, err error) {
	for _, family := range []nfnl.Family{b.nftFamily(), nfnl.Inet} {
		tables, err := h.nft.Tables(family)
		if err != nil {
			return nil, err
		}

		tables = slices.DeleteFunc(tables,
			func(t nfnl.Table) bool { return t.Dormant || strings.HasPrefix(t.Name, "minato") })
		if len(tables) == 0 {
			continue
		}

		chains, err := h.nft.AllChains(family)
		if err != nil {
			return nil, err
		}

		for _, ch := range chains {
			if ch.Type == "filter" && slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == ch.Table }) {
				foreign = append(foreign, ch)
			}
		}
	}
	return foreign, nil
}

// checkChain returns one problem that covers all flows that a chain drops, or the zero value.
func (h *host) checkChain(b boundary, ch nfnl.Chain, flows []requiredFlow) (problem HostProblem, err error) {
	var place string
	var problems []string
	for _, flow := range flows {
		// Check the first packet and its reply. The reply to an outgoing packet arrives at the input hook.
		packets := []ruleeval.Packet{flow.firstPacket, flow.firstPacket.Reply()}
		if flow.firstPacket.Hook == nfnl.Output {
			packets[1].Hook = nfnl.Input
		}

		for _, p := range packets {
			// Skip packets that do not pass this chain, and paths that are already known to be blocked.
			if p.Hook != ch.Hook || problem.BlockedPaths&flow.path != 0 {
				continue
			}

			droppedAt, err := ruleeval.NewEvaluator(h.nft, b.nftFamily(), ch, p).FindDroppingRule(ch)
			if err != nil {
				return HostProblem{}, err
			}
			if droppedAt != "" {
				place = droppedAt
				problems = append(problems, flow.problem)
				problem.BlockedPaths |= flow.path
			}
		}
	}

	problem.IsError = problem.BlockedPaths != 0
	if problem.IsError {
		problem.Text = formatBlockedMessage(place, ch, strings.Join(problems, ", and "), persistenceAdvice(ch),
			b.fixCommands(ch, problem.BlockedPaths))
	}
	return problem, nil
}

// trafficAtHook returns a few broad matches that cover all cluster traffic at a netfilter hook. They keep the firewall
// commands that we suggest to the user short.
func (b boundary) trafficAtHook(hook nfnl.Hook) []trafficMatch {
	switch {
	case hook == nfnl.Forward:
		return b.forwardedTraffic()
	case hook == nfnl.Input && b.hostNode != nil:
		return []trafficMatch{{src: b.PodCIDR}, {dst: singleIPPrefix(b.hostNode.addr), onlyDNAT: true}}
	case hook == nfnl.Input:
		return []trafficMatch{{inLink: b.hostLink}}
	case b.hostNode != nil:
		return []trafficMatch{{dst: b.PodCIDR}}
	}
	return []trafficMatch{{outLink: b.hostLink}}
}

// fixCommands returns the commands that let cluster traffic pass a base chain that blocks the given paths.
func (b boundary) fixCommands(ch nfnl.Chain, blocked TrafficPath) string {
	if isFirewalld(ch.Table) {
		return b.firewalldCommands
	}
	traffic := b.trafficAtHook(ch.Hook)
	// The API reaches the kubelet over loopback, which trafficAtHook does not cover.
	if blocked&HostToKubelet != 0 && ch.Hook == nfnl.Input {
		traffic = append(traffic, trafficMatch{inLink: "lo"})
	} else if blocked&HostToKubelet != 0 {
		traffic = append(traffic, trafficMatch{outLink: "lo"})
	}
	return acceptCommands(b, ch, traffic)
}

func formatBlockedMessage(place string, ch nfnl.Chain, problem, advice, fix string) string {
	return fmt.Sprintf("%s of the nftables table %s %s drops packets, so %s; %schange that, or run: %s", place,
		ch.Family, ch.Table, problem, advice, fix)
}

// persistenceAdvice tells the user how to make the suggested rules survive a reload of the firewall.
func persistenceAdvice(ch nfnl.Chain) string {
	switch {
	case isFirewalld(ch.Table):
		return ""
	case isIptablesChain(ch):
		return "new rules last only if you save them, as with `netfilter-persistent save`; "
	}
	return "new rules last only if you also append them, without the word nft, to the table's file, such as " +
		"/etc/nftables.conf; "
}

func isIptablesChain(ch nfnl.Chain) bool {
	return ch.Family != nfnl.Inet && slices.Contains([]string{inputChain, forwardChain, outputChain}, ch.Name) &&
		slices.Contains([]string{filterTable, "mangle", "raw", "security"}, ch.Table)
}

// acceptCommands returns the commands that insert accepting rules into a base chain.
func acceptCommands(b boundary, ch nfnl.Chain, traffic []trafficMatch) string {
	if isIptablesChain(ch) {
		return joinCommands(traffic, fmt.Sprintf("%s -t %s -I %s ", b.iptablesCommand(), ch.Table, ch.Name),
			trafficMatch.iptablesSyntax)
	}
	return joinCommands(traffic, fmt.Sprintf("nft insert rule %s %s %s ", ch.Family, ch.Table, ch.Name),
		trafficMatch.nftSyntax)
}

// iptablesCommand returns iptables or ip6tables, for the boundary's IP family.
func (b boundary) iptablesCommand() string {
	if b.isIPv6() {
		return "ip6tables"
	}
	return "iptables"
}
