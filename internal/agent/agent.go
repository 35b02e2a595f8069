// Package agent runs the Service layer on one node of an existing cluster, replacing kube-proxy, CoreDNS, MetalLB and
// an ingress controller. It watches the API server and wires together the components of minato-agent:
//
//	agent.go         starts the node's components
//	control.go       reports to `minato status` and the other commands
//	degraded.go      copes with a missing Node, missing permissions or a read-only state directory
//	dns.go           the node's DNS server
//	heartbeat.go     detects failed nodes
//	leader.go        cluster-wide work, done by the elected leader
//	savedstate.go    state saved on disk for the next agent
//	replace.go       handover from an old agent to a new one on the same node
//	initialsync.go   tracks the initial sync with the API server
//	kubeproxy.go     adopts kube-proxy's settings, detects its leftover rules, and hands the node back to it
//	cleanup.go       removes the agent's rules
//	ranges.go        validates Service ranges, so that they cannot cut off the cluster
//	nodewatch.go     decides whether to watch all Nodes, only the local one, or the controller's node list
//	startupprobe.go  the startup probe
//
// The package links neither the code of Kubernetes itself nor etcd.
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

	"minato/internal/agent/podcontrol"
	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/liveness/heartbeat"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/proxy/spool"
	"minato/internal/route"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/agentsecret"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/heap"
	"minato/internal/sys/lifecycle"
	"minato/internal/sys/wake"
)

// Config configures an agent.
type Config struct {
	Kubeconfig string   // empty: the service account of the pod in which the agent runs
	APIServers []string // host:port pairs, used until the agent learns the servers from the cluster
	NodeName   string
	StateDir   string // survives restarts; an old and a new agent on a node must use the same one
	Workload   WorkloadConfig
	Components Components
	// ComponentsExplicit is true if the user chose Components. Otherwise, components that lack RBAC permissions are
	// disabled.
	ComponentsExplicit   bool
	Proxy                node.DataplaneConfig
	DNS                  DNSConfig
	LoadBalancerDefaults source.LoadBalancerDefaults
	MetalLBMetrics       bool // also export metrics under MetalLB's names
	// HeartbeatKeyFile contains the key shared by all agents. Without a key, the agent sends no heartbeats.
	HeartbeatKeyFile string
	// ControllerSecretDir is where the controller's Secret is mounted; see package agentsecret. If it is set, the
	// controller pod does the cluster-wide work, and the agents elect no leader.
	ControllerSecretDir string
	AgentNamespace      string // namespace of the Service and Lease that track live agents and nodes
	model.IngressPolicy
	Ingress          route.Settings
	EnableGatewayAPI bool       // the ingress component also serves the GatewayClass minato
	MetricsAddr      netip.Addr // address to serve /metrics on
	HealthPort       uint16     // 0 means model.HealthPort
	Log              *slog.Logger

	KeepDeadConnections bool // do not reset the connections to pods on a dead node

	// These fields are true if a flag has set Proxy.LocalhostNodePorts or MetricsAddr, respectively. kube-proxy's
	// configuration then does not override the value.
	LocalhostNodePortsExplicit, MetricsAddrExplicit bool

	kubeProxy          kubeProxyConfig
	isStateDirReadOnly bool
	hasRestarted       bool // a previous run ended with a restartError
	controlServer      *podcontrol.Server
}

// agent holds the components of one run of the Service layer. Its fields are listed in the order of initialization.
type agent struct {
	Config
	snapshotBuilder *source.Builder
	statusBoard     *status.Board
	sockets         *handover.Set
	connLimits      *connlimit.Limits
	*lifecycle.Process

	apiServers         kube.APIServers
	savedState         savedState
	initialSync        initialSyncState
	serviceRanges      serviceRanges
	nodeWatch          *nodeWatchScope
	nodeList           *kube.NodeList // nil without a controller
	api                statuswriter.API
	eventRecorder      *statuswriter.EventRecorder
	dns                *node.DNS            // nil if the dns component is disabled
	heartbeat          *heartbeat.Heartbeat // nil without a key
	heartbeatSource    apply.Source         // provides snapshots that include heartbeat state
	serviceLayer       *node.Node
	isLeader           atomic.Bool
	ingressPorts       atomic.Pointer[route.Ports] // as last seen by onIngressPortsChange
	targetPortsChanged wake.Signal                 // the HTTP proxy has opened or closed a port
}

