package run

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply/status"
	"minato/internal/cluster/controllers"
	"minato/internal/cluster/images/imagegc"
	"minato/internal/cluster/images/unpack"
	"minato/internal/cluster/kubelet"
	"minato/internal/cluster/localpv"
	"minato/internal/cluster/nodes"
	"minato/internal/cluster/scheduler"
	"minato/internal/gather/podlookup"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/node"
	"minato/internal/route"
	"minato/internal/run/backup"
	"minato/internal/run/control"
	"minato/internal/run/fleet"
	"minato/internal/run/machine"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/gateway"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// startCluster starts every component that watches the API server.
func (u *runner) startCluster() error {
	api := u.api.Load()
	agentConfig, err := api.AgentConfig()
	if err != nil {
		return err
	}

	client, err := kube.NewClient(agentConfig)
	if err != nil {
		return err
	}

	u.builder.Update(u.applyRestrictions)
	u.Run("revisions", func(ctx context.Context) error { return u.board.Follow(ctx, u.builder) })
	u.Run("source", func(ctx context.Context) error { return kube.Run(ctx, client, u.builder, kube.WatchAll) })

	events, stop := statuswriter.StartEventRecorder(client)
	u.OnClose(stop)
	writers := statuswriter.API{
		Client:         client,
		Source:         u.builder,
		Board:          u.board,
		Log:            u.opt.Log,
		Events:         events,
		FormerNetworks: u.cfg.Nodes[0].PreviousAddrs,
	}
	if err := u.createEnforcer(writers); err != nil {
		return err
	}

	if err := u.startServices(writers); err != nil {
		return err
	}

	u.policies.start(u.Process)
	if err := u.startKubelets(); err != nil {
		return err
	}

	u.Run("controllers", func(ctx context.Context) error {
		return controllers.Run(ctx, controllers.Config{
			RESTConfig:     api.PrivilegedConfig(),
			Informers:      api.Informers(),
			RootCA:         api.CACertPEM(),
			SigningCAFile:  api.CAFile(),
			TokenGenerator: api.SecretTokenGenerator(),
			VolumeDir:      localpv.Dir(u.inst.VolumesDir()),
			IsNodeAlive:    u.isNodeAlive,
		})
	})

	schedulerConfig, err := api.SchedulerConfig()
	if err != nil {
		return err
	}

	u.Run("scheduler", func(ctx context.Context) error {
		return scheduler.Run(ctx, scheduler.Config{RESTConfig: schedulerConfig, Informers: api.Informers()})
	})

	return u.startControlSocket(func(ctx context.Context) *podlookup.Lookup {
		return &podlookup.Lookup{Ctx: ctx, Client: client}
	})
}

// isNodeAlive reports whether a virtual node can reach the API server. Such a node could renew its Lease, even if it is
// too slow to do so in time.
func (u *runner) isNodeAlive(name string) bool {
	n, err := u.fleet.LookupNode(name)
	return err == nil && !n.IsPartitioned() && u.network.CanReachAPI(u.Context(), name)
}

// applyRestrictions adds the instance settings that are not stored in the API to a batch.
func (u *runner) applyRestrictions(b *source.Batch) {
	machines := u.cfg.HostAddrs()
	for _, n := range u.cfg.Nodes {
		machines = append(machines, n.Addrs...)
	}

	b.Restrictions = source.AdminRestrictions{
		NodePortRanges:    u.cfg.NodePortAddresses,
		RefuseExternalIPs: u.cfg.RefuseExternalIPs,
		MachineAddrs:      machines,
		IngressPolicy:     u.cfg.IngressPolicy,
		TrustsProxies:     u.cfg.Ingress.TrustsProxies(),
		AgentNodes:        u.cfg.NodeNames(),
		ProxyProtocol:     len(u.cfg.Ingress.ProxyProtocol) > 0,
	}

	b.ReserveAPIAddr(u.apiAddr())
	b.LoadBalancing = loadBalancerDefaults(u.cfg)
	if u.neighbours != nil {
		b.LoadBalancing.ReservedAddrs = u.neighbours.AddrsInUse()
	}
}

