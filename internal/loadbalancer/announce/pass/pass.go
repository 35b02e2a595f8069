//go:build linux

// Package pass contains the code that packages relay and dsr share. Both pass a client's packet to another node with
// the nftables dup statement, and count its hops in the TTL (ttl.go).
//
// A copy made by dup differs from a forwarded packet in two ways, and each can cause the node to drop it:
//
//   - It keeps its receive timestamp, which the fq qdisc mistakes for a departure time (qdisc.go).
//   - It traverses the OUTPUT hook, and conntrack does not track it (firewall.go).
//
// An EgressPath works around the first problem and detects the second. It also keeps a node without rules from
// routing passed packets (blackhole.go). It does all this only while the node passes packets on.
package pass

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

const (
	tableName = "minato-pass"

	checkInterval = 5 * time.Second
	maxProbes     = 256 // the maximum number of ports to probe per IP family in one check
)

// Config configures an EgressPath.
type Config struct {
	Node   model.Node              // only Netns and Addrs are used
	Commit func(*nfnl.Batch) error // commits an nftables batch; nil if minato is not the node's Service proxy
	// SetSupportsDSR tells the other nodes whether they may pass packets to this one. It is nil if heartbeats are off.
	SetSupportsDSR func(bool)
	// OnObstacleChange is called when Obstacles.AllPorts changes. It may be nil.
	OnObstacleChange func(obstacle string)
	Log              *slog.Logger
}

// Obstacles lists the firewall and qdisc problems that would make the node drop the packets that it forwards to other
// nodes. Each is a message for the user that includes a fix. Obstacles is immutable.
type Obstacles struct {
	AllPorts string // a problem that affects all ports; empty if there is none
	byPort   map[portKey]string
}

// portKey identifies a port number in an IP family. The address is left out, because firewall rules usually depend on
// the port.
type portKey struct {
	ipv6   bool
	number uint16
}

func portKeyOf(addr netip.AddrPort) portKey {
	return portKey{ipv6: addr.Addr().Is6(), number: addr.Port()}
}

// ForPort explains why the node would drop forwarded packets to one TCP port, or returns "" if it would not.
func (o *Obstacles) ForPort(addr netip.AddrPort) string {
	return cmp.Or(o.AllPorts, o.byPort[portKeyOf(addr)])
}

// EgressPath checks that the node's firewall and qdiscs let out the packets that DSR and the relay forward to other
// nodes. Its methods are safe for concurrent use.
type EgressPath struct {
	cfg            Config
	netns          netns.NS
	conn           *nfnl.Conn
	checkRequested wake.Signal

	checkMu            sync.Mutex // serializes checks and guards the next two fields
	portSources        []func() []netip.AddrPort
	blackholesByFamily map[bool]*blackholes // true is IPv6

	mu         sync.Mutex // guards the fields below
	isDSRReady bool       // AdvertiseDSRSupport has been called with true
	obstacles  *Obstacles
}

// New returns an EgressPath. It reports no obstacles until its first check.
func New(cfg Config) (*EgressPath, error) {
	ns := netns.FromPath(cfg.Node.Netns)
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	if cfg.Commit == nil {
		cfg.Commit = conn.Commit
	}
	return &EgressPath{
		cfg:                cfg,
		netns:              ns,
		conn:               conn,
		checkRequested:     wake.New(),
		blackholesByFamily: map[bool]*blackholes{false: newBlackholes(false), true: newBlackholes(true)},
		obstacles:          &Obstacles{},
	}, nil
}

// Close closes the netlink connection. The rules stay in the kernel, so that open connections keep working.
func (p *EgressPath) Close() error { return p.conn.Close() }

// RemoveRules deletes the nftables rules and routes that any EgressPath has installed in the namespace.
func RemoveRules(ns netns.NS, commit func(*nfnl.Batch) error) error {
	return errors.Join(nfnl.RemoveTables(ns, tableName, commit), removeBlackholes(ns))
}

// AddPortSource registers a function that lists the TCP ports to check. The list must include ports that are currently
// blocked, so that a repaired firewall is noticed.
func (p *EgressPath) AddPortSource(ports func() []netip.AddrPort) {
	p.checkMu.Lock()
	defer p.checkMu.Unlock()
	p.portSources = append(p.portSources, ports)
}

// RequestCheck starts a check if the periodic checks are suspended for lack of ports. It does not block.
func (p *EgressPath) RequestCheck() { p.checkRequested.Notify() }

// AdvertiseDSRSupport tells the other nodes whether they may forward packets to this one. Rules that have worked once
// stay in the kernel, so a later false changes nothing. The advertisement is suspended while the node's firewall or
// qdisc blocks all ports.
func (p *EgressPath) AdvertiseDSRSupport(rulesWork bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isDSRReady = p.isDSRReady || rulesWork
	p.publishDSRSupportLocked()
}

// publishDSRSupportLocked tells the other nodes whether this node supports DSR now. The caller must hold p.mu.
func (p *EgressPath) publishDSRSupportLocked() {
	if p.cfg.SetSupportsDSR != nil {
		p.cfg.SetSupportsDSR(p.isDSRReady && p.obstacles.AllPorts == "")
	}
}

// Obstacles returns the result of the last check. It returns the same pointer until the result changes.
func (p *EgressPath) Obstacles() *Obstacles {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.obstacles
}

// setObstacles stores the result of a check and notifies the callbacks, unless the result is unchanged.
func (p *EgressPath) setObstacles(obstacles *Obstacles) {
	p.mu.Lock()
	defer p.mu.Unlock()

	old := p.obstacles
	if obstacles.AllPorts == old.AllPorts && maps.Equal(obstacles.byPort, old.byPort) {
		return
	}

	p.obstacles = obstacles
	p.publishDSRSupportLocked()
	if p.cfg.OnObstacleChange != nil && obstacles.AllPorts != old.AllPorts {
		p.cfg.OnObstacleChange(obstacles.AllPorts)
	}
}