// start starts all components. If no state is saved for the node, it briefly waits for the API server.
func (a *agent) start() (err error) {
	if a.ControllerSecretDir != "" && (a.Components.DNS || a.Components.Ingress) {
		return errors.New("agents with the components dns or ingress elect their own leader; leave out --controller-dir")
	}

	// Set up the API client. The address of every API server that it dials is protected, so that no Service rule can
	// redirect or drop the agent's own connections.
	a.apiServers.Log = a.Log
	a.apiServers.ExtraServers = agentsecret.Dir(a.ControllerSecretDir).ReadAPIServers
	a.apiServers.OnConnect = func(addr netip.AddrPort) {
		a.snapshotBuilder.Update(func(b *source.Batch) { b.ReserveAPIAddr(addr) })
		a.unblockAPIServer(addr.Addr().Unmap())
	}

	a.loadSavedState()
	client, err := a.apiServers.NewClient(a.Kubeconfig)
	if err != nil {
		return err
	}

	heartbeatKey, err := a.HeartbeatKey()
	if err != nil {
		return err
	}

	events, stop := statuswriter.StartEventRecorder(client)
	a.OnClose(stop)
	a.api = statuswriter.API{Client: client, Source: a.snapshotBuilder, Board: a.statusBoard, Log: a.Log, Events: events}
	a.eventRecorder = statuswriter.NewEventRecorder(a.api, 0)
	a.Run("events", a.eventRecorder.RunForNode)

	a.snapshotBuilder.Update(func(b *source.Batch) {
		b.Restrictions.IngressPolicy = a.IngressPolicy
		b.Restrictions.TrustsProxies = a.Ingress.TrustsProxies()
		b.Restrictions.ProxyProtocol = len(a.Ingress.ProxyProtocol) > 0
		b.Restrictions.AgentService = model.ServiceName{Namespace: a.AgentNamespace, Name: model.AgentServiceName}
		b.Restrictions.GatewayClass = model.DefaultGatewayClass
		b.LoadBalancing = a.LoadBalancerDefaults
	})

	if a.Components.DNS {
		a.snapshotBuilder.Update(a.reserveDNSPort)
	}

	components := a.Components
	// Heartbeats and all components except the proxy need this node's addresses at startup, and all Nodes. The proxy
	// alone needs neither, because it reads the addresses from each snapshot.
	needsAddrs := components != Components{Proxy: true} || heartbeatKey != nil
	a.nodeWatch = newNodeWatchScope(a.api, !needsAddrs)
	a.nodeList = a.newNodeList()
	if err := a.startServiceRangeWatch(); err != nil {
		return err
	}

	a.applyKubeProxyDefaults()
	if s := a.Proxy.KubeProxySettings; s != nil {
		a.snapshotBuilder.Update(func(b *source.Batch) {
			b.Restrictions.ProxySettings = s
			if s.RefuseExternalIPs != nil {
				b.Restrictions.RefuseExternalIPs = *s.RefuseExternalIPs
			}
		})
	}

	// Watch the cluster, but only after kube-proxy's settings are confirmed, so that no rule uses outdated settings.
	a.Run("source", func(ctx context.Context) error {
		if err := a.confirmKubeProxyConfig(ctx); err != nil {
			return err
		}

		watchOpts := components.watchOptions()
		watchOpts.WatchGateways = components.Ingress && a.EnableGatewayAPI
		watchOpts.NodeList = a.nodeList
		if a.nodeWatch.canWatchLocalOnly(ctx, a.serviceRanges.flagRanges) {
			watchOpts.LocalNode = a.NodeName
			watchOpts.AllNodesNeeded = a.nodeWatch.allNodesNeeded
		}

		api := kube.APIAddrResolver{
			Client:             client,
			Builder:            a.snapshotBuilder,
			ExtraHosts:         a.APIServers,
			Log:                a.Log,
			FirstLookupTimeout: nodeLookupTimeout / 2,
		}
		return api.Run(ctx, watchOpts)
	})

	if !a.ComponentsExplicit {
		a.Run("rights", func(ctx context.Context) error { return a.disableForbiddenComponents(ctx, components) })
	}

	// Take the node over. If another agent serves it, this blocks until the initial sync is complete.
	a.watchInitialSync()
	a.reportWaiting()
	if err := a.takeOverNode(); err != nil {
		return err
	}
	if components.Proxy {
		a.saveKubeProxyConfig()
		a.Run("leftovers", a.watchKubeProxyLeftovers)
		a.OnClose(a.yieldToKubeProxy)
	} else {
		a.Run("earlier rules", a.retireEarlierRules)
	}

	self := model.Node{Name: a.NodeName}
	var fallbackAddrs []netip.Addr
	if needsAddrs {
		if self, err = a.lookupLocalNode(); err != nil {
			return err
		}
		// Without the node's addresses, run only the components that can do without them, and no heartbeats. watchNodeAddrs
		// restarts the agent when the addresses appear.
		if len(self.Addrs) == 0 {
			fallbackAddrs = fallbackNodeAddrs()
			a.Components = Components{
				Proxy:        components.Proxy,
				LoadBalancer: components.LoadBalancer && len(fallbackAddrs) > 0,
			}
			heartbeatKey = nil
		}
	}

	a.Run("node", func(ctx context.Context) error { return a.watchNodeAddrs(ctx, needsAddrs, self.Addrs) })
	if a.Components.DNS {
		if err := a.startDNS(self); err != nil {
			return err
		}
	}

	a.heartbeatSource = a.startHeartbeats(self, heartbeatKey)
	config := a.nodeConfig(self, a.heartbeatSource)
	if a.Components.LoadBalancer && len(self.Addrs) == 0 {
		config.Node.Addrs = fallbackAddrs
	}
	if a.serviceLayer, err = node.New(config); err != nil {
		return err
	}

	a.OnClose(a.serviceLayer.Close)
	a.serviceLayer.Start(a.Run, a.Serve)
	a.reportServing()
	a.Run("memory", func(ctx context.Context) error { return a.keepStateSaved(ctx, self) })
	a.startLeaderElection()
	return nil
}