// startServices starts the Service layer of every node, and the cluster-wide status writers.
func (u *runner) startServices(api statuswriter.API) error {
	events := statuswriter.NewEventRecorder(api, 0)
	proxiesChanged, targetPortsChanged := wake.New(), wake.New()
	proxyChanged := func() {
		proxiesChanged.Notify()
		targetPortsChanged.Notify()
	}

	for _, n := range u.fleet.Nodes {
		var err error
		if n.Services, err = node.New(u.nodeConfig(n, api, events, proxyChanged)); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
		u.OnClose(n.Services.Close)
	}

	if err := u.startServiceRanges(); err != nil {
		return err
	}

	u.fleet.Start(u.Run)
	for _, n := range u.fleet.Nodes {
		n.Services.Start(u.withNodeName(n, u.Run), u.withNodeName(n, u.Serve))
	}

	u.Run("events about Services", events.Run)

	addresses := statuswriter.AddressConfig{API: api}
	if u.cfg.HostIsNode {
		u.network.WatchIngress(u.hostIngressExposure)
		addresses.ProbeAddrs = u.neighbours.Probe
		u.Run("other machines on the LAN", u.neighbours.Run)
		u.Run("address of this machine", func(ctx context.Context) error {
			return machine.WatchAddresses(ctx, u.cfg, u.board, u.opt.Log)
		})
	}

	u.Run("load balancer addresses", statuswriter.NewAddressWriter(addresses).Run)
	u.startAnnouncementWriters(api)
	u.Run("events about the DNS configuration",
		statuswriter.DNSConfigWriter{API: api, Check: u.fleet.Nodes[0].DNS.ValidateCorefile}.Run)

	var err error
	api.Client, err = kube.NewClient(u.api.Load().PrivilegedConfig()) // the agent role may not create objects
	if err != nil {
		return err
	}

	podInformer := u.api.Load().Informers().Core().V1().Pods().Informer()
	hostPorts, err := statuswriter.WatchHostPorts(podInformer, proxiesChanged.Notify)
	if err != nil {
		return err
	}

	ingresses := statuswriter.NewIngressWriter(statuswriter.IngressConfig{
		API:       api,
		Changed:   proxiesChanged,
		HostPorts: hostPorts,
		ProxyPorts: func(name string) (ports route.Ports, known bool) {
			n, err := u.fleet.LookupNode(name)
			if err != nil {
				return route.Ports{}, true
			}
			return n.Services.IngressPorts()
		},
		ListensOnTargetPort: u.servesTargetPort,
		ProxyPlan:           u.fleet.Nodes[0].Services.RoutePlan,
	})

	u.Run("ingress status", ingresses.Run)
	u.Run("gateway status",
		gateway.New(gateway.Config{API: api, ListensOnTargetPort: u.servesTargetPort, Changed: targetPortsChanged}).Run)
	return nil
}

// hostIngressExposure describes how other machines reach Ingresses when the host itself is the node (--host).
func (u *runner) hostIngressExposure() nodes.IngressExposure {
	ports, _ := u.fleet.Nodes[0].Services.IngressPorts()
	if ports != route.DefaultPorts { // no client connects to other ports directly
		return nodes.IngressExposure{}
	}
	ingressService := u.builder.Current().Service(model.IngressService)
	return nodes.IngressExposure{
		Ports:           [2]uint16{ports.HTTP, ports.HTTPS},
		HasLoadBalancer: ingressService != nil && len(ingressService.LoadBalancerAddrs) > 0,
	}
}

// servesTargetPort reports whether the named node's proxy listens on a Gateway target port.
func (u *runner) servesTargetPort(name string, port uint16) (listening, known bool) {
	n, err := u.fleet.LookupNode(name)
	if err != nil {
		return false, true
	}
	return n.Services.ServesTargetPort(port)
}

