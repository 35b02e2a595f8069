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

// ownAddrs matches packets to the addresses that a namespace has in one family.
type ownAddrs struct {
	listed bool // the kernel lacks fib
	list   []netip.Prefix
}

// lacksFib asks the kernel once for each family. It is safe for concurrent use.
func (s *space) lacksFib(f nfnl.Family) bool { return s.noFib[f]() }

// ownAddrs reads the addresses, if rules need them.
func (s *space) ownAddrs(f nfnl.Family) (ownAddrs, error) {
	if !s.lacksFib(f) {
		return ownAddrs{}, nil
	}
	list, err := s.ns.LocalRanges(f == nfnl.IPv6)
	return ownAddrs{true, list}, err
}

// rules returns rules that go on with then for packets to these addresses.
func (o ownAddrs) rules(then ...exprs) (rules []exprs) {
	if !o.listed {
		return []exprs{all(exprs{nfnl.DestinationType(nfnl.R(0)),
			nfnl.Cmp(nfnl.Equal, nfnl.R(0), nfnl.NativeU32(unix.RTN_LOCAL))}, all(then...))}
	}
	for _, p := range o.list {
		rules = append(rules, all(toRange(p), all(then...)))
	}
	return rules
}

// readAddrs updates the addresses of a Host node.
func (h *host) readAddrs() error {
	for _, b := range h.borders {
		if b.onHost == nil {
			continue
		}
		now, err := h.ownAddrs(b.nft())
		if err != nil {
			return err
		}
		h.moved, b.onHost.addrs = h.moved || !slices.Equal(now.list, b.onHost.addrs.list), now
	}
	return nil
}

// listsSources reports whether the table does the job of checkSources, with the link and the address of each pod.
func (t portTable) listsSources() bool { return t.own.listed && t.node.Is6() }

func sourceElement(link string, pod netip.Addr) nfnl.Element {
	return nfnl.Element{Key: append(nfnl.InterfaceName(link), pod.AsSlice()...), Comment: link}
}

// recallSources tells the table of the ports about the pods of an earlier run. That may have had fib, or a firewall may
// have deleted its table.
func (n *node) recallSources() error {
	i := slices.IndexFunc(n.families, Family.ipv6)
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

	n.ports.used = true
	n.ports.known[i] = map[string][]nfnl.Element{sourcesSet: all}
	return err
}

func (t portTable) sourceRules(made table) []exprs {
	if !t.listsSources() {
		return nil
	}

	made.set(nfnl.Set{
		Name:    sourcesSet,
		KeyType: nfnl.Concat(nfnl.TypeIfName, nfnl.TypeAddr6),
		KeyLen:  nfnl.InterfaceNameSize + 16,
	})

	from := nfnl.SourceOffset(t.node)
	return []exprs{
		all(exprs{nfnl.Meta(nfnl.MetaIIFName, nfnl.R(0)), nfnl.Payload(nfnl.NetworkHeader, from, 16, nfnl.R(4)),
			nfnl.Lookup(sourcesSet, nfnl.R(0))}, accept()),
		all(throughLinks(nfnl.MetaIIFName, podLinkPrefix), within(from, nfnl.NotEqual, netip.MustParsePrefix("fe80::/64")),
			drop()),
	}
}