// Run calls UpdateObstacles periodically while there are ports to check, and otherwise waits for RequestCheck. It
// returns nil when ctx is canceled.
func (p *EgressPath) Run(ctx context.Context) error {
	var tick <-chan time.Time
	requests := p.checkRequested
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		case <-requests:
		}

		// Wait for either the timer or a request. The other channel is set to nil, which disables its case above.
		inUse := p.UpdateObstacles()
		if inUse {
			tick = time.After(checkInterval)
			requests = nil
		} else {
			tick = nil
			requests = p.checkRequested
		}
	}
}

// UpdateObstacles probes the firewall and qdiscs for the ports of all port sources, and updates Obstacles. If there are
// no such ports, it removes this package's nftables rules and returns false.
func (p *EgressPath) UpdateObstacles() (inUse bool) {
	p.checkMu.Lock()
	defer p.checkMu.Unlock()

	var ports []netip.AddrPort
	for _, listPorts := range p.portSources {
		ports = append(ports, listPorts()...)
	}

	if len(ports) == 0 {
		p.setObstacles(&Obstacles{})
		if err := RemoveRules(p.netns, p.cfg.Commit); err != nil {
			p.cfg.Log.Warn("cannot remove the rules for passing packets to other nodes", "error", err)
		}
		return false
	}

	obstacles, err := p.findObstacles(ports)
	if err != nil {
		p.cfg.Log.Warn("cannot check whether packets can be passed to other nodes", "error", err)
		return true
	}

	p.setObstacles(obstacles)
	return true
}

// findObstacles probes the firewall for the given ports, and installs the workaround for the fq qdisc. The qdisc is
// reported as a problem only if the kernel does not support the workaround.
func (p *EgressPath) findObstacles(allPorts []netip.AddrPort) (*Obstacles, error) {
	links, err := lan.ListLinks(p.netns, p.cfg.Node.Addrs)
	if err != nil {
		return nil, err
	}

	if err := p.updateBlackholes(allPorts, links); err != nil {
		p.cfg.Log.Warn("a reload of the firewall may reset the connections that other nodes pass on", "error", err)
	}

	obstacles := &Obstacles{byPort: map[portKey]string{}}
	var usedLinks []lan.Link
	for _, ipv6 := range []bool{false, true} {
		nodeAddr := p.cfg.Node.Addr(ipv6)
		ports := selectPortsToProbe(allPorts, nodeAddr.Is6())
		i := slices.IndexFunc(links, func(l lan.Link) bool { return l.HasAddr(nodeAddr) })
		if i < 0 || len(ports) == 0 {
			continue // no packets of this IP family are passed on
		}

		// Packets leave on the interface that has the node's address. Both families may use the same one.
		link := links[i]
		alreadyListed := slices.ContainsFunc(usedLinks, func(l lan.Link) bool { return l.Index == link.Index })
		if !alreadyListed {
			usedLinks = append(usedLinks, link)
		}

		dropped, err := p.probeFirewall(link, ports)
		if err != nil {
			return nil, err
		}
		for _, port := range dropped {
			obstacles.byPort[portKeyOf(port)] = firewallObstacle(link, port)
		}

		// Report a node-wide problem only if all ports are blocked. Otherwise one Service with a blocked port would disable
		// forwarding for all other Services.
		if len(dropped) == len(ports) {
			obstacles.AllPorts = cmp.Or(obstacles.AllPorts, firewallObstacle(link, dropped[0]))
		}
	}

	// Only one node-wide obstacle is reported, and the firewall's takes precedence.
	qdiscObstacle, err := p.ensureFQWorkaround(usedLinks)
	obstacles.AllPorts = cmp.Or(obstacles.AllPorts, qdiscObstacle)
	return obstacles, err
}

// selectPortsToProbe picks one address of the IP family for each distinct port number, up to maxProbes, lowest port
// first.
func selectPortsToProbe(ports []netip.AddrPort, ipv6 bool) []netip.AddrPort {
	samples := slices.DeleteFunc(slices.Clone(ports), func(p netip.AddrPort) bool { return p.Addr().Is6() != ipv6 })
	slices.SortFunc(samples, func(a, b netip.AddrPort) int {
		return cmp.Or(cmp.Compare(a.Port(), b.Port()), a.Compare(b))
	})
	samples = slices.CompactFunc(samples, func(a, b netip.AddrPort) bool { return a.Port() == b.Port() })
	return samples[:min(len(samples), maxProbes)]
}

// ensureTable replaces the nftables table, unless it already exists with the given comment and number of rules. declare
// must add the sets and chains that the rules need.
func (p *EgressPath) ensureTable(
	family nfnl.Family, comment string, rules []nfnl.Rule, declare func(*nfnl.Batch),
) error {
	tables, err := p.conn.Tables(family)
	if err != nil {
		return err
	}

	isCurrent := func(t nfnl.Table) bool { return t.Name == tableName && t.Comment == comment }
	if slices.ContainsFunc(tables, isCurrent) {
		installed, err := p.conn.Rules(family, tableName, "")
		if err != nil {
			return err
		}
		if len(installed) == len(rules) {
			return nil
		}
	}

	b := nfnl.NewBatch()
	b.AddTable(nfnl.Table{Family: family, Name: tableName}) // so that the deletion succeeds if the table is missing
	b.DeleteTable(family, tableName)
	b.AddTable(nfnl.Table{Family: family, Name: tableName, Comment: comment})
	declare(b)
	for _, rule := range rules {
		b.AddRule(rule)
	}
	return p.cfg.Commit(b)
}
