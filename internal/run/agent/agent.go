// Package agent runs the Service layer on one node of an existing cluster, in the place of kube-proxy, CoreDNS, MetalLB
// and an ingress controller. It watches the cluster's API, and connects the components of minato-agent:
//
//	agent.go      the parts of this node
//	control.go    what the agent tells `minato status` and the other commands
//	degraded.go   what an agent does without its Node, some of its rights, or its state folder
//	dns.go        the DNS server of this node
//	heartbeat.go  which other nodes work
//	leader.go     work for the whole cluster, which one agent does at a time
//	savedstate.go     what an agent keeps on disk for the next one
//	replace.go    two agents on one node: the newer one takes over
//	initialsync.go      whether the agent has read all that it needs
//	kubeproxy.go  the settings and the rules that kube-proxy has left
//	ranges.go     the ranges of ClusterIPs, which must not cut off the cluster
//	nodewatch.go    whether the agent needs the other Nodes
//	startupprobe.go    the startup probe
//
// It links neither Kubernetes' own code nor etcd.
package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/dataplane/firewall"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dataplane/reset"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/loadbalancer/announce/heartbeat"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/loadbalancer/announce/relay"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/proxy/spool"
	"minato/internal/route"
	"minato/internal/run/lifecycle"
	"minato/internal/run/podcontrol"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/agentsecret"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/heap"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// Config is what an agent works with.
type Config struct {
	Kubeconfig string   // empty: the service account of the pod in which the agent runs
	APIServers []string // hosts with ports, until the agent has learned them from the cluster
	NodeName   string
	StateDir   string // survives the agent; another agent on the node must have the same
	Workload   WorkloadConfig
	Components Components
	// ComponentsExplicit is false if Components are the default. Then those that lack their rights are left out.
	ComponentsExplicit   bool
	Proxy                node.DataplaneConfig
	DNS                  DNSConfig
	LoadBalancerDefaults source.LoadBalancerDefaults
	MetalLBMetrics       bool // the metrics also have the names of MetalLB
	// HeartbeatKeyFile has the key that all agents share. Without it, they send no heartbeats.
	HeartbeatKeyFile string
	// ControllerDir has the files of package agentsecret. With it, the controller does the work for the whole cluster.
	ControllerDir  string
	AgentNamespace string // has the Service and the Lease that say which agents and nodes are alive
	model.IngressPolicy
	Ingress          route.Settings
	EnableGatewayAPI bool       // the component ingress also serves the GatewayClass minato
	MetricsAddr      netip.Addr // where /metrics answers
	HealthPort       uint16     // 0: model.HealthPort
	Log              *slog.Logger

	KeepDeadConnections bool // see drain.NewTimers

	// LocalhostExplicit and MetricsAddrExplicit keep kube-proxy's configuration from changing Proxy.LocalhostNodePorts and
	// MetricsAddr.
	LocalhostExplicit, MetricsAddrExplicit bool

	kubeProxy kubeProxyConfig
	readOnly  bool // nothing can be written to StateDir
	restarted bool // see restart
	control   *podcontrol.Server
}

// agent is one run of the Service layer. Its fields are set in this order.
type agent struct {
	Config
	builder *source.Builder
	board   *status.Board
	sockets *handover.Set
	limits  *connlimit.Limits // of connections to the sockets
	*lifecycle.Process

	servers            kube.APIServers
	saved              savedState
	initialSync        syncState
	ranges             serviceRanges
	nodeWatch          *nodeWatchScope
	api                statuswriter.API
	warnings           *statuswriter.EventRecorder // of this node
	dns                *node.DNS                   // nil without this component
	heartbeat          *heartbeat.Heartbeat        // nil without a key
	heartbeatSource    apply.Source                // its snapshots say which nodes send heartbeats
	services           *node.Node
	isLeader           atomic.Bool
	ingressPorts       atomic.Pointer[route.Ports] // when onIngressPortsChange last looked
	targetPortsChanged wake.Signal                 // the HTTP proxy has opened or closed a port
}

