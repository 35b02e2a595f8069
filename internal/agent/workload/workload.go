// Package workload runs DNS, Ingress or the controller in a pod of an existing cluster, for `minato-agent --workload`.
// Such a pod needs no privileges and no agent, because any service proxy can route clients to it.
//
//	workload.go    starts and stops the pod's components
//	controller.go  the controller, which does cluster-wide work instead of the agents
//	leader.go      cluster-wide work, done by the workload's elected leader
//	drain.go       decides how long a terminating pod keeps serving
package workload

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/agent/allocator"
	"minato/internal/agent/podcontrol"
	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/dns"
	"minato/internal/inspect/report"
	"minato/internal/liveness/deadnodes"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/proxy"
	"minato/internal/route"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/internal/sys/heap"
	"minato/internal/sys/lifecycle"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// Config configures a workload pod. Exactly one of DNS, Ingress and Controller must be set.
type Config struct {
	Kubeconfig    string   // empty: the service account of the pod
	APIServers    []string // host:port pairs; defaults to the Service default/kubernetes
	PodName       string
	PodAddrs      []netip.Addr // defaults to the addresses in the pod's network namespace
	ClusterDomain string
	MetricsAddrs  []netip.Addr // only the first is used; see node.NewPod for the default
	Log           *slog.Logger

	AgentNamespace      string // namespace of the Lease in which agents list failed nodes
	KeepDeadConnections bool   // do not reset the connections to pods on a dead node

	DNS        *DNSConfig
	Ingress    *IngressConfig
	Controller *ControllerConfig
}

// DNSConfig configures a DNS pod.
type DNSConfig struct {
	AllowedClients     []netip.Prefix // clients allowed besides nodes and pods; empty allows all
	NamesFile          string         // file that keeps the DNS records across restarts; empty for none
	LabelForDNSService bool           // label the pod so that the cluster's DNS Service selects it

	WatchPods bool // needed for the Corefile option "pods verified"
}

// IngressConfig configures an Ingress pod.
type IngressConfig struct {
	Class             string
	EnableGatewayAPI  bool   // also serve the GatewayClass named Class
	LoadBalancerClass string // default loadBalancerClass of the Services created for Gateways
	statuswriter.IngressPods
	model.IngressPolicy
	route.Settings
}

// workload holds the components of a running pod.
type workload struct {
	Config
	*lifecycle.Process
	snapshotBuilder *source.Builder
	api             statuswriter.API
	dns             *node.DNS           // only in a DNS pod
	allocator       allocator.Allocator // only in the controller
	pod             *node.Pod

	isLeader           atomic.Bool
	targetPortsChanged wake.Signal   // the proxy has opened or closed a port
	clientCount        func() uint64 // counts new connections or queries, for draining
}

// Run serves until ctx ends, and then drains.
func Run(ctx context.Context, cfg Config) error {
	kube.SetClientLogger(cfg.Log)
	sockets := handover.New()
	// The components do not stop with ctx, because they must keep serving during the drain.
	w := &workload{
		Config:             cfg,
		snapshotBuilder:    source.NewBuilder(),
		targetPortsChanged: wake.New(),
		Process:            lifecycle.New(context.WithoutCancel(ctx), sockets, cfg.Log),
	}
	defer w.Shutdown()
	defer w.Stop()

	if err := w.start(ctx, sockets); err != nil {
		return err
	}

	select {
	case <-ctx.Done():
		w.drain()
		w.pod.AwaitLongRequests(w.Context())
	case <-w.Context().Done():
	}
	return w.Err()
}

