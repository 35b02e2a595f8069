//go:build linux

package pass

import (
	"errors"
	"fmt"
	"math"
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// A probe is a SYN to a load balancer address that never leaves the node. The first chain of the hook OUTPUT makes it
// untracked like a copy, and the last one counts and drops it. So it is counted only if the firewalls in between accept
// it, whatever program has written them.
const (
	probePriority   = 0x6d696e61 // tells probes from other packets; CNI plugins use the bits of the packet mark
	acceptedSetName = "accepted" // its only element has the counter
)

// acceptedKey is the key of that element.
func acceptedKey() []byte { return nfnl.NativeU32(probePriority) }

// probeFirewall returns those ports of one IP family for which a firewall drops the copies.
func (p *Path) probeFirewall(link lan.Link, ports []netip.AddrPort) (dropped []netip.AddrPort, err error) {
	family := nfnl.FamilyOf(ports[0].Addr())
	if err := p.ensureProbeTable(family); err != nil {
		return nil, err
	}

	accepted, err := p.countAcceptedProbes(family)
	if err != nil {
		return nil, err
	}

	for _, dst := range ports {
		err := p.netns.Do(func() error { return sendProbe(link.Name, dst) })
		if errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EADDRNOTAVAIL) {
			continue // unlike a copy, the probe needs a route and a source address
		}
		if err != nil {
			return nil, err
		}

		before := accepted
		if accepted, err = p.countAcceptedProbes(family); err != nil {
			return nil, err
		}
		if accepted == before {
			dropped = append(dropped, dst)
		}
	}
	return dropped, nil
}

func firewallObstacle(link lan.Link, dst netip.AddrPort) string {
	iptables := "iptables"
	if dst.Addr().Is6() {
		iptables = "ip6tables"
	}
	return fmt.Sprintf("its firewall drops untracked packets in the chain OUTPUT, such as those to port %d; accept "+
		"them, as with `%s -I OUTPUT -o %s -m conntrack --ctstate UNTRACKED -j ACCEPT`", dst.Port(), iptables, link.Name)
}

func (p *Path) ensureProbeTable(f nfnl.Family) error {
	r := nfnl.R(0)
	onProbe := func(chain string, then ...nfnl.Expr) nfnl.Rule {
		isProbe := []nfnl.Expr{nfnl.Meta(nfnl.MetaPriority, r), nfnl.Cmp(nfnl.Equal, r, nfnl.NativeU32(probePriority))}
		return nfnl.Rule{Family: f, Table: tableName, Chain: chain, Exprs: append(isProbe, then...)}
	}

	rules := []nfnl.Rule{
		onProbe("first", nfnl.NoTrack()),
		onProbe("last", nfnl.Lookup(acceptedSetName, r), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Drop})),
	}

	return p.ensureTable(f, "probes of the firewall, for packets that are passed on", rules, func(b *nfnl.Batch) {
		b.AddSet(nfnl.Set{Family: f, Table: tableName, Name: acceptedSetName, KeyType: nfnl.TypeMark, KeyLen: 4})
		b.AddElements(f, tableName, acceptedSetName, nfnl.Element{Key: acceptedKey(), HasCounter: true})

		chain := nfnl.Chain{Family: f, Table: tableName, Type: "filter", Hook: nfnl.Output}
		chain.Name = "first"
		chain.Priority = nfnl.PriorityRaw - 1
		b.AddChain(chain)
		chain.Name = "last"
		chain.Priority = math.MaxInt32 - 1
		b.AddChain(chain)
	})
}

func (p *Path) countAcceptedProbes(f nfnl.Family) (uint64, error) {
	e, found, err := p.conn.Element(f, tableName, acceptedSetName, acceptedKey())
	if err == nil && !found {
		err = fmt.Errorf("the set %s of table %s %s is empty", acceptedSetName, f, tableName)
	}
	return e.Packets, err
}

// sendProbe sends one SYN in the namespace of the calling thread. It has passed the hook when sendProbe returns.
func sendProbe(linkName string, dst netip.AddrPort) error {
	family, addr := netns.Sockaddr(dst)
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	if err != nil {
		return fmt.Errorf("open a socket for a probe: %w", err)
	}
	defer unix.Close(fd)

	level, ttl := unix.IPPROTO_IP, unix.IP_TTL
	if dst.Addr().Is6() {
		level, ttl = unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS
	}

	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, probePriority),
		unix.SetsockoptInt(fd, level, ttl, int(DSRMark().Bits)),
		unix.BindToDevice(fd, linkName))
	if err != nil {
		return fmt.Errorf("prepare the socket for a probe: %w", err)
	}

	err = unix.Connect(fd, addr)
	if errors.Is(err, unix.EINPROGRESS) || errors.Is(err, unix.ECONNREFUSED) {
		return nil
	}
	return err
}