// start starts everything. If nothing is known of the node yet, it waits a moment for the API.
func (a *agent) start() (err error) {
	if a.ControllerDir != "" && (a.Components.DNS || a.Components.Ingress) {
		return errors.New("agents with the components dns or ingress elect their own leader; leave out --controller-dir")
	}

	a.servers.Log = a.Log
	a.servers.ExtraServers = agentsecret.Dir(a.ControllerDir).ReadAPIServers
	a.servers.OnConnect = func(addr netip.AddrPort) {
		a.builder.Update(func(b *source.Batch) { b.ReserveAPIAddr(addr) })
		a.unblockAPIServer(addr.Addr().Unmap())
	}

	a.loadSavedState()
	client, err := a.servers.NewClient(a.Kubeconfig)
	if err != nil {
		return err
	}

	key, err := a.HeartbeatKey()
	if err != nil {
		return err
	}

	events, stop := statuswriter.StartEventRecorder(client)
	a.OnClose(stop)
	a.api = statuswriter.API{Client: client, Source: a.builder, Board: a.board, Log: a.Log, Events: events}
	a.warnings = statuswriter.NewEventRecorder(a.api, 0)
	a.Run("events", a.warnings.RunForNode)
	a.builder.Update(func(b *source.Batch) {
		b.Restrictions.IngressPolicy, b.Restrictions.TrustsProxies = a.IngressPolicy, a.Ingress.TrustsProxies()
		b.Restrictions.ProxyProtocol = len(a.Ingress.ProxyProtocol) > 0
		b.Restrictions.AgentService = model.ServiceName{Namespace: a.AgentNamespace, Name: model.AgentServiceName}
		b.Restrictions.GatewayClass = model.DefaultGatewayClass
		b.LoadBalancing = a.LoadBalancerDefaults
	})

	if a.Components.DNS {
		a.builder.Update(a.reserveDNSPort)
	}

	components := a.Components
	needsAddrs := components != Components{Proxy: true} || key != nil // the data path takes them from snapshots
	a.nodeWatch = newNodeWatchScope(a.api, !needsAddrs)
	if err := a.startServiceRanges(); err != nil {
		return err
	}

	a.applyKubeProxyDefaults()
	if s := a.Proxy.Settings; s != nil {
		a.builder.Update(func(b *source.Batch) {
			b.Restrictions.ProxySettings = s
			if s.RefuseExternalIPs != nil {
				b.Restrictions.RefuseExternalIPs = *s.RefuseExternalIPs
			}
		})
	}

	a.Run("source", func(ctx context.Context) error {
		if err := a.confirmKubeProxyConfig(ctx); err != nil {
			return err
		}

		watchOpts := components.watchOptions()
		watchOpts.Gateways = components.Ingress && a.EnableGatewayAPI
		if a.nodeWatch.canWatchLocalOnly(ctx, a.ranges.fromFlag) {
			watchOpts.LocalNode = a.NodeName
			watchOpts.AllNodesNeeded = a.nodeWatch.allNodesNeeded
		}

		api := kube.APIAddrResolver{
			Client:             client,
			Builder:            a.builder,
			ExtraHosts:         a.APIServers,
			Log:                a.Log,
			FirstLookupTimeout: nodeLookupTimeout / 2,
		}
		return api.Run(ctx, watchOpts)
	})

	if !a.ComponentsExplicit {
		a.Run("rights", func(ctx context.Context) error { return a.checkPermissions(ctx, components) })
	}

	a.watchInitialSync()
	a.reportWaiting()
	if err := a.acquireNode(); err != nil {
		return err
	}
	if components.Proxy {
		a.saveKubeProxyConfig()
		a.Run("leftovers", a.watchLeftovers)
	}

	self := model.Node{Name: a.NodeName}
	var fallbackAddrs []netip.Addr
	if needsAddrs {
		if self, err = a.lookupLocalNode(); err != nil {
			return err
		}
		if len(self.Addrs) == 0 {
			fallbackAddrs = fallbackNodeAddrs()
			a.Components = Components{Proxy: components.Proxy, LoadBalancer: components.LoadBalancer && len(fallbackAddrs) > 0}
			key = nil
		}
	}

	a.Run("node", func(ctx context.Context) error { return a.watchNodeAddrs(ctx, needsAddrs, self.Addrs) })
	if a.Components.DNS {
		if err := a.startDNS(self); err != nil {
			return err
		}
	}

	a.heartbeatSource = a.startHeartbeats(self, key)
	config := a.nodeConfig(self, a.heartbeatSource)
	if a.Components.LoadBalancer && len(self.Addrs) == 0 {
		config.Node.Addrs = fallbackAddrs
	}
	if a.services, err = node.New(config); err != nil {
		return err
	}

	a.OnClose(a.services.Close)
	a.services.Start(a.Run, a.Serve)
	a.reportServing()
	a.Run("memory", func(ctx context.Context) error { return a.keepStateSaved(ctx, self) })
	a.startLeader()
	return nil
}

// ingressDrainTimeout is how long requests of Ingresses may go on when the agent ends. Kubernetes kills a pod after 30 s.
const ingressDrainTimeout = 20 * time.Second

