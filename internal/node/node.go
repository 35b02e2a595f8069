// Package node is the Service layer of one node: it keeps a network namespace in line with the newest snapshot, and
// answers questions about what it has done.
//
//	Proxy         forwards connections to Services, as kube-proxy does
//	DNS           answers questions about names, as CoreDNS does
//	LoadBalancer  announces the addresses of load balancers on the LAN and by BGP, as MetalLB's speaker does
//	Ingress       is the HTTP proxy
//
// Each of these parts is optional. The health checks of external load balancers and the metrics are always served.
// `minato up` makes one Node for each virtual node, and minato-agent makes one for its machine.
//
// The package only connects other packages. It does not watch the API, and does nothing for the cluster as a whole,
// such as allocating addresses.
package node

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply"
	"minato/internal/apply/drainer"
	"minato/internal/apply/status"
	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/firewall"
	"minato/internal/dataplane/localhost"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/loadbalancer/announce/bgp"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/loadbalancer/announce/lan"
	healthserver "minato/internal/loadbalancer/health/server"
	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/proxy/spool"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Config is what a Node works with. A part that is nil is left out. Node, Source, Board, Sockets and Log must be set.
type Config struct {
	Node    model.Node // its Name and its namespace; the other fields are used until the API provides them
	Source  apply.Source
	Board   *status.Board
	Sockets *handover.Set // of the process
	Log     *slog.Logger
	// RecordWarning records an Event about a Service. It must not block; nil: no Events are recorded.
	RecordWarning func(service model.ServiceName, reason, text string)

	// ExcludedServices are Services whose addresses the node itself answers, such as DNS. The data path leaves them alone.
	ExcludedServices map[model.ServiceName]bool

	Collectors   []prometheus.Collector // served besides those of the Node
	MetricsAddrs []netip.Addr           // where /metrics answers; nil: at the node's addresses and its loopback
	// HealthOnAllAddrs serves /healthz and /livez at every address of the machine, as kube-proxy does, and not only at
	// those of Node. MetricsAddrs must be set then.
	HealthOnAllAddrs bool
	HealthPort       uint16 // 0: model.HealthPort
	// CheckReady says why /readyz must fail although a snapshot is applied. It may be nil.
	CheckReady func() error

	KeepDeadConnections bool // see drain.NewTimers

	Dataplane    *DataplaneConfig
	DNS          *DNS
	LoadBalancer *LoadBalancerConfig
	Ingress      *IngressConfig
}

// DataplaneConfig configures the data path.
type DataplaneConfig struct {
	// BeforeProgram is called with each snapshot before it is programmed, and may call SetServiceCIDRs. It may be nil.
	BeforeProgram func(*model.Snapshot)
	Conntrack     *conntrack.Limits // nil: see kernel.Config

	ServiceCIDRs       []netip.Prefix // packets to unused addresses in them are dropped, to unused ports refused
	IPv4Only           bool
	MaxAffinityClients int  // remembered for each IP family; 0: kernel.DefaultMaxAffinityClients
	LocalhostNodePorts bool // NodePorts also answer at 127.0.0.1 and ::1
	// Settings make the data path work as kube-proxy does, on a machine whose network another program has set up.
	// They are nil in `minato up`.
	Settings *model.KubeProxySettings
}

// LoadBalancerConfig configures the announcements on the LAN, in the IP families of the node's addresses, and by BGP.
type LoadBalancerConfig struct {
	SingleNode        bool                                // there are no other nodes, so addresses never move
	WarnOffSubnet     bool                                // record Events about addresses in the network of no link
	ForwardsAfterExit bool                                // the node goes on forwarding after this process has ended
	IsNodeMAC         func(net.HardwareAddr) bool         // see lan.Config
	AwaitTurn         func(context.Context) (done func()) // see bgp.Config
	MayHaveFailedOver func() bool                         // of the node's heartbeats; nil without them
	SetSupportsDSR    func(bool)                          // the same
	// OnSessionChange records an Event about a BGP session. It must not block, and may be nil.
	OnSessionChange func(peer model.ConfigObject, s status.BGPSession)
}