// nodeConfig builds the configuration of a node's Service layer.
func (u *runner) nodeConfig(n *fleet.Node, api statuswriter.API, events *statuswriter.EventRecorder,
	proxyChanged func()) node.Config {
	cfg := node.Config{
		Node:                n.Node,
		Source:              n.View,
		Board:               u.board,
		Sockets:             u.sockets,
		Log:                 u.opt.Log.With("node", n.Name),
		KeepDeadConnections: u.cfg.KeepDeadConnections,
		RecordWarning:       func(s model.ServiceName, reason, text string) { events.Warn(n.Name, s, reason, text) },
		ExcludedServices:    map[model.ServiceName]bool{model.DNSService: true},
		Collectors:          []prometheus.Collector{u.limits, u.policies.Collector(n.Name)},
		Dataplane: &node.DataplaneConfig{
			ServiceCIDRs:       u.network.ServiceRanges(),
			IPv4Only:           !u.cfg.HasIPv6(),
			LocalhostNodePorts: true,
		},
		DNS: n.DNS,
		LoadBalancer: &node.LoadBalancerConfig{
			SingleNode:      u.cfg.HostIsNode,
			OnSessionChange: events.RecordBGPSession,
			AwaitTurn:       u.fleet.AcquireBGPReset,
			IsNodeMAC:       NetworkConfig(u.inst, u.cfg, u.opt.Log).IsNodeMAC,
		},
		Ingress: &node.IngressConfig{
			Settings:               u.cfg.Ingress,
			SharedNetns:            u.cfg.HostIsNode,
			OnListenChange:         proxyChanged,
			Spool:                  u.spool,
			DefaultCertificateFile: filepath.Join(u.inst.StateDir, "ingress-default.pem"),
			ClusterDomain:          u.cfg.ClusterDomain,
			Nameservers:            u.cfg.UpstreamDNS,
			Budget:                 u.limits.Budget,
			OnFailure:              api.RecordRequestFailure,
		},
	}
	if u.cfg.NetworkPolicy != netpol.Off {
		cfg.Ingress.Dial = u.policies.Dialer(netns.FromPath(n.Netns))
	}

	if n.Heartbeat != nil {
		cfg.Collectors = append(cfg.Collectors, n.Heartbeat)
		cfg.LoadBalancer.SetSupportsDSR = n.Heartbeat.SetSupportsDSR
	}
	if u.cfg.HostIsNode { // metrics are unauthenticated, and the host's network is shared with other machines
		cfg.MetricsAddrs = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	}
	return cfg
}

// leaseInterval is how often each kubelet renews its node Lease. The controllers wait 8 s for a renewal.
const leaseInterval = 2 * time.Second

func (u *runner) startKubelets() error {
	evictor, err := u.startEvictor()
	if err != nil {
		return err
	}
	for _, n := range u.fleet.Nodes {
		if err := u.startKubelet(n, evictor); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
	}
	u.Run("eviction", evictor.Run)
	return nil
}

// startKubelet issues a node's credentials and starts its kubelet.
func (u *runner) startKubelet(n *fleet.Node, evictor *kubelet.Evictor) error {
	api := u.api.Load()
	ns := netns.FromPath(n.Netns)
	cfg, err := api.NodeConfig(n.Name)
	if err != nil {
		return err
	}

	cfg.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) { return n.DialAPI(ctx) }
	client, err := kube.NewClient(cfg)
	if err != nil {
		return err
	}
	if _, err := api.IssueKubeletCert(n.Name, n.Addrs...); err != nil {
		return err
	}

	servingCert := func() *tls.Certificate { return api.CurrentKubeletCert(n.Name) }
	runtime, images, err := u.containerd.ConnectCRI(u.Context())
	if err != nil {
		return err
	}

	var podCIDRs []string
	for _, p := range n.PodCIDRs {
		podCIDRs = append(podCIDRs, p.String())
	}

	core := api.Informers().Core().V1()
	dir := u.inst.NodeDir(n.Name)
	n.Kubelet, err = kubelet.New(kubelet.Config{
		NodeName:  n.Name,
		Addresses: n.Addrs,
		Netns:     ns,
		PodCIDRs:  podCIDRs,
		Listen: func(ctx context.Context, address string) (net.Listener, error) {
			return u.sockets.Listener("tcp/"+n.Name+"/"+address,
				func() (net.Listener, error) { return ns.Listen(ctx, "tcp", address) })
		},
		Client:              client,
		Services:            core.Services().Lister(),
		ServicesSynced:      core.Services().Informer().HasSynced,
		ConfigMaps:          core.ConfigMaps().Informer(),
		Secrets:             core.Secrets().Informer(),
		Runtime:             runtime,
		Images:              images,
		WatchExits:          u.containerd.WatchExits,
		Registries:          u.containerd.Registries,
		WaitPodWithdrawn:    u.fleet.AwaitPodWithdrawn,
		WaitDataplaneSynced: u.fleet.AwaitApplied,
		ClusterDNS:          u.cfg.DNSAddrs()[:1],
		ClusterDomain:       u.cfg.ClusterDomain,
		ServingCert:         servingCert,
		ClientCA:            api.ClientCA(),
		VolumeDir:           localpv.Dir(u.inst.VolumesDir()),
		StateDir:            dir,
		PodLogsDir:          filepath.Join(dir, "logs"),
		SeccompDir:          filepath.Join(u.inst.StateDir, "seccomp"),
		CgroupRoot:          u.inst.CgroupRoot(),
		Evictor:             evictor,
		OnStartCheck:        func(err error) { u.reportPodStartError(n.Name, err) },
		RuntimeDirs:         u.containerd.PodDirs(),
		RuntimeBinaries:     u.containerd.PodBinaries(),
		LeaseInterval:       leaseInterval,
		Log:                 u.opt.Log,
	})
	if err != nil {
		return err
	}

	api.Informers().Start(u.Context().Done()) // starts the informers requested above
	u.Run("kubelet of "+n.Name, n.Kubelet.Run)
	return nil
}

