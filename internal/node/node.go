// Package node is the Service layer of one node. It keeps a network namespace in sync with the newest snapshot, and
// reports what it has programmed.
//
//	Dataplane     forwards connections to Services, as kube-proxy does
//	DNS           answers DNS queries, as CoreDNS does
//	LoadBalancer  announces LoadBalancer IPs on the LAN and by BGP, as MetalLB's speaker does
//	Ingress       is the HTTP proxy
//
// Each of these components is optional. Health checks for external load balancers and metrics are always served.
// `minato up` creates one Node for each virtual node, and minato-agent creates one for its machine.
//
// The package only wires other packages together. It does not watch the API, and does no cluster-wide work such as
// allocating addresses.
package node

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply"
	"minato/internal/apply/drainer"
	"minato/internal/apply/status"
	"minato/internal/dataplane/firewall"
	"minato/internal/dataplane/localhost"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/loadbalancer/announce/bgp"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/loadbalancer/announce/relay"
	healthserver "minato/internal/loadbalancer/health/server"
	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Node is the Service layer of one node. Its methods may be called from any goroutine.
type Node struct {
	cfg        Config
	netns      netns.NS
	components []component
	closers    []func() error
	muted      atomic.Bool

	dataplane         *kernel.Applier
	drainer           *drainer.Drainer
	loopbackNodePorts *localhost.Server
	speakers          []*lan.Speaker
	bgp               *bgp.Speaker
	dsr               *dsr.Applier
	relay             *relay.Relay // nil if dsr is
	ingress           *proxy.Server
	health            *healthserver.Server
}

// component is a background task of the Node. If servesClients is set, the task keeps running during an upgrade until
// the new process has taken over its sockets.
type component struct {
	name          string
	servesClients bool
	run           func(context.Context) error
}

// New creates a Node. Call Start to run it.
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

// pipeline collects the components that receive each snapshot, in order, and their metrics.
type pipeline struct {
	programmers []apply.Programmer
	publishers  []apply.Publisher
	metrics     []prometheus.Collector
}

// buildComponents creates the enabled components, and the loop that applies each snapshot to them. The loop calls the
// components in the order in which they are added here.
func (n *Node) buildComponents() error {
	cfg := &n.cfg
	p := &pipeline{metrics: []prometheus.Collector{
		cfg.Board.Collector(cfg.Node.Name),
		status.QuarantineCollector(cfg.Source.Current),
		status.BuildInfoCollector(),
	}}
	p.metrics = append(p.metrics, cfg.Collectors...)

	if d := cfg.DNS; d != nil {
		d.corefile.ReportDifferences = func(text string) { cfg.Board.SetNote(cfg.Node.Name, d.corefile.Name(), text) }
		p.publishers = append(p.publishers, d.publishers()...)
		if d.clients != nil {
			p.publishers = append(p.publishers, d.clients)
		}
		p.metrics = append(p.metrics, d.server)
	}

	if cfg.LoadBalancer != nil {
		announcers, err := n.openLANAnnouncers()
		if err != nil {
			return err
		}
		n.openBGP()
		p.publishers = append(p.publishers, announcers...)
		p.publishers = append(p.publishers, n.bgp)
		p.metrics = append(p.metrics, n.bgp)
	}

	if cfg.Ingress != nil {
		if err := n.openIngress(); err != nil {
			return err
		}
		p.publishers = append(p.publishers, n.ingress)
		p.metrics = append(p.metrics, n.ingress)
	}

	if cfg.Dataplane != nil {
		if err := n.openDataplane(); err != nil {
			return err
		}
		p.programmers = append(p.programmers, hookedDataplane{n.dataplane, cfg.Dataplane.BeforeProgram})
		p.metrics = append(p.metrics, n.dataplane)
	}
	// Direct server return exists only for a load balancer with several nodes.
	if n.dsr != nil {
		p.programmers = append(p.programmers, n.dsr)
	}

	// On a machine with its own CNI plugin, iptables may drop Service traffic, so add rules that accept it.
	if cfg.Dataplane != nil && cfg.Dataplane.KubeProxySettings != nil {
		openings, err := firewall.New(n.netns, n.dataplane.Commit, cfg.Log)
		if err != nil {
			return err
		}
		n.closers = append(n.closers, openings.Close)
		p.publishers = append(p.publishers, openings)
		n.addComponent("firewall", openings.Run)
	}

	// The drainer comes after the proxy, so that new backends are in use before it closes any connection.
	if cfg.Dataplane != nil || cfg.Ingress != nil {
		n.openDrainer()
		p.publishers = append(p.publishers, n.drainer)
		p.metrics = append(p.metrics, n.drainer)
	}

	progress := new(apply.Progress)
	n.openHealthServer(progress, p.metrics)
	p.publishers = append(p.publishers, n.health)
	if n.loopbackNodePorts != nil {
		p.publishers = append(p.publishers, n.loopbackNodePorts)
	}

	loop := apply.New(apply.Config{
		Source:      cfg.Source,
		Node:        cfg.Node,
		Board:       cfg.Board,
		Log:         cfg.Log,
		Progress:    progress,
		Programmers: p.programmers,
		Publishers:  p.publishers,
		Plan:        n.dryRunPlanner(),
		Paused:      n.muted.Load,
	})
	n.addComponent("data path", loop.Run)
	return nil
}