// nodeConfig is the Service layer of this node.
func (a *agent) nodeConfig(self model.Node, snapshots apply.Source) node.Config {
	cfg := node.Config{
		Node:                self,
		Source:              snapshots,
		Board:               a.board,
		Sockets:             a.sockets,
		Log:                 a.Log,
		Collectors:          []prometheus.Collector{a.limits, a.control.Metrics(a.MetalLBMetrics)},
		MetricsAddrs:        []netip.Addr{a.MetricsAddr},
		RecordWarning:       a.recordWarning,
		DNS:                 a.dns,
		HealthOnAllAddrs:    true,
		CheckReady:          a.initialSync.checkComplete,
		HealthPort:          a.HealthPort,
		KeepDeadConnections: a.KeepDeadConnections,
	}
	if a.heartbeat != nil {
		cfg.Collectors = append(cfg.Collectors, a.heartbeat)
	}

	if a.Components.Proxy {
		cfg.Dataplane = &a.Proxy
	}

	if a.Components.LoadBalancer {
		cfg.LoadBalancer = &node.LoadBalancerConfig{
			WarnOffSubnet:     true,
			ForwardsAfterExit: true,
			OnSessionChange:   a.warnings.RecordBGPSession,
			AwaitTurn:         a.acquireBGPReset,
		}
		if a.heartbeat != nil {
			cfg.LoadBalancer.SetSupportsDSR = a.heartbeat.SetSupportsDSR
			cfg.LoadBalancer.MayHaveFailedOver = a.heartbeat.MayHaveFailedOver
		}
	}

	if a.Components.Ingress {
		cfg.Ingress = &node.IngressConfig{
			Settings:               a.Ingress,
			SharedNetns:            true,
			ProxyServicePorts:      statuswriter.ProxyServiceTargetPorts,
			GracePeriod:            ingressDrainTimeout,
			OnListenChange:         a.onIngressPortsChange,
			DefaultCertificateFile: a.stateFile("ingress-default.pem"),
			ClusterDomain:          a.DNS.Domain,
			Spool:                  spool.New(a.StateDir, spool.Limits{Files: a.limits.Budget.SpareFiles}, cfg.Log),
			Budget:                 a.limits.Budget,
			OnFailure:              a.api.RecordRequestFailure,
		}
	}
	return cfg
}

func (a *agent) recordWarning(service model.ServiceName, reason, text string) {
	a.warnings.Warn(a.NodeName, service, reason, text)
}

// onIngressPortsChange warns if another program has the usual ports of the HTTP proxy.
func (a *agent) onIngressPortsChange() {
	a.targetPortsChanged.Notify()
	ports, known := a.services.IngressPorts()
	if !known {
		return
	}
	before := a.ingressPorts.Swap(&ports) // the same if only the port of a Gateway has changed
	if ports == (route.Ports{}) || ports == route.DefaultPorts || (before != nil && *before == ports) {
		return
	}
	text := fmt.Sprintf("another program has port 80 or 443 of node %s; Ingresses are served there only at the address of "+
		"Service %s", a.NodeName, statuswriter.ProxyService)
	a.Log.Warn(text)
	a.recordWarning(statuswriter.ProxyService, "PortTaken", text)
}

// awaitFirstApply lets the heap grow as usual once the first revision is in the kernel, and then waits for the HTTP proxy to
// take over its ports. It waits no longer than a minute, because the API may be out of reach.
func (a *agent) awaitFirstApply(restoreGC func()) {
	ctx, cancel := context.WithTimeout(a.Context(), time.Minute)
	defer cancel()
	_ = a.board.Wait(ctx, status.NodeAttempted(a.NodeName))
	restoreGC()
	for ctx.Err() == nil && !a.services.IngressPortsKnown() {
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// run works until ctx ends, or until another agent on the node has taken over; then replaced is true.
func run(ctx context.Context, cfg Config) (replaced bool, err error) {
	sockets := handover.New()
	a := &agent{
		Config:             cfg,
		builder:            source.NewBuilder(),
		board:              new(status.Board),
		sockets:            sockets,
		limits:             connlimit.New(cfg.Log, node.BaseMemory),
		targetPortsChanged: wake.New(),
	}

	sockets.WrapListeners(a.limits.Listener)
	a.Process = lifecycle.New(ctx, sockets, cfg.Log)
	restoreGC := sync.OnceFunc(heap.TightenGCForStartup())
	defer time.AfterFunc(time.Minute, restoreGC).Stop() // the start may wait for ever beside another agent

	if err := a.start(); err != nil {
		restoreGC()
		a.Stop()
		a.Shutdown()
		sockets.Close()
		return false, err
	}

	cfg.Log.Info("minato-agent runs", "node", cfg.NodeName, "components", a.Components)
	if sockets.HasPredecessor() { // an agent without a predecessor may lack its state, and must make way for a better one
		a.awaitFirstApply(restoreGC)
	}
	if err := sockets.NotifyReady(); err != nil {
		cfg.Log.Warn("the replaced agent was not told to end", "error", err)
	}

	a.Run("free memory", heap.ReleaseAfterBursts)
	a.Run("startup probe", func(ctx context.Context) error {
		a.awaitFirstApply(restoreGC)
		return a.serveStartupProbe(ctx)
	})

	err = a.Wait(cfg.handoverSocket(), a.services.WaitForRelease)
	return sockets.HasSuccessor(), err
}

// Cleanup removes everything that agents have left in nftables and iptables.
func Cleanup(ctx context.Context) error {
	dataplane, err := kernel.Open(kernel.Config{})
	if err != nil {
		return err
	}
	defer dataplane.Close()

	var host netns.NS
	return errors.Join(
		reset.RemoveTables(host, dataplane),
		reset.RemoveInherited(host, dataplane),
		dataplane.Remove(ctx),
		relay.RemoveRules(host, dataplane.Commit),
		dsr.RemoveRules(host, dataplane.Commit),
		pass.RemoveRules(host, dataplane.Commit),
		firewall.Remove(ctx, host))
}
