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

// The firewall is tested with a probe: a SYN to a load balancer address that never leaves the node. A chain at the
// start of the OUTPUT hook marks the probe as untracked, like the packets that DSR and the relay forward. A chain at
// the end counts and drops it. So a probe is counted only if every firewall in between has accepted it.
const (
	// probePriority is the packet priority that identifies probes. The packet mark is not used, because CNI plugins
	// claim its bits.
	probePriority = 0x6d696e61
	// acceptedSetName names a set with a single element, whose counter counts the accepted probes.
	acceptedSetName = "accepted"
)

// probeCounterKey returns the key of the set element whose counter counts the accepted probes.
func probeCounterKey() []byte { return nfnl.NativeU32(probePriority) }

// probeFirewall sends a probe to each port, and returns the ports for which a firewall dropped it. All ports must be of
// the same IP family.
func (p *EgressPath) probeFirewall(link lan.Link, ports []netip.AddrPort) (dropped []netip.AddrPort, err error) {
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
			continue // the port cannot be tested, because a probe needs a route and a source address
		}
		if err != nil {
			return nil, err
		}

		// If the counter of accepted probes has not increased, a firewall has dropped this probe.
		before := accepted
		accepted, err = p.countAcceptedProbes(family)
		if err != nil {
			return nil, err
		}
		if accepted == before {
			dropped = append(dropped, dst)
		}
	}
	return dropped, nil
}

// firewallObstacle returns a message that tells the user that the firewall drops packets to dst, and how to fix that.
func firewallObstacle(link lan.Link, dst netip.AddrPort) string {
	iptables := "iptables"
	if dst.Addr().Is6() {
		iptables = "ip6tables"
	}
	return fmt.Sprintf("its firewall drops untracked packets in the chain OUTPUT, such as those to port %d; accept "+
		"them, as with `%s -I OUTPUT -o %s -m conntrack --ctstate UNTRACKED -j ACCEPT`", dst.Port(), iptables, link.Name)
}

// ensureProbeTable installs the two OUTPUT chains that untrack, count and drop probes, unless they already exist.
func (p *EgressPath) ensureProbeTable(family nfnl.Family) error {
	reg := nfnl.R(0)
	probeRule := func(chain string, actions ...nfnl.Expr) nfnl.Rule {
		matchProbe := []nfnl.Expr{
			nfnl.Meta(nfnl.MetaPriority, reg),
			nfnl.Cmp(nfnl.Equal, reg, nfnl.NativeU32(probePriority)),
		}
		return nfnl.Rule{Family: family, Table: tableName, Chain: chain, Exprs: append(matchProbe, actions...)}
	}
	// The set lookup increments the counter of accepted probes. Its key is the probe's priority, which is still in reg.
	rules := []nfnl.Rule{
		probeRule("first", nfnl.NoTrack()),
		probeRule("last", nfnl.Lookup(acceptedSetName, reg), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Drop})),
	}

	declare := func(b *nfnl.Batch) {
		b.AddSet(nfnl.Set{Family: family, Table: tableName, Name: acceptedSetName, KeyType: nfnl.TypeMark, KeyLen: 4})
		b.AddElements(family, tableName, acceptedSetName, nfnl.Element{Key: probeCounterKey(), HasCounter: true})

		// One chain runs before conntrack, and the other after every firewall.
		chain := nfnl.Chain{Family: family, Table: tableName, Type: "filter", Hook: nfnl.Output}
		chain.Name = "first"
		chain.Priority = nfnl.PriorityRaw - 1
		b.AddChain(chain)

		chain.Name = "last"
		chain.Priority = math.MaxInt32 - 1
		b.AddChain(chain)
	}
	return p.ensureTable(family, "probes of the firewall, for packets that are passed on", rules, declare)
}

// countAcceptedProbes returns the number of probes that have passed all firewalls so far.
func (p *EgressPath) countAcceptedProbes(family nfnl.Family) (uint64, error) {
	element, found, err := p.conn.Element(family, tableName, acceptedSetName, probeCounterKey())
	if err == nil && !found {
		err = fmt.Errorf("the set %s of table %s %s is empty", acceptedSetName, family, tableName)
	}
	return element.Packets, err
}

// sendProbe sends one SYN in the network namespace of the calling thread. When it returns, the packet has already
// traversed the OUTPUT hook.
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

	// Give the probe its identifying priority, and the TTL and interface of a packet that is passed on.
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, probePriority),
		unix.SetsockoptInt(fd, level, ttl, int(DSRMark().Bits)),
		unix.BindToDevice(fd, linkName))
	if err != nil {
		return fmt.Errorf("prepare the socket for a probe: %w", err)
	}

	// Connecting sends the SYN. The socket does not block, and whether the connection succeeds is irrelevant.
	err = unix.Connect(fd, addr)
	if errors.Is(err, unix.EINPROGRESS) || errors.Is(err, unix.ECONNREFUSED) {
		return nil
	}
	return err
}
