//go:build linux

package nodes

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// The kernels of Docker Desktop and WSL2 may lack fib, with which a rule asks the routing table. Rules then list the
// namespace's own addresses. A new address counts as foreign until they are written again, so it opens nothing.
// Until then, a removed address keeps its host ports.

// localAddrMatcher matches packets to the addresses that a namespace has in one family.
type localAddrMatcher struct {
	useList  bool // the kernel lacks fib
	prefixes []netip.Prefix
}

// lacksFib asks the kernel once for each family. It is safe for concurrent use.
func (s *nsHandle) lacksFib(f nfnl.Family) bool { return s.lacksFIBByFamily[f]() }

// readLocalAddrs reads the addresses, if rules need them.
func (s *nsHandle) readLocalAddrs(f nfnl.Family) (localAddrMatcher, error) {
	if !s.lacksFib(f) {
		return localAddrMatcher{}, nil
	}
	list, err := s.ns.LocalRanges(f == nfnl.IPv6)
	return localAddrMatcher{true, list}, err
}

// rules returns rules that go on with then for packets to these addresses.
func (o localAddrMatcher) rules(then ...exprs) (rules []exprs) {
	if !o.useList {
		return []exprs{allOf(exprs{nfnl.DestinationType(nfnl.R(0)),
			nfnl.Cmp(nfnl.Equal, nfnl.R(0), nfnl.NativeU32(unix.RTN_LOCAL))}, allOf(then...))}
	}
	for _, p := range o.prefixes {
		rules = append(rules, allOf(matchDst(p), allOf(then...)))
	}
	return rules
}

// readAddrs updates the addresses of a Host node.
func (h *host) readAddrs() error {
	for _, b := range h.boundaries {
		if b.hostNode == nil {
			continue
		}
		now, err := h.readLocalAddrs(b.nftFamily())
		if err != nil {
			return err
		}
		h.localAddrsChanged, b.hostNode.localAddrs = h.localAddrsChanged || !slices.Equal(now.prefixes, b.hostNode.localAddrs.prefixes), now
	}
	return nil
}

// checksPodSources reports whether the table does the job of checkSources, with the link and the address of each pod.
func (t portTable) checksPodSources() bool { return t.localAddrs.useList && t.nodeAddr.Is6() }

func sourceElement(link string, pod netip.Addr) nfnl.Element {
	return nfnl.Element{Key: append(nfnl.InterfaceName(link), pod.AsSlice()...), Comment: link}
}

// restorePodSources tells the table of the ports about the pods of an earlier run. That may have had fib, or a firewall may
// have deleted its table.
func (n *node) restorePodSources() error {
	i := slices.IndexFunc(n.families, Family.isIPv6)
	if i < 0 || !n.lacksFib(nfnl.IPv6) {
		return nil
	}

	links, err := n.podLinks(i)
	var all []nfnl.Element
	for addr, index := range links {
		if link, err := n.LinkByIndex(index); err == nil { // else the pod has just ended
			all = append(all, sourceElement(link.Attrs().Name, addr))
		}
	}

	n.ports.tablesExist = true
	n.ports.knownElements[i] = map[string][]nfnl.Element{sourcesSet: all}
	return err
}

func (t portTable) sourceRules(tbl tableBuilder) []exprs {
	if !t.checksPodSources() {
		return nil
	}

	tbl.addSet(nfnl.Set{
		Name:    sourcesSet,
		KeyType: nfnl.Concat(nfnl.TypeIfName, nfnl.TypeAddr6),
		KeyLen:  nfnl.InterfaceNameSize + 16,
	})

	from := nfnl.SourceOffset(t.nodeAddr)
	return []exprs{
		allOf(exprs{nfnl.Meta(nfnl.MetaIIFName, nfnl.R(0)), nfnl.Payload(nfnl.NetworkHeader, from, 16, nfnl.R(4)),
			nfnl.Lookup(sourcesSet, nfnl.R(0))}, accept()),
		allOf(matchLinkPrefix(nfnl.MetaIIFName, podLinkPrefix), matchPrefix(from, nfnl.NotEqual, netip.MustParsePrefix("fe80::/64")),
			drop()),
	}
}