// openHealthServer creates the server for health checks and metrics.
func (n *Node) openHealthServer(progress *apply.Progress, metrics []prometheus.Collector) {
	cfg := &n.cfg
	addrs := cfg.Node.Addrs
	if cfg.HealthOnAllAddrs {
		addrs = nil // the server then listens on all addresses
	}

	n.health = healthserver.New(healthserver.Config{
		Netns:            n.netns,
		Sockets:          cfg.Sockets,
		Addrs:            addrs,
		MetricsAddrs:     cfg.MetricsAddrs,
		Progress:         progress,
		Log:              cfg.Log,
		Collectors:       metrics,
		CheckReady:       cfg.CheckReady,
		Port:             cfg.HealthPort,
		PollBusyPorts:    cfg.Dataplane != nil,
		SkipServicePorts: cfg.Dataplane == nil,
		OnListenError: func(service model.ServiceName, port uint16, err error) {
			cfg.RecordWarning(service, "FailedToStartServiceHealthcheck",
				fmt.Sprintf("node %s failed to start healthcheck %q on port %d: %v", cfg.Node.Name, service, port, err))
		},
	})
	n.addServer("health checks", n.health.Run)
}

// addComponent registers a background task for Start.
func (n *Node) addComponent(name string, run func(context.Context) error) {
	n.components = append(n.components, component{name: name, run: run})
}

// addServer is like addComponent, for a task that serves clients.
func (n *Node) addServer(name string, run func(context.Context) error) {
	n.components = append(n.components, component{name: name, servesClients: true, run: run})
}

// openDataplane opens the nftables dataplane. Close leaves its table in the kernel, so that connections continue.
func (n *Node) openDataplane() (err error) {
	cfg := n.cfg.Dataplane
	n.cfg.Node.KubeProxy = cfg.KubeProxySettings
	n.dataplane, err = kernel.Open(kernel.Config{
		Netns:               n.netns,
		ServiceCIDRs:        cfg.ServiceCIDRs,
		IPv4Only:            cfg.IPv4Only,
		MaxAffinityClients:  cfg.MaxAffinityClients,
		NodePortsOnAllAddrs: cfg.KubeProxySettings != nil,
		ConntrackLimits:     cfg.Conntrack,
		BeforeFullSync:      n.restoreRelayAndDSR,
		Log:                 n.cfg.Log,
	})
	if err != nil {
		return err
	}

	n.closers = append(n.closers, n.dataplane.Close)
	if err := n.dataplane.CheckKernelSupport(); err != nil {
		return err
	}

	if err := n.dataplane.HoldNATHooks(); err != nil {
		return err
	}

	// Services that the node serves itself, such as DNS, get no rules.
	n.dataplane.SetExcluded(slices.Collect(maps.Keys(n.cfg.ExcludedServices))...)
	n.addComponent("flows", n.dataplane.Run)
	if cfg.LocalhostNodePorts {
		n.loopbackNodePorts = localhost.New(localhost.Config{Netns: n.netns, Sockets: n.cfg.Sockets, Log: n.cfg.Log})
		n.addServer("NodePorts at the loopback", n.loopbackNodePorts.Run)
	}
	return nil
}

// SetServiceCIDRs replaces the ranges in which traffic to unallocated ClusterIPs is dropped. The node must have a
// dataplane.
func (n *Node) SetServiceCIDRs(ranges []netip.Prefix) error {
	return n.dataplane.SetServiceCIDRs(ranges)
}

