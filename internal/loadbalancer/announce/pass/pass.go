//go:build linux

// Package pass has what the relay and direct server return share. Both pass a client's packet to another node, with
// the statement dup of nftables, and count its hops in the TTL (ttl.go).
//
// Such a copy differs from a forwarded packet in two ways, and each can make the node drop it:
//
//   - It keeps the time at which it was received, which the queue fq takes for a departure time (qdisc.go).
//   - It passes the hook OUTPUT, and conntrack does not track it (firewall.go).
//
// A Path cures the first, and finds out about the second. It does both only while the node passes packets on.
package pass

import (
	"cmp"
	"context"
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
	maxProbes     = 256 // ports that are tried in one check
)

// Config is what a Path works with.
type Config struct {
	Node   model.Node              // its namespace and its Addrs
	Commit func(*nfnl.Batch) error // see kernel.Applier.Commit; nil if minato does not proxy Services on the node
	// SetSupportsDSR tells the other nodes whether they may pass packets to this one. It is nil without heartbeats.
	SetSupportsDSR   func(bool)
	OnObstacleChange func(obstacle string) // is called when Obstacles.NodeWide changes; it may be nil
	Log              *slog.Logger
}

// Obstacles says why the node would drop packets that it passes on, and what helps. It is immutable.
type Obstacles struct {
	NodeWide string // concerns all ports; empty if nothing does
	byPort   map[portKey]string
}

// portKey stands for all addresses of an IP family, because firewalls tell ports apart more often than addresses.
type portKey struct {
	ipv6   bool
	number uint16
}

func portKeyOf(addr netip.AddrPort) portKey { return portKey{addr.Addr().Is6(), addr.Port()} }

// ForPort returns the obstacle for the packets to one TCP port; empty if there is none.
func (o *Obstacles) ForPort(addr netip.AddrPort) string {
	return cmp.Or(o.NodeWide, o.byPort[portKeyOf(addr)])
}

// Path is the way on which a node's copies leave it. Its methods may be called from any goroutine.
type Path struct {
	cfg            Config
	netns          netns.NS
	conn           *nfnl.Conn
	checkRequested wake.Signal

	checkMu     sync.Mutex
	portSources []func() []netip.AddrPort

	mu           sync.Mutex
	advertiseDSR bool
	obstacles    *Obstacles
}

// New returns a Path that has no obstacle until it is checked.
func New(cfg Config) (*Path, error) {
	ns := netns.FromPath(cfg.Node.Netns)
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	if cfg.Commit == nil {
		cfg.Commit = conn.Commit
	}
	return &Path{cfg: cfg, netns: ns, conn: conn, checkRequested: wake.New(), obstacles: &Obstacles{}}, nil
}

// Close leaves the rules in the kernel, so that connections go on.
func (p *Path) Close() error { return p.conn.Close() }

// RemoveRules deletes the rules that any Path has left.
func RemoveRules(ns netns.NS, commit func(*nfnl.Batch) error) error {
	return nfnl.RemoveTables(ns, tableName, commit)
}

// AddPortSource adds a function that lists the TCP ports whose packets are passed on, or would be without an obstacle.
func (p *Path) AddPortSource(ports func() []netip.AddrPort) {
	p.checkMu.Lock()
	defer p.checkMu.Unlock()
	p.portSources = append(p.portSources, ports)
}

// RequestCheck makes an idle Path ask its users for their ports. It does not block.
func (p *Path) RequestCheck() { p.checkRequested.Notify() }

// AdvertiseDSRSupport tells the other nodes that they may pass packets to this one, as long as it has no obstacle.
func (p *Path) AdvertiseDSRSupport() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.advertiseDSR = true
	p.publishDSRSupportLocked()
}

// publishDSRSupportLocked needs the mutex.
func (p *Path) publishDSRSupportLocked() {
	if p.cfg.SetSupportsDSR != nil {
		p.cfg.SetSupportsDSR(p.advertiseDSR && p.obstacles.NodeWide == "")
	}
}

// Obstacles returns the result of the last check. It is the same pointer until that changes.
func (p *Path) Obstacles() *Obstacles {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.obstacles
}