// start starts all components. Only the leader election stops with ctx, so that another pod can lead while this one
// drains.
func (w *workload) start(ctx context.Context, sockets *handover.Set) error {
	addrs, err := w.listenAddrs()
	if err != nil {
		return err
	}

	servers := &kube.APIServers{Log: w.Log}
	servers.SetKnownServers(w.APIServers)
	if w.Controller != nil {
		servers.ExtraServers = w.Controller.SecretDir.ReadAPIServers
	}

	client, err := servers.NewClient(w.Kubeconfig)
	if err != nil {
		return err
	}

	events, stop := statuswriter.StartEventRecorder(client)
	w.OnClose(stop)
	w.api = statuswriter.API{
		Client: client,
		Source: w.snapshotBuilder,
		Board:  new(status.Board),
		Log:    w.Log,
		Events: events,
	}

	limits := connlimit.New(w.Log, node.BaseMemory)
	sockets.WrapListeners(limits.Listener)
	control := podcontrol.Start(w.Log)
	w.OnClose(control.Stop)

	nodeCfg := node.Config{
		Node:                model.Node{Addrs: addrs},
		Source:              w.watchDeadNodes(),
		Board:               w.api.Board,
		Sockets:             sockets,
		Log:                 w.Log,
		MetricsAddrs:        w.MetricsAddrs,
		KeepDeadConnections: w.KeepDeadConnections,
		Collectors: []prometheus.Collector{limits,
			control.Metrics(w.Controller != nil && w.Controller.MetalLBMetrics)},
	}

	// Add the parts that depend on the kind of workload, and choose the objects that it needs to watch.
	var watchOpts kube.WatchOptions
	process := podcontrol.Process{Board: w.api.Board, APIErrors: &servers.Errors, IsLeader: &w.isLeader}
	switch {
	case w.Controller != nil:
		process.Components, watchOpts = w.addController(&nodeCfg)
	case w.DNS != nil:
		process.Components = []string{report.ComponentDNS}
		watchOpts = kube.WatchOptions{WatchDNS: true, SkipNodes: len(w.DNS.AllowedClients) == 0}
		err = w.addDNS(&nodeCfg)
	default:
		process.Components = []string{report.ComponentIngress}
		process.IngressClass = w.Ingress.Class
		process.ProxyService = w.Ingress.Service
		watchOpts = kube.WatchOptions{
			WatchIngresses: true,
			WatchGateways:  w.Ingress.EnableGatewayAPI,
			SkipNodes:      !w.Ingress.UseHostPorts,
		}
		w.addIngress(&nodeCfg, limits)
		w.Run("free memory", heap.ReleaseWhenIdle) // syncing thousands of routes leaves a lot of garbage
	}
	if err != nil {
		return err
	}

	w.pod, err = node.NewPod(nodeCfg)
	if err != nil {
		return err
	}

	w.Run("source", func(ctx context.Context) error {
		if watchOpts.WatchLoadBalancing { // also resolve the API servers' addresses, so that no Service is allocated one
			api := kube.APIAddrResolver{
				Client:             client,
				Builder:            w.snapshotBuilder,
				ExtraHosts:         w.APIServers,
				Log:                w.Log,
				FirstLookupTimeout: kube.LongLookupTimeout,
			}
			return api.Run(ctx, watchOpts)
		}
		return kube.Run(ctx, client, w.snapshotBuilder, watchOpts)
	})

	w.pod.Start(w.Run, w.Serve)
	w.Run("revisions", func(ctx context.Context) error { return w.api.Board.Follow(ctx, w.snapshotBuilder) })
	process.Node = w.pod.Node()
	process.CheckReady = w.pod.Ready
	control.SetProcess(process)
	w.startLeaderElection(ctx)
	w.Log.Info("minato-agent runs", "pod", w.PodName, "addresses", addrs, "lease", w.leaseName())
	return nil
}

// watchDeadNodes returns a snapshot source that omits the endpoints on nodes that the agents report as failed.
func (w *workload) watchDeadNodes() apply.Source {
	view := source.NewNodeView(w.snapshotBuilder)
	w.Run("peers", view.Run)
	w.Run("silent nodes", func(ctx context.Context) error {
		cfg := deadnodes.Config{Client: w.api.Client, Namespace: w.AgentNamespace, Log: w.Log}
		deadnodes.Watch(ctx, cfg, view.SetLiveness)
		return nil
	})
	return view
}

// listenAddrs returns the addresses of the pod, and 127.0.0.1 for `kubectl port-forward`.
func (w *workload) listenAddrs() ([]netip.Addr, error) {
	if w.Controller != nil { // the controller serves no clients
		return nil, nil
	}

	ifaceAddrs, err := netns.HostAddrs()
	if err != nil {
		return nil, fmt.Errorf("read the addresses of the pod: %w", err)
	}
	if len(w.PodAddrs) == 0 {
		w.PodAddrs = slices.DeleteFunc(slices.Clone(ifaceAddrs), func(a netip.Addr) bool { return !a.IsGlobalUnicast() })
	}
	if len(w.PodAddrs) == 0 {
		return nil, errors.New("the pod has no address; set the variable POD_IPS from status.podIPs")
	}

	for _, a := range w.PodAddrs {
		if !slices.Contains(ifaceAddrs, a) {
			return nil, fmt.Errorf("the variable POD_IPS has %s, but no link of the pod has this address", a)
		}
		awaitBindableAddr(a)
	}

	loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if slices.Contains(ifaceAddrs, loopback) && !slices.Contains(w.PodAddrs, loopback) {
		return append(slices.Clip(w.PodAddrs), loopback), nil
	}
	return w.PodAddrs, nil
}