// Commit applies a change to another component's nftables table, so that the dataplane does not mistake it for drift.
// The node must have a dataplane.
func (n *Node) Commit(b *nfnl.Batch) error { return n.dataplane.Commit(b) }

// openLANAnnouncers creates an ARP or NDP speaker for each IP family of the node. If addresses can move to another
// node, it also creates the relay that keeps their connections open.
func (n *Node) openLANAnnouncers() (announcers []apply.Publisher, err error) {
	cfg := n.cfg
	if !cfg.LoadBalancer.SingleNode {
		if err := n.openRelayAndDSR(); err != nil {
			return nil, err
		}
		announcers = append(announcers, n.relay)
	}

	// Start one speaker for the node's first IPv4 address, and one for its first IPv6 address.
	for _, addr := range []netip.Addr{cfg.Node.Addr(false), cfg.Node.Addr(true)} {
		if !addr.IsValid() {
			continue
		}

		speakerCfg := lan.Config{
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
			Correct:            cfg.LoadBalancer.CorrectElection,
		}
		if cfg.LoadBalancer.WarnOffSubnet {
			speakerCfg.OnOutsideSubnet = n.eventRecorder("AddressOutsideNetwork")
		}

		speaker := lan.New(speakerCfg)
		n.speakers = append(n.speakers, speaker)
		announcers = append(announcers, speaker)
		n.addServer(speaker.Name()+" announcements", speaker.Run)
	}
	return announcers, nil
}

// openBGP creates the BGP speaker. During an upgrade, its sessions stay up until the new process can replace them.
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
		AcquireResetLock:  cfg.LoadBalancer.AcquireBGPResetLock,
	})

	cfg.Board.SetBGPSessionSource(cfg.Node.Name, n.bgp.Sessions)
	n.addServer("BGP", n.bgp.Run)
}

// eventRecorder returns a function that records an Event with the given reason on each of several Services.
func (n *Node) eventRecorder(reason string) func([]model.ServiceName, string) {
	return func(services []model.ServiceName, text string) {
		for _, s := range services {
			n.cfg.RecordWarning(s, reason, text)
		}
	}
}

// openIngress creates the HTTP proxy, and registers it for Start.
func (n *Node) openIngress() error {
	cfg := n.cfg.Ingress
	certificate, err := proxy.LoadOrCreateCertificate(cfg.DefaultCertificateFile)
	if err != nil {
		return err
	}

	n.ingress, err = proxy.New(proxy.Config{
		Settings:           cfg.Settings,
		Netns:              n.netns,
		HandoverSockets:    n.cfg.Sockets,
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
		Budget:             cfg.ConnectionBudget,
		Dial:               cfg.Dial,
		OnBackendFailure:   cfg.OnBackendFailure,
	})
	if err != nil {
		return err
	}

	n.addServer("ingress", n.ingress.Run)
	return nil
}

// StartFunc starts f as a named background task. f runs until its context is canceled.
type StartFunc func(name string, f func(context.Context) error)

// Start starts all components except DNS, which has its own Start. Components that serve clients are started with the
// function serve, and all others with run. During an upgrade, serve should keep its components running until the new
// process has taken over their sockets.
func (n *Node) Start(run, serve StartFunc) {
	for _, c := range n.components {
		if c.servesClients {
			serve(c.name, c.run)
		} else {
			run(c.name, c.run)
		}
	}
}

// Close releases the Node's resources after all components have stopped. The rules in the kernel stay.
func (n *Node) Close() {
	for _, f := range n.closers {
		_ = f()
	}
}

// SetMuted(true) stops the node from announcing addresses and from repairing its kernel rules. SetMuted(false) resumes
// both.
func (n *Node) SetMuted(muted bool) {
	n.muted.Store(muted)
	for _, s := range n.speakers {
		s.SetMuted(muted)
	}
	if n.bgp != nil {
		n.bgp.SetMuted(muted)
	}
}

// SetLeaving(true) withdraws the BGP routes of a node that is about to stop, and waits until that is done.
// SetLeaving(false) advertises the routes again.
func (n *Node) SetLeaving(leaving bool) {
	if n.bgp != nil {
		n.bgp.SetLeaving(leaving)
	}
}
