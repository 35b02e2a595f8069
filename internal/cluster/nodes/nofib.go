//go:build linux

package nodes

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// The kernels of Docker Desktop and WSL2 may lack the fib expression, with which a rule queries the routing table.
// Rules then list the namespace's addresses instead, and lag behind when those change. That is safe: a new address is
// not yet treated as local, and a removed one keeps its hostPorts for a moment.

// localAddrMatcher matches packets to a namespace's own addresses in one family.
type localAddrMatcher struct {
	lacksFIB bool // the kernel lacks fib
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

// rules returns rules that match packets to local addresses, and continue with the expressions in then.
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

// refreshLocalAddrs updates the addresses of a Host node.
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

// checksPodSources reports whether this table verifies pods' source addresses, because addAntiSpoofingChain cannot without fib.
func (t hostPortTable) checksPodSources() bool { return t.localAddrs.lacksFIB && t.nodeAddr.Is6() }

func podSourceElement(link string, pod netip.Addr) nfnl.Element {
	return nfnl.Element{Key: append(nfnl.InterfaceName(link), pod.AsSlice()...), Comment: link}
}

// restorePodSources records the pods of an earlier run as valid IPv6 sources; the next portMap.repair writes them to
// the kernel. They may be missing there if that run used fib, or if a firewall has deleted the table.
func (n *node) restorePodSources() error {
	i := slices.IndexFunc(n.families, Family.isIPv6)
	if i < 0 || !n.lacksFib(nfnl.IPv6) {
		return nil
	}

	links, err := n.podLinks(i)
	var all []nfnl.Element
	for addr, index := range links {
		if link, err := n.LinkByIndex(index); err == nil { // else the pod has just ended
			all = append(all, podSourceElement(link.Attrs().Name, addr))
		}
	}

	n.ports.tablesExist = true
	n.ports.knownElements[i] = map[string][]nfnl.Element{podSourcesSet: all}
	return err
}

// antiSpoofingRules adds podSourcesSet, and returns rules that drop IPv6 packets from pods with a spoofed source address. They
// let known pairs of link and address pass, and link-local sources.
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
