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

// crossing is a kind of connection that has to cross the host's firewalls.
type crossing struct {
	way     TrafficPath
	problem string // if it cannot
	first   ruleeval.Packet
}

// crossings returns the connections of a border. Those to the outside are left out while the machine is offline.
func (h *host) crossings(b border) (all []crossing, err error) {
	inside := ruleeval.Link{Name: podLink(""), Index: math.MaxInt32}
	from := b.NodeCIDR
	api := b.HostAddr
	if b.onHost != nil {
		from = b.onHost.pods
		api = b.onHost.addr
	} else if link, err := h.link(b.link); err != nil {
		return nil, err
	} else if link == nil { // before the start
		inside.Name = b.link
	} else {
		inside = idOf(link)
	}

	add := func(way TrafficPath, problem string, p ruleeval.Packet) {
		if p.Protocol == 0 {
			p.Protocol = unix.IPPROTO_TCP
		}
		all = append(all, crossing{way, problem, p})
	}
	if len(b.hostPorts) > 0 && b.Family == h.borders[0].Family { // the API has only the first family
		add(PodsToHost, "pods do not reach the API", ruleeval.Packet{
			Hook:       nfnl.Input,
			In:         inside,
			Src:        from,
			Dst:        single(api),
			Port:       b.hostPorts[0],
			Translated: b.onHost != nil,
		})
	}

	if out := h.uplink(b.ipv6()); out != nil {
		add(PodsToOutside, "pods do not reach the outside", ruleeval.Packet{
			Hook: nfnl.Forward,
			In:   inside,
			Out:  idOf(out),
			Src:  from,
		})
		if b.lanAccess && b.onHost == nil {
			add(LANToServices, "other machines do not reach Services",
				ruleeval.Packet{Hook: nfnl.Forward, In: idOf(out), Out: inside, Dst: from})
		}
	}

	if b.onHost == nil {
		add(HostToNodes, "this machine does not reach the nodes", ruleeval.Packet{Hook: nfnl.Output, Out: inside, Dst: from})
		return all, nil
	}

	add(HostToNodes, "probes and Ingresses do not reach pods", ruleeval.Packet{Hook: nfnl.Output, Out: inside, Dst: from})
	add(HostToKubelet, "`kubectl logs` and `exec` do not reach the kubelet", ruleeval.Packet{
		Hook: nfnl.Input,
		In:   ruleeval.Link{Name: "lo", Index: loopbackIndex},
		Src:  single(api),
		Dst:  single(api),
		Port: kubeletPort,
	})

	add(PodsToPods, "pods do not reach each other",
		ruleeval.Packet{
			Hook: nfnl.Forward,
			In:   inside,
			Out:  ruleeval.Link{Name: podLink("other"), Index: inside.Index - 1},
			Src:  from,
			Dst:  from,
		})

	for _, dns := range b.onHost.own {
		add(PodsToDNS, "pods do not reach the cluster's DNS", ruleeval.Packet{
			Hook:       nfnl.Input,
			In:         inside,
			Src:        from,
			Dst:        single(dns),
			Protocol:   unix.IPPROTO_UDP,
			Translated: true,
		})
	}

	lan, err := h.linkWith(api)
	if lan != nil {
		add(LANToServices, "other machines do not reach Services",
			ruleeval.Packet{Hook: nfnl.Forward, In: idOf(lan), Out: inside, Dst: from, Translated: true})
	}
	return all, err
}