func (p *Path) setObstacles(obstacles *Obstacles) {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.obstacles
	if obstacles.NodeWide == old.NodeWide && maps.Equal(obstacles.byPort, old.byPort) {
		return
	}

	p.obstacles = obstacles
	p.publishDSRSupportLocked()
	if p.cfg.OnObstacleChange != nil && obstacles.NodeWide != old.NodeWide {
		p.cfg.OnObstacleChange(obstacles.NodeWide)
	}
}

// Run checks the Path while it is needed, until ctx ends. Then it returns nil.
func (p *Path) Run(ctx context.Context) error {
	var tick <-chan time.Time
	requests := p.checkRequested
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		case <-requests:
		}

		tick = nil
		requests = p.checkRequested
		if p.Check() {
			tick = time.After(checkInterval)
			requests = nil
		}
	}
}

// Check looks for obstacles, and reports whether the Path is in use.
func (p *Path) Check() (inUse bool) {
	p.checkMu.Lock()
	defer p.checkMu.Unlock()

	var ports []netip.AddrPort
	for _, listPorts := range p.portSources {
		ports = append(ports, listPorts()...)
	}

	if len(ports) == 0 {
		p.setObstacles(&Obstacles{})
		if err := RemoveRules(p.netns, p.cfg.Commit); err != nil {
			p.cfg.Log.Warn("cannot remove the nftables table "+tableName, "error", err)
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

func (p *Path) findObstacles(all []netip.AddrPort) (*Obstacles, error) {
	links, err := lan.ListLinks(p.netns, p.cfg.Node.Addrs)
	if err != nil {
		return nil, err
	}

	found := &Obstacles{byPort: map[portKey]string{}}
	var used []lan.Link
	for _, own := range []netip.Addr{p.cfg.Node.Addr(false), p.cfg.Node.Addr(true)} {
		ports := samplePorts(all, own.Is6())
		i := slices.IndexFunc(links, func(l lan.Link) bool { return l.HasAddr(own) })
		if i < 0 || len(ports) == 0 {
			continue // the users pass nothing on
		}

		link := links[i]
		if len(used) == 0 || used[0].Index != link.Index {
			used = append(used, link)
		}

		dropped, err := p.probeFirewall(link, ports)
		if err != nil {
			return nil, err
		}

		for _, at := range dropped {
			found.byPort[portKeyOf(at)] = firewallObstacle(link, at)
		}

		if len(dropped) == len(ports) { // otherwise one Service could take the node away from all others
			found.NodeWide = cmp.Or(found.NodeWide, firewallObstacle(link, dropped[0]))
		}
	}

	queue, err := p.ensureFQWorkaround(used)
	found.NodeWide = cmp.Or(found.NodeWide, queue)
	return found, err
}

// samplePorts returns one address for each port of an IP family, from the lowest port on.
func samplePorts(all []netip.AddrPort, ipv6 bool) []netip.AddrPort {
	some := slices.DeleteFunc(slices.Clone(all), func(at netip.AddrPort) bool { return at.Addr().Is6() != ipv6 })
	slices.SortFunc(some, func(a, b netip.AddrPort) int { return cmp.Or(cmp.Compare(a.Port(), b.Port()), a.Compare(b)) })
	some = slices.CompactFunc(some, func(a, b netip.AddrPort) bool { return a.Port() == b.Port() })
	return some[:min(len(some), maxProbes)]
}

// ensureTable writes a table unless the kernel has it with all its rules. stamp is the table's comment.
func (p *Path) ensureTable(family nfnl.Family, comment string, rules []nfnl.Rule, declare func(*nfnl.Batch)) error {
	tables, err := p.conn.Tables(family)
	if err != nil {
		return err
	}

	if slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == tableName && t.Comment == comment }) {
		have, err := p.conn.Rules(family, tableName, "")
		if err != nil || len(have) == len(rules) {
			return err
		}
	}

	b := nfnl.NewBatch()
	b.AddTable(nfnl.Table{Family: family, Name: tableName}) // so that it can be deleted
	b.DeleteTable(family, tableName)
	b.AddTable(nfnl.Table{Family: family, Name: tableName, Comment: comment})
	declare(b)
	for _, r := range rules {
		b.AddRule(r)
	}
	return p.cfg.Commit(b)
}