// awaitBindableAddr waits up to 5 s until a socket can bind to a. A new IPv6 address is unusable during duplicate
// address detection.
func awaitBindableAddr(a netip.Addr) {
	deadline := time.Now().Add(5 * time.Second)
	for time.Now().Before(deadline) {
		conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 0)))
		if err == nil {
			conn.Close()
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// addDNS creates the pod's DNS server and adds it to c.
func (w *workload) addDNS(c *node.Config) (err error) {
	cfg := node.DNSConfig{
		Node:           c.Node,
		Sockets:        c.Sockets,
		Log:            w.Log,
		InPod:          true,
		Port:           53,
		Zone:           dns.Zone{Domain: w.ClusterDomain, DNSService: model.DNSService},
		AllowedClients: w.DNS.AllowedClients,
		StateFile:      w.DNS.NamesFile,
	}
	if w.DNS.WatchPods {
		pods := new(kube.PodIPWatcher)
		cfg.PodExists = pods.HasPodIP
		cfg.PodsSynced = pods.Synced
		w.Run("pod addresses", func(ctx context.Context) error {
			pods.Run(ctx, w.api.Client)
			return nil
		})
	}

	w.dns, err = node.NewDNS(cfg)
	c.DNS = w.dns
	w.clientCount = w.dns.RequestCount
	if w.DNS.LabelForDNSService {
		c.CheckReady = w.startDNSPodLabeling()
	}
	return err
}

// startDNSPodLabeling labels the pod in the background so that the cluster's DNS Service selects it, unless another DNS
// server is in use. It retries on errors. The returned readiness check fails until this step has succeeded.
func (w *workload) startDNSPodLabeling() (checkReady func() error) {
	var last atomic.Pointer[error]
	last.Store(new(errors.New("it is not known yet whether another program serves the cluster's DNS")))

	w.Run("label", func(ctx context.Context) error {
		for ctx.Err() == nil {
			err := w.api.EnsureDNSPodLabel(ctx, w.PodName)
			last.Store(&err)
			if err == nil { // block, because returning would stop the process
				<-ctx.Done()
			}
			_ = wake.Sleep(ctx, 2*time.Second)
		}
		return nil
	})
	return func() error { return *last.Load() }
}

// addIngress adds the Ingress proxy to c, and counts its connections for draining.
func (w *workload) addIngress(c *node.Config, limits *connlimit.Limits) {
	ingress := w.Ingress
	w.snapshotBuilder.Update(func(b *source.Batch) {
		b.Restrictions.IngressPolicy = ingress.IngressPolicy
		b.Restrictions.IngressClass = ingress.Class
		b.Restrictions.TrustsProxies = ingress.TrustsProxies()
		b.Restrictions.GatewayClass = ingress.Class
		b.Restrictions.ProxyProtocol = len(ingress.ProxyProtocol) > 0
	})

	c.Ingress = &node.IngressConfig{
		Settings:          ingress.Settings,
		ClusterDomain:     w.ClusterDomain,
		ProxyServicePorts: statuswriter.ProxyServiceTargetPorts,
		GracePeriod:       closeGracePeriod,
		Pod:               &proxy.PodConfig{ProxyService: ingress.Service},
		OnListenChange:    w.targetPortsChanged.Notify,
		ConnectionBudget:  limits.Budget,
		OnBackendFailure:  w.api.RecordRequestFailure,
	}
	if ingress.UseHostPorts {
		c.Ingress.Pod.SourceRangesService = ingress.Service
	}

	accepted := new(atomic.Uint64)
	w.clientCount = accepted.Load
	c.Sockets.WrapListeners(func(name string, l net.Listener) net.Listener {
		if strings.HasPrefix(name, "ingress/") { // health probes do not count as clients
			l = countingListener{Listener: l, accepted: accepted}
		}
		return limits.Listener(name, l)
	})
}
