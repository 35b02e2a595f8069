package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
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

// DNSConfig configures the DNS server of a node. Node, Sockets, Log and Zone are required.
type DNSConfig struct {
	Node    model.Node // needs Name and Netns; if Port is set, also Addrs and PodCIDRs
	Sockets *handover.Set
	Log     *slog.Logger

	Zone dns.Zone // the cluster's own names
	// Port selects where the server listens. If it is 0, the server listens on port 53 of the DNS Service's ClusterIPs.
	// Otherwise it listens on this port of the node's addresses, as an endpoint of that Service.
	Port uint16
	// AllowedClients restricts who may send queries; empty allows everyone. If Port is set, nodes and pods are always
	// allowed.
	AllowedClients []netip.Prefix
	Upstreams      []netip.AddrPort // resolvers for all other names; empty: those in resolv.conf
	HostAddrs      []netip.Addr     // answers for model.HostDNSName; if empty, Upstreams are asked
	SharedNetns    bool             // other processes in the namespace may need port 53 too
	StateFile      string           // where to save the records for the next process; may be empty
	InPod          bool             // the server runs in an ordinary pod; see NewPod

	PodExists  func(namespace, addr string) bool // reports whether a pod in the namespace has the IP
	PodsSynced func() bool                       // reports whether PodExists knows all pods yet
}

// DNS is the DNS server of a node. It is created before the Node, because it must work without the Kubernetes API.
// After a crash, it answers from the records that the previous process saved.
type DNS struct {
	cfg              DNSConfig
	listenAddr       netip.AddrPort  // the server's first listening address
	clients          *clusterClients // nil if cfg.Port is 0
	table            *dns.Table
	server           *dnsserver.Server
	corefile         *corefile.Applier
	stateStore       *lastgood.Store
	restoredFromDisk bool        // the records and the Corefile of the previous process were loaded
	probesClaimed    atomic.Bool // serveProbes has tried to open its ports
}

// NewDNS creates the DNS server of a node, and restores its saved state. It does not start the server.
func NewDNS(cfg DNSConfig) (*DNS, error) {
	d := &DNS{cfg: cfg}
	ns := netns.FromPath(cfg.Node.Netns)
	env := d.corefileEnv()
	defaults := directive.Settings{LogErrors: true, Forward: []forward.Rule{env.Resolvers}}

	var err error
	d.table, err = dns.NewTable(cfg.Zone)
	if err != nil {
		return nil, err
	}

	// By default, the server listens on port 53 of the DNS Service's ClusterIPs.
	serverCfg := dnsserver.Config{
		Netns:           ns,
		Addrs:           cfg.Zone.NameserverAddrs,
		Port:            53,
		Table:           d.table,
		Log:             cfg.Log,
		Handover:        cfg.Sockets,
		SharedNetns:     cfg.SharedNetns,
		MetricsPort:     9153,
		AllowedClients:  cfg.AllowedClients,
		Settings:        defaults,
		HostAddrs:       cfg.HostAddrs,
		CheckConfigured: d.checkConfigured,
		// The server reaches upstream resolvers from the host's network namespace, unless they are in these ranges.
		ClusterCIDRs: cfg.Zone.ReverseCIDRs,
	}
	if cfg.Port != 0 {
		// Listen on the node's own addresses instead of the ClusterIPs. Other machines on the LAN can reach those, so the
		// server must know which clients belong to the cluster. The Node serves the metrics in this case.
		d.clients = newClusterClients(cfg.Node)
		serverCfg.Addrs = cfg.Node.Addrs
		serverCfg.AddrsExist = true
		serverCfg.Port = cfg.Port
		serverCfg.MetricsPort = 0
		serverCfg.IsClusterClient = d.clients.contains
	}

	d.server, err = dnsserver.New(serverCfg)
	if err != nil {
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

	d.stateStore = lastgood.New(lastgood.Config{File: cfg.StateFile, Table: d.table, Corefile: d.corefile, Log: cfg.Log})
	if cfg.StateFile == "" {
		return d, nil
	}
	if err := os.MkdirAll(filepath.Dir(cfg.StateFile), 0o700); err != nil {
		return nil, fmt.Errorf("create the folder of node %s: %w", cfg.Node.Name, err)
	}

	if d.canRestoreRecords() {
		d.restoredFromDisk = d.stateStore.Restore() && d.corefile.Problem() == ""
	} else {
		d.stateStore.RestoreCorefile()
	}
	return d, nil
}

// canRestoreRecords reports whether the records that the previous process saved are safe to serve until the initial
// sync.
func (d *DNS) canRestoreRecords() bool {
	if d.cfg.Port != 0 {
		return true // clients come through the DNS Service, so their ClusterIP rules work
	}
	if d.cfg.Sockets.HasPredecessor() {
		return false // the previous process is more up to date, and answers until this one has synced
	}

	// The saved ClusterIPs work only if the nftables rules of the previous process are still in the kernel.
	programmed, err := kernel.HasTables(netns.FromPath(d.cfg.Node.Netns))
	if err != nil {
		d.cfg.Log.Warn("cannot read nftables; no names are known until the API is up", "error", err)
	}
	return err == nil && programmed
}

// corefileEnv returns the facts about this machine that are needed to interpret a Corefile.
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

// publishers returns the components that receive each snapshot, in order. Applying a Corefile rebuilds the DNS table,
// so the Corefile goes first. Otherwise all records would be built twice at startup, and briefly need twice the memory.
func (d *DNS) publishers() []apply.Publisher {
	return []apply.Publisher{d.corefile, d.table, d.stateStore}
}

// checkConfigured returns an error while the server must not answer queries, mainly because it has no Corefile yet.
// Without the Corefile, it would skip the acl plugin, and send queries for private zones to the wrong upstreams.
func (d *DNS) checkConfigured() error {
	ready, reason := d.table.Ready()
	if d.cfg.InPod && !d.restoredFromDisk && !ready {
		// A restarted container may still be an endpoint of the DNS Service, but it has no records to answer with yet.
		return errors.New(reason)
	}

	switch {
	case d.hasValidCorefile():
		return nil
	case !d.corefile.HasSynced():
		return errors.New("the Corefile has not been read")
	case d.cfg.InPod:
		return errInvalidCorefile // the other DNS pods answer until the Corefile is fixed
	}

	// Outside a pod, queries arrive even if the Corefile is invalid, so at least answer those for cluster names.
	return nil
}

var errInvalidCorefile = errors.New("the Corefile has an error; see the Events of its ConfigMap")

func (d *DNS) hasValidCorefile() bool { return d.restoredFromDisk || d.corefile.HasValidConfig() }

// saveRecords keeps the records on disk up to date. It waits for a valid Corefile first, or the next process would
// restore the default settings.
func (d *DNS) saveRecords(ctx context.Context) error {
	for !d.hasValidCorefile() {
		if wake.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil
		}
	}
	return d.stateStore.Run(ctx)
}

// ValidateCorefile returns the problems of a Corefile.
func (d *DNS) ValidateCorefile(c *model.DNSConfig) []model.DNSProblem {
	return corefile.Validate(c, d.corefileEnv())
}

// RequestCount returns the number of UDP queries and TCP connections so far.
func (d *DNS) RequestCount() uint64 { return d.server.RequestCount() }

func (d *DNS) hasClaimedSockets() bool { return d.server.HasClaimedSockets() && d.probesClaimed.Load() }

// Start starts the server. See Node.Start.
func (d *DNS) Start(run, serve StartFunc) {
	run("names on disk", d.saveRecords)
	serve("DNS", d.server.Run)
	serve("DNS probes", d.serveProbes)
}
