package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"minato/internal/apply"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/internal/dns/lastgood"
	dnsserver "minato/internal/dns/server"
	"minato/internal/model"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// resolvConfPath lists the resolvers of this machine.
const resolvConfPath = "/etc/resolv.conf"

// DNSConfig is what the DNS of a node works with. Port, Clients, Upstreams and Shared may be left out, and so may
// PodExists and PodsSynced.
type DNSConfig struct {
	Node    model.Node // its Name and its namespace; with Port also its Addrs and PodCIDRs
	Sockets *handover.Set
	Log     *slog.Logger

	Zone dns.Zone // the cluster's own names
	// Port makes the server an endpoint of the DNS Service: it answers at the node's own addresses, on this port. 0: it
	// answers at the Service's addresses, the zone's Addrs, on port 53.
	Port uint16
	// whose questions are answered; none: everybody's. With Port, nodes and pods may always ask
	AllowedClients []netip.Prefix
	Upstreams      []netip.AddrPort // know all other names; none: those in this machine's resolv.conf
	HostAddrs      []netip.Addr     // of model.HostDNSName; none: that name is forwarded
	SharedNetns    bool             // other programs may want port 53 in the namespace too
	StateFile      string           // keeps the names for the next process; empty: they are not kept
	InPod          bool             // Node stands for an ordinary pod, see NewPod

	PodExists  func(namespace, addr string) bool // whether a pod of the namespace has the address
	PodsSynced func() bool                       // whether PodExists knows the pods yet
}

// DNS answers questions on a node. It is made before the Node, because it works without an API: after a crash, the pods
// are still there and ask, and they get the names that the last process knew.
type DNS struct {
	cfg        DNSConfig
	listenAddr netip.AddrPort  // where it answers, among others
	clients    *clusterClients // nil without a Port
	table      *dns.Table
	server     *dnsserver.Server
	corefile   *corefile.Applier
	lastGood   *lastgood.Store
	restored   bool // it has the names and the Corefile of the last process
}

// NewDNS makes the DNS of a node.
func NewDNS(cfg DNSConfig) (*DNS, error) {
	d := &DNS{cfg: cfg}
	ns := netns.FromPath(cfg.Node.Netns)
	env := d.corefileEnv()
	defaults := directive.Settings{LogErrors: true, Forward: []forward.Rule{env.Resolvers}}
	var err error
	if d.table, err = dns.NewTable(cfg.Zone); err != nil {
		return nil, err
	}

	serverCfg := dnsserver.Config{
		Netns: ns,

		Addrs: cfg.Zone.Addrs,

		Port: 53,

		Table: d.table,

		Log: cfg.Log,

		Handover: cfg.Sockets,

		SharedNetns: cfg.SharedNetns,
		MetricsPort: 9153,

		AllowedClients: cfg.AllowedClients,

		Settings: defaults,

		HostAddrs: cfg.HostAddrs,

		CheckConfigured: d.checkConfigured,
		// the host cannot reach these ranges; other upstreams are asked from its namespace
		ClusterCIDRs: cfg.Zone.ReverseCIDRs,
	}
	if cfg.Port != 0 { // the LAN can reach the node's addresses; metrics are among those of the node
		d.clients = newClusterClients(cfg.Node)
		serverCfg.Addrs = cfg.Node.Addrs
		serverCfg.AddrsExist = true
		serverCfg.Port = cfg.Port
		serverCfg.MetricsPort = 0
		serverCfg.IsClusterClient = d.clients.contains
	}

	if d.server, err = dnsserver.New(serverCfg); err != nil {
		return nil, err
	}

	d.listenAddr = netip.AddrPortFrom(serverCfg.Addrs[0], serverCfg.Port)
	d.corefile = &corefile.Applier{
		Env:        env,
		Table:      d.table,
		Server:     d.server,
		Log:        cfg.Log,
		PodExists:  cfg.PodExists,
		PodsSynced: cfg.PodsSynced,
		Defaults:   defaults,
	}

	d.lastGood = lastgood.New(lastgood.Config{File: cfg.StateFile, Table: d.table, Corefile: d.corefile, Log: cfg.Log})
	if cfg.StateFile == "" {
		return d, nil
	}
	if err := os.MkdirAll(filepath.Dir(cfg.StateFile), 0o700); err != nil {
		return nil, fmt.Errorf("create the folder of node %s: %w", cfg.Node.Name, err)
	}

	if d.canRestoreNames() {
		d.restored = d.lastGood.Restore() && d.corefile.Problem() == ""
	} else {
		d.lastGood.RestoreCorefile()
	}
	return d, nil
}