// IngressConfig configures the HTTP proxy.
type IngressConfig struct {
	route.Settings
	ClusterDomain          string           // of the cluster
	Nameservers            []netip.AddrPort // for other names; empty: the servers of resolv.conf
	DefaultCertificateFile string           // for names that have no other certificate, see proxy.LoadOrCreateCertificate
	SharedNetns            bool             // other programs listen in the namespace too, and may have ports 80 and 443
	// the proxy also listens there, for the Service in front of it; zero: it does not
	ProxyServicePorts route.Ports
	OnListenChange    func()            // called when the proxy has begun or ceased to listen; must not block
	GracePeriod       time.Duration     // see proxy.Config
	Pod               *proxy.PodConfig  // the same
	Spool             *spool.Store      // the same
	Budget            *connlimit.Budget // the same
	// OnFailure and Dial are those of proxy.Config.
	OnFailure func(model.BackendFailure)
	Dial      func(ctx context.Context, network, address string) (net.Conn, error)
}

// BaseMemory is what an agent or a pod needs in a small cluster. The clients of its proxy may use the rest.
const BaseMemory = 64 << 20

// Node is the Service layer of one node. Its methods may be called from any goroutine.
type Node struct {
	cfg        Config
	netns      netns.NS
	components []component
	closers    []func() error
	muted      atomic.Bool

	dataplane *kernel.Applier
	drainer   *drainer.Drainer
	loopback  *localhost.Server
	speakers  []*lan.Speaker
	bgp       *bgp.Speaker
	dsr       *dsr.Applier
	ingress   *proxy.Server
	health    *healthserver.Server
}

// component runs as long as the Node. One that serves clients runs until the next process has taken over.
type component struct {
	name          string
	servesClients bool
	run           func(context.Context) error
}

