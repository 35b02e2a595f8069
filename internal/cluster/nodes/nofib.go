//go:build linux

package nodes

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// The kernels of Docker Desktop and WSL2 may lack nftables' fib expression, which rules use to test whether an address
// is local. Rules then list the local addresses explicitly, and are briefly out of date after an address changes. That
// is harmless: hostPorts start or stop working on that address a moment late.

// localAddrMatcher matches packets to a namespace's own addresses in one family.
type localAddrMatcher struct {
	lacksFIB bool // if set, rules match the listed prefixes instead of using fib
	prefixes []netip.Prefix
}

// lacksFib reports whether the kernel has no fib expression. The result is cached, and it is safe for concurrent use.
func (s *nsHandle) lacksFib(f nfnl.Family) bool { return s.lacksFIBByFamily[f]() }

// readLocalAddrs returns a matcher for the namespace's addresses. It lists them only if the kernel lacks fib.
func (s *nsHandle) readLocalAddrs(f nfnl.Family) (localAddrMatcher, error) {
	if !s.lacksFib(f) {
		return localAddrMatcher{}, nil
	}
	list, err := s.ns.LocalRanges(f == nfnl.IPv6)
	return localAddrMatcher{true, list}, err
}

// rules returns nftables rules that apply the expressions in then to packets whose destination is a local address.
func (o localAddrMatcher) rules(then ...exprs) (rules []exprs) {
	if !o.lacksFIB {
		return []exprs{allOf(exprs{nfnl.DestinationType(nfnl.R(0)),
			nfnl.Cmp(nfnl.Equal, nfnl.R(0), nfnl.NativeU32(unix.RTN_LOCAL))}, allOf(then...))}
	}
	for _, p := range o.prefixes {
		rules = append(rules, allOf(matchDst(p), allOf(then...)))
	}
	return rules
}

// refreshLocalAddrs rereads the machine's addresses if the host is the node, and notes whether they have changed.
func (h *host) refreshLocalAddrs() error {
	for _, b := range h.boundaries {
		if b.hostNode == nil {
			continue
		}
		now, err := h.readLocalAddrs(b.nftFamily())
		if err != nil {
			return err
		}
		if !slices.Equal(now.prefixes, b.hostNode.localAddrs.prefixes) {
			h.localAddrsChanged = true
		}
		b.hostNode.localAddrs = now
	}
	return nil
}

// checksPodSources reports whether this table must drop spoofed pod packets. That is so for IPv6 on kernels without
// nftables' fib expression, which the usual reverse path check needs.
func (t hostPortTable) checksPodSources() bool { return t.localAddrs.lacksFIB && t.nodeAddr.Is6() }

func podSourceElement(link string, pod netip.Addr) nfnl.Element {
	return nfnl.Element{Key: append(nfnl.InterfaceName(link), pod.AsSlice()...), Comment: link}
}

// restorePodSources rebuilds the anti-spoofing allowlist from the pods that are already running, on kernels without
// fib. The kernel's copy may be missing, because a firewall deleted it or the previous run used fib. The next
// hostPortTables.repair writes the list.
func (n *node) restorePodSources() error {
	i := slices.IndexFunc(n.families, Family.isIPv6)
	if i < 0 || !n.lacksFib(nfnl.IPv6) {
		return nil
	}

	links, err := n.podLinks(i)
	var all []nfnl.Element
	for addr, index := range links {
		if link, err := n.LinkByIndex(index); err == nil { // an error means that the pod was just deleted
			all = append(all, podSourceElement(link.Attrs().Name, addr))
		}
	}

	n.ports.tablesExist = true
	n.ports.knownElements[i] = map[string][]nfnl.Element{podSourcesSet: all}
	return err
}

// antiSpoofingRules returns rules that drop IPv6 packets from a pod unless their source is the pod's own address or
// link-local. It also adds the set that the rules look up.
func (t hostPortTable) antiSpoofingRules(tbl tableBuilder) []exprs {
	if !t.checksPodSources() {
		return nil
	}

	tbl.addSet(nfnl.Set{
		Name:    podSourcesSet,
		KeyType: nfnl.Concat(nfnl.TypeIfName, nfnl.TypeAddr6),
		KeyLen:  nfnl.InterfaceNameSize + 16,
	})

	// The link's name fills registers 0 to 3, and the 16 bytes of the source address follow.
	from := nfnl.SourceOffset(t.nodeAddr)
	return []exprs{
		allOf(exprs{nfnl.Meta(nfnl.MetaIIFName, nfnl.R(0)), nfnl.Payload(nfnl.NetworkHeader, from, 16, nfnl.R(4)),
			nfnl.Lookup(podSourcesSet, nfnl.R(0))}, accept()),
		allOf(matchLinkPrefix(nfnl.MetaIIFName, podLinkPrefix),
			matchPrefix(from, nfnl.NotEqual, netip.MustParsePrefix("fe80::/64")),
			drop()),
	}
}