// canRestoreNames reports whether the names that the last process has written are of use until the API has been read.
func (d *DNS) canRestoreNames() bool {
	if d.cfg.Port != 0 {
		return true // whoever can ask has the rules for Services, also from another program or on another node
	}
	if d.cfg.Sockets.HasPredecessor() {
		return false // the last process knows more, and answers until this one has read the API
	}
	programmed, err := kernel.HasTables(netns.FromPath(d.cfg.Node.Netns))
	if err != nil {
		d.cfg.Log.Warn("cannot read nftables; no names are known until the API is up", "error", err)
	}
	return err == nil && programmed // the addresses of the last process still work
}

// corefileEnv is what a Corefile cannot know of this machine.
func (d *DNS) corefileEnv() corefile.Environment {
	resolvers := forward.Rule{Zone: ".", Upstreams: d.cfg.Upstreams, PreferUDP: true}
	if len(d.cfg.Upstreams) == 0 {
		resolvers.ResolvConf = resolvConfPath
	}
	return corefile.Environment{
		Domain:          d.cfg.Zone.Domain,
		PodsUnavailable: d.cfg.PodExists == nil,
		Resolvers:       resolvers,
		InPod:           d.cfg.InPod,
	}
}

// publishers lists the parts that follow the snapshots. The Corefile comes first, because new options make the table
// compute all its names again: a start would hold them twice.
func (d *DNS) publishers() []apply.Publisher {
	return []apply.Publisher{d.corefile, d.table, d.lastGood}
}

// checkConfigured returns an error until the server has a Corefile, from the API or from the last process. Without it, the
// server would ignore its acl, and send the names of private zones to the wrong upstreams.
func (d *DNS) checkConfigured() error {
	if ready, reason := d.table.Ready(); d.cfg.InPod && !d.restored && !ready {
		return errors.New(reason) // a container that has restarted may still be an endpoint
	}

	switch {
	case d.hasValidCorefile():
		return nil
	case !d.corefile.HasSynced():
		return errors.New("the Corefile has not been read")
	case d.cfg.InPod:
		return errInvalidCorefile // other pods answer meanwhile
	}
	return nil // a node gets queries whatever its DNS does, so it answers for the cluster's own names
}

var errInvalidCorefile = errors.New("the Corefile has an error; see the Events of its ConfigMap")

func (d *DNS) hasValidCorefile() bool { return d.restored || d.corefile.HasValidConfig() }

// saveNames keeps the names on disk. It begins only with a valid Corefile, or the next process would restore the
// defaults.
func (d *DNS) saveNames(ctx context.Context) error {
	for !d.hasValidCorefile() {
		if wake.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil
		}
	}
	return d.lastGood.Run(ctx)
}

// ValidateCorefile returns the problems of a Corefile.
func (d *DNS) ValidateCorefile(c *model.DNSConfig) []model.DNSProblem {
	return corefile.Validate(c, d.corefileEnv())
}

// RequestCount counts the queries over UDP and the connections over TCP.
func (d *DNS) RequestCount() uint64 { return d.server.RequestCount() }

// Start starts the server. See Node.Start.
func (d *DNS) Start(run, serve StartFunc) {
	run("names on disk", d.saveNames)
	serve("DNS", d.server.Run)
	serve("DNS probes", d.serveProbes)
}