// New makes a Node, and starts nothing of it.
func New(cfg Config) (*Node, error) {
	n := &Node{cfg: cfg, netns: netns.FromPath(cfg.Node.Netns)}
	if cfg.RecordWarning == nil {
		n.cfg.RecordWarning = func(model.ServiceName, string, string) {}
	}
	if err := n.buildComponents(); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// buildComponents makes the parts, and the loop that brings each snapshot to them.
func (n *Node) buildComponents() error {
	cfg := &n.cfg
	progress := new(apply.Progress)
	metrics := append([]prometheus.Collector{cfg.Board.Collector(cfg.Node.Name),
		status.QuarantineCollector(cfg.Source.Current),
		status.BuildInfoCollector()}, cfg.Collectors...)
	var programmers []apply.Programmer
	var publishers []apply.Publisher
	if d := cfg.DNS; d != nil {
		d.corefile.ReportDifferences = func(text string) { cfg.Board.SetNote(cfg.Node.Name, d.corefile.Name(), text) }
		publishers = append(publishers, d.publishers()...)
		if d.clients != nil {
			publishers = append(publishers, d.clients)
		}
		metrics = append(metrics, d.server)
	}

	if cfg.LoadBalancer != nil {
		announcers, err := n.openLANAnnouncers()
		if err != nil {
			return err
		}
		n.openBGP()
		publishers, metrics = append(append(publishers, announcers...), n.bgp), append(metrics, n.bgp)
	}

	if cfg.Ingress != nil {
		if err := n.openIngress(); err != nil {
			return err
		}
		publishers, metrics = append(publishers, n.ingress), append(metrics, n.ingress)
	}

	if cfg.Dataplane != nil {
		if err := n.openDataplane(); err != nil {
			return err
		}
		programmers, metrics = append(programmers, hookedDataplane{n.dataplane, cfg.Dataplane.BeforeProgram}), append(metrics, n.dataplane)
	}

	if n.dsr != nil {
		programmers = append(programmers, n.dsr)
	}

	if cfg.Dataplane != nil && cfg.Dataplane.Settings != nil {
		openings, err := firewall.New(n.netns, n.dataplane.Commit, cfg.Log)
		if err != nil {
			return err
		}
		n.closers, publishers = append(n.closers, openings.Close), append(publishers, openings)
		n.addComponent("firewall", openings.Run)
	}

	if cfg.Dataplane != nil || cfg.Ingress != nil {
		n.openDrainer()
		publishers, metrics = append(publishers, n.drainer), append(metrics, n.drainer)
	}

	healthAddrs := cfg.Node.Addrs
	if cfg.HealthOnAllAddrs {
		healthAddrs = nil
	}

	health := healthserver.New(healthserver.Config{
		Netns:            n.netns,
		Sockets:          cfg.Sockets,
		Addrs:            healthAddrs,
		MetricsAddrs:     cfg.MetricsAddrs,
		Progress:         progress,
		Log:              cfg.Log,
		Collectors:       metrics,
		CheckReady:       cfg.CheckReady,
		Port:             cfg.HealthPort,
		BindEagerly:      cfg.Dataplane != nil,
		SkipServicePorts: cfg.Dataplane == nil,
		OnListenError: func(service model.ServiceName, port uint16, err error) {
			cfg.RecordWarning(service, "FailedToStartServiceHealthcheck",
				fmt.Sprintf("node %s failed to start healthcheck %q on port %d: %v", cfg.Node.Name, service, port, err))
		},
	})

	n.health = health
	n.addServer("health checks", health.Run)
	publishers = append(publishers, health)
	if n.loopback != nil {
		publishers = append(publishers, n.loopback)
	}

	n.addComponent("data path", apply.New(apply.Config{
		Source:      cfg.Source,
		Node:        cfg.Node,
		Board:       cfg.Board,
		Log:         cfg.Log,
		Progress:    progress,
		Programmers: programmers,
		Publishers:  publishers,
		Plan:        n.dryRunPlanner(),
		Paused:      n.muted.Load,
	}).Run)
	return nil
}

func (n *Node) addComponent(name string, f func(context.Context) error) {
	n.components = append(n.components, component{name, false, f})
}

func (n *Node) addServer(name string, f func(context.Context) error) {
	n.components = append(n.components, component{name, true, f})
}

// openDataplane opens the data path. Close leaves its table in the kernel, so that connections continue.
func (n *Node) openDataplane() (err error) {
	cfg := n.cfg.Dataplane
	n.cfg.Node.Proxy = cfg.Settings
	n.dataplane, err = kernel.Open(kernel.Config{
		Netns:               n.netns,
		ServiceCIDRs:        cfg.ServiceCIDRs,
		IPv4Only:            cfg.IPv4Only,
		MaxAffinityClients:  cfg.MaxAffinityClients,
		NodePortsOnAllAddrs: cfg.Settings != nil,
		ConntrackLimits:     cfg.Conntrack,
		Log:                 n.cfg.Log,
	})
	if err != nil {
		return err
	}

	n.closers = append(n.closers, n.dataplane.Close)
	if err := n.dataplane.CheckKernelSupport(); err != nil {
		return err
	}

	n.dataplane.SetExcluded(slices.Collect(maps.Keys(n.cfg.ExcludedServices))...)
	n.addComponent("flows", n.dataplane.Run)
	if cfg.LocalhostNodePorts {
		n.loopback = localhost.New(localhost.Config{Netns: n.netns, Sockets: n.cfg.Sockets, Log: n.cfg.Log})
		n.addServer("NodePorts at the loopback", n.loopback.Run)
	}
	return nil
}

// SetServiceCIDRs replaces the ranges that the data path guards. The node must have a Proxy.
func (n *Node) SetServiceCIDRs(ranges []netip.Prefix) error {
	return n.dataplane.SetServiceCIDRs(ranges)
}

// Commit commits a change of another table; see kernel.Applier.Commit. The node must have a Proxy.
func (n *Node) Commit(b *nfnl.Batch) error { return n.dataplane.Commit(b) }

// openLANAnnouncers make the addresses of load balancers known on the node's links. Where these can move to another node, a
// relay keeps their connections open; its rules stay after Close.
func (n *Node) openLANAnnouncers() (announcers []apply.Publisher, err error) {
	cfg := n.cfg
	if !cfg.LoadBalancer.SingleNode {
		r, err := n.openRelayAndDSR()
		if err != nil {
			return nil, err
		}
		announcers = append(announcers, r)
	}

	for _, addr := range []netip.Addr{cfg.Node.Addr(false), cfg.Node.Addr(true)} {
		if !addr.IsValid() {
			continue
		}

		c := lan.Config{
			Node:               cfg.Node.Name,
			Netns:              n.netns,
			Addr:               addr,
			ExtraAddrs:         cfg.Node.Addrs,
			Log:                cfg.Log,
			HasSuccessor:       cfg.Sockets.HasSuccessor,
			OnConflict:         n.eventRecorder("AddressConflict"),
			OnMissingInterface: n.eventRecorder("announceFailed"),
			IsNodeMAC:          cfg.LoadBalancer.IsNodeMAC,
			MayHaveFailedOver:  cfg.LoadBalancer.MayHaveFailedOver,
		}
		if cfg.LoadBalancer.WarnOffSubnet {
			c.OnOutsideSubnet = n.eventRecorder("AddressOutsideNetwork")
		}

		s := lan.New(c)
		n.speakers, announcers = append(n.speakers, s), append(announcers, s)
		n.addServer(s.Name()+" announcements", s.Run)
	}
	return announcers, nil
}

// openBGP makes the BGP speaker. Its sessions last until the next process is ready to open its own.
func (n *Node) openBGP() {
	cfg := n.cfg
	n.bgp = bgp.New(bgp.Config{
		Node:              cfg.Node.Name,
		Netns:             n.netns,
		Addrs:             cfg.Node.Addrs,
		Log:               cfg.Log,
		PredecessorDone:   cfg.Sockets.PredecessorDone(),
		HasSuccessor:      cfg.Sockets.HasSuccessor,
		ForwardsAfterExit: cfg.LoadBalancer.ForwardsAfterExit,
		OnSessionChange:   cfg.LoadBalancer.OnSessionChange,
		AcquireResetLock:  cfg.LoadBalancer.AwaitTurn,
	})

	cfg.Board.SetBGPSessionSource(cfg.Node.Name, n.bgp.Sessions)
	n.addServer("BGP", n.bgp.Run)
}

// eventRecorder returns a function that records an Event about several Services.
func (n *Node) eventRecorder(reason string) func([]model.ServiceName, string) {
	return func(services []model.ServiceName, text string) {
		for _, s := range services {
			n.cfg.RecordWarning(s, reason, text)
		}
	}
}

func (n *Node) openIngress() error {
	cfg := n.cfg.Ingress
	certificate, err := proxy.LoadOrCreateCertificate(cfg.DefaultCertificateFile)
	if err != nil {
		return err
	}

	n.ingress, err = proxy.New(proxy.Config{
		Settings:           cfg.Settings,
		Netns:              n.netns,
		Sockets:            n.cfg.Sockets,
		Addrs:              n.cfg.Node.Addrs,
		SharedNetns:        cfg.SharedNetns,
		ProxyServicePorts:  cfg.ProxyServicePorts,
		DefaultCertificate: certificate,
		Log:                n.cfg.Log,
		OnChange:           cfg.OnListenChange,
		GracePeriod:        cfg.GracePeriod,
		ClusterDomain:      cfg.ClusterDomain,
		Nameservers:        cfg.Nameservers,
		Pod:                cfg.Pod,
		Spool:              cfg.Spool,
		Budget:             cfg.Budget,
		Dial:               cfg.Dial,
		OnBackendFailure:   cfg.OnFailure,
	})
	if err != nil {
		return err
	}

	n.addServer("ingress", n.ingress.Run)
	return nil
}

// StartFunc starts a component: f runs until its context ends.
type StartFunc func(name string, f func(context.Context) error)

// Start starts all components but DNS, which has a Start of its own. Those that serve clients are started by serve, and
// should run until the next process has taken over their sockets.
func (n *Node) Start(run, serve StartFunc) {
	for _, c := range n.components {
		if c.servesClients {
			serve(c.name, c.run)
		} else {
			run(c.name, c.run)
		}
	}
}

// Close closes what New has opened, after all components have ended. What the kernel was told stays in force.
func (n *Node) Close() {
	for _, f := range n.closers {
		_ = f()
	}
}

// SetMuted makes the Node cease to announce addresses and to repair its rules, or begin again.
func (n *Node) SetMuted(muted bool) {
	n.muted.Store(muted)
	for _, s := range n.speakers {
		s.SetMuted(muted)
	}
	if n.bgp != nil {
		n.bgp.SetMuted(muted)
	}
}

// SetLeaving withdraws the routes of a node that is about to stop, and waits for that; or it advertises them again.
func (n *Node) SetLeaving(leaving bool) {
	if n.bgp != nil {
		n.bgp.SetLeaving(leaving)
	}
}