// reportPodStartError records on the status board why no pod can start on a node. A nil cause clears the finding.
func (u *runner) reportPodStartError(node string, cause error) {
	var findings []status.Observation
	if cause != nil {
		findings = append(findings, status.Observation{
			Part:   "pods",
			Broken: true,
			Text:   "no pod can start on " + node + ": " + strings.Join(strings.Fields(cause.Error()), " "),
		})
	}
	u.board.SetFindings("pods of "+node, findings...)
}

// startControlSocket starts the image loader and serves the control socket, which the CLI and the dashboard query.
func (u *runner) startControlSocket(newPodLookup func(context.Context) *podlookup.Lookup) error {
	runtime, imageService, err := u.containerd.ConnectCRI(u.Context())
	if err != nil {
		return err
	}

	loader := &unpack.Loader{
		Store:               u.images,
		Runtime:             imageService,
		Log:                 u.opt.Log,
		RemoveCorruptImages: u.containerd.RemoveCorruptImages,
		OnLoad: func(refs []string) {
			for _, n := range u.fleet.Nodes {
				n.Kubelet.NotifyImagesLoaded(refs)
			}
		},
	}

	u.Run("loaded images", loader.Run)
	if err := u.startRegistry(loader); err != nil {
		return err
	}

	backend := control.NewBackend(control.Config{
		Instance:         u.inst,
		Settings:         u.cfg,
		Source:           u.builder,
		Board:            u.board,
		Fleet:            u.fleet,
		Network:          u.network,
		ExcludedServices: map[model.ServiceName]bool{model.DNSService: true},
		Pods:             newPodLookup,
		Policies:         u.policies.Enforcer,
		Log:              u.opt.Log,
	})

	backend.PausePodSync = u.pauseKubelets
	backend.Images = loader.ListImages
	backend.LoadImages = loader.Load
	backend.RemoveImage = imagegc.Remover{
		Store:   u.images,
		Runtime: runtime,
		Images:  imageService,
		Untag:   u.containerd.Untag,
	}.Remove

	backend.Backup = func(ctx context.Context, w io.Writer) error {
		return backup.WriteObjects(w, u.inst, u.cfg, u.api.Load().DumpObjects(ctx))
	}

	u.gate.SetHandler(backend.ReadOnlyMux())

	socket, err := u.sockets.Listener("control", func() (net.Listener, error) {
		return controlsocket.Listen(u.inst.ControlSocket(), u.opt.Owner.UID)
	})
	if err != nil {
		return err
	}

	u.Run("control socket", func(ctx context.Context) error { return controlsocket.Serve(ctx, socket, backend) })
	return nil
}