func idOf(l netlink.Link) ruleeval.Link {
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

// linkWith returns the link that has an address, or nil.
func (h *host) linkWith(addr netip.Addr) (netlink.Link, error) {
	all, err := netns.RetryDump(func() ([]netlink.Addr, error) { return h.AddrList(nil, netlinkFamily(addr.Is6())) })
	if i := slices.IndexFunc(all, func(a netlink.Addr) bool { return a.IP.Equal(addr.AsSlice()) }); i >= 0 {
		return h.LinkByIndex(all[i].LinkIndex)
	}
	return nil, err
}

// findBlocking names the chains of other programs that certainly drop connections of the cluster. Only their owner may
// change them.
func (h *host) findBlocking(context.Context) (found []HostProblem, err error) {
	err = h.eachBlocking(func(_ border, _ nfnl.Chain, f HostProblem) {
		if !slices.Contains(found, f) {
			found = append(found, f)
		}
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// eachBlocking calls visit for each chain of another program that drops connections of a border.
func (h *host) eachBlocking(visit func(border, nfnl.Chain, HostProblem)) error {
	for _, b := range h.borders {
		crossings, err := h.crossings(b)
		if err != nil {
			return err
		}

		chains, err := h.foreignChains(b)
		if err != nil {
			return err
		}

		for _, ch := range chains {
			f, err := h.blocks(b, ch, crossings)
			if err != nil {
				return err
			}
			if f.Broken {
				visit(b, ch, f)
			}
		}
	}
	return nil
}

// foreignChains lists the base chains of other programs that filter the packets of a border.
func (h *host) foreignChains(b border) (all []nfnl.Chain, err error) {
	for _, family := range []nfnl.Family{b.nft(), nfnl.Inet} {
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
				all = append(all, ch)
			}
		}
	}
	return all, nil
}

// blocks returns one finding about all crossings that a chain drops, or the zero value.
func (h *host) blocks(b border, ch nfnl.Chain, crossings []crossing) (f HostProblem, err error) {
	var place string
	var problems []string
	for _, c := range crossings {
		packets := []ruleeval.Packet{c.first, c.first.Reply()}
		if c.first.Hook == nfnl.Output {
			packets[1].Hook = nfnl.Input
		}

		for _, p := range packets {
			if p.Hook != ch.Hook || f.BlockedPaths&c.way != 0 {
				continue
			}
			if at, err := ruleeval.NewEvaluator(h.nft, b.nft(), ch, p).DropsAt(ch); err != nil {
				return HostProblem{}, err
			} else if at != "" {
				place = at
				problems = append(problems, c.problem)
				f.BlockedPaths = f.BlockedPaths | c.way
			}
		}
	}

	f.Broken = f.BlockedPaths != 0
	if f.Broken {
		f.Text = blockingText(place, ch, strings.Join(problems, ", and "), keepAdvice(ch), b.cure(ch, f.BlockedPaths))
	}
	return f, nil
}

// passagesAt returns all traffic of the cluster at a hook, in few rules, for the user to accept.
func (b border) passagesAt(hook nfnl.Hook) []passage {
	switch {
	case hook == nfnl.Forward:
		return b.forwarded()
	case hook == nfnl.Input && b.onHost != nil:
		return []passage{{src: b.PodCIDR}, {dst: single(b.onHost.addr), translated: true}}
	case hook == nfnl.Input:
		return []passage{{in: b.link}}
	case b.onHost != nil:
		return []passage{{dst: b.PodCIDR}}
	}
	return []passage{{out: b.link}}
}

// cure returns the commands that let the cluster's traffic pass a base chain, which cuts some ways.
func (b border) cure(ch nfnl.Chain, cuts TrafficPath) string {
	if isFirewalld(ch.Table) {
		return b.firewalld
	}
	passages := b.passagesAt(ch.Hook)
	if cuts&HostToKubelet != 0 && ch.Hook == nfnl.Input {
		passages = append(passages, passage{in: "lo"})
	} else if cuts&HostToKubelet != 0 {
		passages = append(passages, passage{out: "lo"})
	}
	return acceptCommands(b, ch, passages)
}

func blockingText(place string, ch nfnl.Chain, problem, advice, cure string) string {
	return fmt.Sprintf("%s of the nftables table %s %s drops packets, so %s; %schange that, or run: %s", place,
		ch.Family, ch.Table, problem, advice, cure)
}

// keepAdvice says how a cure outlasts a reload. Only the user knows which file has the rules.
func keepAdvice(ch nfnl.Chain) string {
	switch {
	case isFirewalld(ch.Table):
		return ""
	case ofIptables(ch):
		return "new rules last only if you save them, as with `netfilter-persistent save`; "
	}
	return "new rules last only if you also append them, without the word nft, to the table's file, such as " +
		"/etc/nftables.conf; "
}

func ofIptables(ch nfnl.Chain) bool {
	return ch.Family != nfnl.Inet && slices.Contains([]string{inputChain, forwardChain, outputChain}, ch.Name) &&
		slices.Contains([]string{filterTable, "mangle", "raw", "security"}, ch.Table)
}

// acceptCommands returns the commands that insert rules for passages into a base chain.
func acceptCommands(b border, ch nfnl.Chain, passages []passage) string {
	if ofIptables(ch) {
		return commands(passages, fmt.Sprintf("%s -t %s -I %s ", b.iptables(), ch.Table, ch.Name), passage.iptables)
	}
	return commands(passages, fmt.Sprintf("nft insert rule %s %s %s ", ch.Family, ch.Table, ch.Name), passage.nft)
}

// iptables returns the name of iptables for the border's family.
func (b border) iptables() string {
	if b.ipv6() {
		return "ip6tables"
	}
	return "iptables"
}