// ingressDrainTimeout is how long in-flight Ingress requests may continue if the agent stops without a successor.
// The node's ports are closed meanwhile.
const ingressDrainTimeout = 20 * time.Second

// nodeConfig builds the configuration of this node's Service layer.
func (a *agent) nodeConfig(self model.Node, snapshots apply.Source) node.Config {
	cfg := node.Config{
		Node:                self,
		Source:              snapshots,
		Board:               a.statusBoard,
		Sockets:             a.sockets,
		Log:                 a.Log,
		Collectors:          []prometheus.Collector{a.connLimits, a.controlServer.Metrics(a.MetalLBMetrics)},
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
			WarnOffSubnet:       true,
			ForwardsAfterExit:   true,
			OnSessionChange:     a.eventRecorder.RecordBGPSession,
			AcquireBGPResetLock: a.acquireBGPResetLock,
		}
		if a.heartbeat != nil {
			cfg.LoadBalancer.SetSupportsDSR = a.heartbeat.SetSupportsDSR
			cfg.LoadBalancer.CorrectElection = a.heartbeat.Correct
			cfg.LoadBalancer.MayHaveFailedOver = a.heartbeat.MayHaveFailedOver
		}
	} else if a.heartbeat != nil {
		a.heartbeat.SetSupportsDSR(false)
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
			Spool:                  spool.New(a.StateDir, spool.Limits{Files: a.connLimits.Budget.SpareFiles}, cfg.Log),
			ConnectionBudget:       a.connLimits.Budget,
			OnBackendFailure:       a.api.RecordRequestFailure,
		}
	}
	return cfg
}

func (a *agent) recordWarning(service model.ServiceName, reason, text string) {
	a.eventRecorder.WarnAboutService(a.NodeName, service, reason, text)
}

// onIngressPortsChange runs when the HTTP proxy opens or closes a port. It warns if another process holds port 80 or
// 443.
func (a *agent) onIngressPortsChange() {
	a.targetPortsChanged.Notify()
	ports, known := a.serviceLayer.IngressPorts()
	if !known {
		return
	}

	// Warn only when the proxy switches to its fallback ports. The zero Ports value means that it is not listening.
	previous := a.ingressPorts.Swap(&ports)
	unchanged := previous != nil && *previous == ports // only a Gateway's port has changed
	if ports == (route.Ports{}) || ports == route.DefaultPorts || unchanged {
		return
	}

	text := fmt.Sprintf("another program has port 80 or 443 of node %s; Ingresses are served there only at the "+
		"address of Service %s", a.NodeName, statuswriter.ProxyService)
	a.Log.Warn(text)
	a.recordWarning(statuswriter.ProxyService, "PortTaken", text)
}

// awaitFirstApply waits until the agent has tried to program the kernel and its servers have claimed their sockets. It
// calls restoreGC between these two waits. It gives up after a minute, because the API server may be unreachable.
func (a *agent) awaitFirstApply(restoreGC func()) {
	ctx, cancel := context.WithTimeout(a.Context(), time.Minute)
	defer cancel()

	_ = a.statusBoard.Wait(ctx, status.NodeAttempted(a.NodeName))
	restoreGC()

	for ctx.Err() == nil && !a.serviceLayer.HasClaimedSockets() {
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// run runs the agent until ctx is done or another agent takes over the node, in which case replaced is true.
func run(ctx context.Context, cfg Config) (replaced bool, err error) {
	sockets := handover.New()
	a := &agent{
		Config:             cfg,
		snapshotBuilder:    source.NewBuilder(),
		statusBoard:        new(status.Board),
		sockets:            sockets,
		connLimits:         connlimit.New(cfg.Log, node.BaseMemory),
		targetPortsChanged: wake.New(),
	}
	sockets.WrapListeners(a.connLimits.Listener)
	a.Process = lifecycle.New(ctx, sockets, cfg.Log)

	// Collect garbage more often during startup, when memory use peaks. start can block indefinitely while another agent
	// serves the node, so a timer restores the normal setting after a minute at the latest.
	restoreGC := sync.OnceFunc(heap.TightenGCForStartup())
	defer time.AfterFunc(time.Minute, restoreGC).Stop()

	if err := a.start(); err != nil {
		restoreGC()
		a.Stop()
		a.Shutdown()
		sockets.Close()
		return false, err
	}

	cfg.Log.Info("minato-agent runs", "node", cfg.NodeName, "components", a.Components)
	// NotifyReady makes the old agent stop serving, so first wait until this agent has tried to program the kernel.
	// Without an old agent, skip the wait: an agent that cannot sync must still be able to hand over to a newer one.
	if sockets.HasPredecessor() {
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

	err = a.Wait(cfg.handoverSocket(), a.serviceLayer.WaitForSocketsClosed)
	return sockets.HasSuccessor(), err
}
