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
	"minato/internal/dns/lanzone"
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
func (r *runner) startCluster() error {
	api := r.api.Load()
	agentConfig, err := api.AgentConfig()
	if err != nil {
		return err
	}

	client, err := kube.NewClient(agentConfig)
	if err != nil {
		return err
	}

	r.snapshotBuilder.Update(r.applyInstanceSettings)
	r.Run("revisions", func(ctx context.Context) error { return r.statusBoard.Follow(ctx, r.snapshotBuilder) })
	r.Run("source", func(ctx context.Context) error { return kube.Run(ctx, client, r.snapshotBuilder, kube.WatchAll) })

	events, stop := statuswriter.StartEventRecorder(client)
	r.OnClose(stop)
	writers := statuswriter.API{
		Client:         client,
		Source:         r.snapshotBuilder,
		Board:          r.statusBoard,
		Log:            r.opt.Log,
		Events:         events,
		FormerNetworks: r.cfg.Nodes[0].PreviousAddrs,
	}
	if err := r.createEnforcer(writers); err != nil {
		return err
	}

	if err := r.startServices(writers); err != nil {
		return err
	}

	r.policyEnforcer.start(r.Process)
	if err := r.startKubelets(); err != nil {
		return err
	}

	r.Run("controllers", func(ctx context.Context) error {
		return controllers.Run(ctx, controllers.Config{
			RESTConfig:     api.PrivilegedConfig(),
			Informers:      api.Informers(),
			RootCA:         api.CACertPEM(),
			SigningCAFile:  api.CAFile(),
			TokenGenerator: api.SecretTokenGenerator(),
			VolumeDir:      localpv.Dir(r.inst.VolumesDir()),
			IsNodeAlive:    r.isNodeAlive,
		})
	})

	schedulerConfig, err := api.SchedulerConfig()
	if err != nil {
		return err
	}

	r.Run("scheduler", func(ctx context.Context) error {
		return scheduler.Run(ctx, scheduler.Config{RESTConfig: schedulerConfig, Informers: api.Informers()})
	})

	// The control socket comes last, because its handlers use the kubelets and the Service layer.
	return r.startControlSocket(func(ctx context.Context) *podlookup.Lookup {
		return &podlookup.Lookup{Ctx: ctx, Client: client}
	})
}

// isNodeAlive reports whether a virtual node can reach the API server. If so, a late Lease renewal means that the node
// is only slow, and has not failed.
func (r *runner) isNodeAlive(name string) bool {
	n, err := r.fleet.LookupNode(name)
	return err == nil && !n.IsPartitioned() && r.network.CanReachAPI(r.Context(), name)
}

// applyInstanceSettings adds the instance's settings, such as --lb-range, to the input from which snapshots are built.
func (r *runner) applyInstanceSettings(b *source.Batch) {
	machines := r.cfg.HostAddrs()
	for _, n := range r.cfg.Nodes {
		machines = append(machines, n.Addrs...)
	}

	b.Restrictions = source.AdminRestrictions{
		NodePortRanges:    r.cfg.NodePortAddresses,
		RefuseExternalIPs: r.cfg.RefuseExternalIPs,
		MachineAddrs:      machines,
		IngressPolicy:     r.cfg.IngressPolicy,
		TrustsProxies:     r.cfg.Ingress.TrustsProxies(),
		AgentNodes:        r.cfg.NodeNames(),
		ProxyProtocol:     len(r.cfg.Ingress.ProxyProtocol) > 0,
	}

	b.ReserveAPIAddr(r.apiAddr())
	b.LoadBalancing = loadBalancerDefaults(r.cfg)
	if r.neighbourProber != nil {
		b.LoadBalancing.ReservedAddrs = r.neighbourProber.AddrsInUse()
	}
}

// startServices starts the Service layer of every node, and the cluster-wide status writers.
func (r *runner) startServices(api statuswriter.API) error {
	events := statuswriter.NewEventRecorder(api, 0)
	// When a proxy opens or closes a port, wake both the Ingress and the Gateway status writers.
	proxiesChanged, targetPortsChanged := wake.New(), wake.New()
	proxyChanged := func() {
		proxiesChanged.Notify()
		targetPortsChanged.Notify()
	}

	for _, n := range r.fleet.Nodes {
		var err error
		if n.Services, err = node.New(r.nodeConfig(n, api, events, proxyChanged)); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
		r.OnClose(n.Services.Close)
	}

	if err := r.startServiceRangeSync(); err != nil {
		return err
	}

	r.fleet.Start(r.Run)
	for _, n := range r.fleet.Nodes {
		n.Services.Start(r.withNodeName(n, r.Run), r.withNodeName(n, r.Serve))
		r.Run("heartbeats of "+n.Name, func(ctx context.Context) error { return n.ReportDoubt(ctx, api.RecordNodeWarning) })
	}

	r.Run("events about Services", events.Run)

	addresses := statuswriter.AddressConfig{API: api}
	// With --host, the node shares its network with other machines, and its address may change.
	if r.cfg.HostIsNode {
		r.network.WatchIngress(r.hostIngressExposure)
		addresses.ProbeAddrs = r.neighbourProber.Probe
		r.Run("other machines on the LAN", r.neighbourProber.Run)
		r.Run("address of this machine", func(ctx context.Context) error {
			return machine.WatchAddresses(ctx, r.cfg, r.statusBoard, r.opt.Log)
		})
	}

	r.Run("load balancer addresses", statuswriter.NewAddressWriter(addresses).Run)
	r.startAnnouncementWriters(api)
	r.Run("events about the DNS configuration",
		statuswriter.DNSConfigWriter{API: api, Check: r.fleet.Nodes[0].DNS.ValidateCorefile}.Run)

	var err error
	// The Ingress and Gateway status writers create objects, which the agent's RBAC role forbids. Use a privileged client.
	api.Client, err = kube.NewClient(r.api.Load().PrivilegedConfig())
	if err != nil {
		return err
	}

	podInformer := r.api.Load().Informers().Core().V1().Pods().Informer()
	hostPorts, err := statuswriter.WatchHostPorts(podInformer, proxiesChanged.Notify)
	if err != nil {
		return err
	}

	ingresses := statuswriter.NewIngressWriter(statuswriter.IngressConfig{
		API:       api,
		Changed:   proxiesChanged,
		HostPorts: hostPorts,
		ProxyPorts: func(name string) (ports route.Ports, known bool) {
			n, err := r.fleet.LookupNode(name)
			if err != nil { // this Node is not one of the instance's, so it runs no proxy
				return route.Ports{}, true
			}
			return n.Services.IngressPorts()
		},
		ListensOnTargetPort: r.servesTargetPort,
		ProxyPlan:           r.fleet.Nodes[0].Services.RoutePlan,
	})

	r.Run("ingress status", ingresses.Run)
	r.Run("gateway status",
		gateway.New(gateway.Config{API: api, ListensOnTargetPort: r.servesTargetPort, Changed: targetPortsChanged}).Run)
	return nil
}

// hostIngressExposure describes how other machines reach Ingresses when the host itself is the node (--host).
func (r *runner) hostIngressExposure() nodes.IngressExposure {
	ports, _ := r.fleet.Nodes[0].Services.IngressPorts()
	// A proxy on fallback ports is not reachable directly, because clients use ports 80 and 443.
	if ports != route.DefaultPorts {
		return nodes.IngressExposure{}
	}
	ingressService := r.snapshotBuilder.Current().Service(model.IngressService)
	return nodes.IngressExposure{
		Ports:           [2]uint16{ports.HTTP, ports.HTTPS},
		HasLoadBalancer: ingressService != nil && len(ingressService.LoadBalancerAddrs) > 0,
	}
}

// servesTargetPort reports whether the named node's proxy listens on a Gateway target port. For a node that is not part
// of the instance, it returns false, true.
func (r *runner) servesTargetPort(name string, port uint16) (listening, known bool) {
	n, err := r.fleet.LookupNode(name)
	if err != nil {
		return false, true
	}
	return n.Services.ServesTargetPort(port)
}

// nodeConfig builds the configuration of a node's Service layer.
func (r *runner) nodeConfig(n *fleet.Node, api statuswriter.API, events *statuswriter.EventRecorder,
	proxyChanged func()) node.Config {
	cfg := node.Config{
		Node:                n.Node,
		Source:              n.View,
		Board:               r.statusBoard,
		Sockets:             r.sockets,
		Log:                 r.opt.Log.With("node", n.Name),
		KeepDeadConnections: r.cfg.KeepDeadConnections,
		RecordWarning: func(s model.ServiceName, reason, text string) {
			events.WarnAboutService(n.Name, s, reason, text)
		},
		ExcludedServices: map[model.ServiceName]bool{model.DNSService: true},
		Collectors:       []prometheus.Collector{r.connLimits, r.policyEnforcer.Collector(n.Name)},
		Dataplane: &node.DataplaneConfig{
			ServiceCIDRs:       r.network.ServiceRanges(),
			IPv4Only:           !r.cfg.HasIPv6(),
			LocalhostNodePorts: true,
		},
		DNS: n.DNS,
		LoadBalancer: &node.LoadBalancerConfig{
			SingleNode:          r.cfg.HostIsNode,
			OnSessionChange:     events.RecordBGPSession,
			AcquireBGPResetLock: r.fleet.AcquireBGPResetLock,
			IsNodeMAC:           NetworkConfig(r.inst, r.cfg, r.opt.Log).IsNodeMAC,
		},
		Ingress: &node.IngressConfig{
			Settings:               r.cfg.Ingress,
			SharedNetns:            r.cfg.HostIsNode,
			OnListenChange:         proxyChanged,
			Spool:                  r.requestSpool,
			DefaultCertificateFile: filepath.Join(r.inst.StateDir, "ingress-default.pem"),
			ClusterDomain:          r.cfg.ClusterDomain,
			Nameservers:            r.cfg.UpstreamDNS,
			ConnectionBudget:       r.connLimits.Budget,
			OnBackendFailure:       api.RecordRequestFailure,
		},
	}
	if r.cfg.NetworkPolicyMode != netpol.Off {
		cfg.Ingress.Dial = r.policyEnforcer.Dialer(netns.FromPath(n.Netns))
	}

	if n.Heartbeat != nil {
		cfg.Collectors = append(cfg.Collectors, n.Heartbeat)
		cfg.LoadBalancer.CorrectElection = n.Heartbeat.Correct
		cfg.LoadBalancer.SetSupportsDSR = n.Heartbeat.SetSupportsDSR
	}
	if r.cfg.HostIsNode { // metrics are unauthenticated, and the host's network is shared with other machines
		cfg.MetricsAddrs = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	}
	return cfg
}

// nodeLeaseInterval is how often each kubelet renews its node Lease. The controllers wait 8 s for a renewal.
const nodeLeaseInterval = 2 * time.Second

func (r *runner) startKubelets() error {
	evictor, err := r.startEvictor()
	if err != nil {
		return err
	}
	for _, n := range r.fleet.Nodes {
		if err := r.startKubelet(n, evictor); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
	}
	r.Run("eviction", evictor.Run)
	return nil
}

// startKubelet issues a node's credentials and starts its kubelet.
func (r *runner) startKubelet(n *fleet.Node, evictor *kubelet.Evictor) error {
	api := r.api.Load()
	ns := netns.FromPath(n.Netns)
	cfg, err := api.NodeConfig(n.Name)
	if err != nil {
		return err
	}

	// Dial through the node, so that the kubelet loses the API server while the node is partitioned.
	cfg.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) { return n.DialAPI(ctx) }
	client, err := kube.NewClient(cfg)
	if err != nil {
		return err
	}
	if _, err := api.IssueKubeletCert(n.Name, n.Addrs...); err != nil {
		return err
	}

	servingCert := func() *tls.Certificate { return api.CurrentKubeletCert(n.Name) }
	runtime, images, err := r.containerd.ConnectCRI(r.Context())
	if err != nil {
		return err
	}

	var podCIDRs []string
	for _, p := range n.PodCIDRs {
		podCIDRs = append(podCIDRs, p.String())
	}

	core := api.Informers().Core().V1()
	dir := r.inst.NodeDir(n.Name)
	n.Kubelet, err = kubelet.New(kubelet.Config{
		NodeName:  n.Name,
		Addresses: n.Addrs,
		Netns:     ns,
		PodCIDRs:  podCIDRs,
		Listen: func(ctx context.Context, address string) (net.Listener, error) {
			return r.sockets.Listener("tcp/"+n.Name+"/"+address,
				func() (net.Listener, error) { return ns.Listen(ctx, "tcp", address) })
		},
		Client:              client,
		Services:            core.Services().Lister(),
		ServicesSynced:      core.Services().Informer().HasSynced,
		ConfigMaps:          core.ConfigMaps().Informer(),
		Secrets:             core.Secrets().Informer(),
		Runtime:             runtime,
		Images:              images,
		WatchExits:          r.containerd.WatchExits,
		Registries:          r.containerd.Registries,
		WaitPodWithdrawn:    r.fleet.AwaitPodWithdrawn,
		WaitDataplaneSynced: r.fleet.AwaitApplied,
		ClusterDNS:          r.cfg.DNSAddrs()[:1],
		ClusterDomain:       r.cfg.ClusterDomain,
		ServingCert:         servingCert,
		ClientCA:            api.ClientCA(),
		VolumeDir:           localpv.Dir(r.inst.VolumesDir()),
		StateDir:            dir,
		PodLogsDir:          filepath.Join(dir, "logs"),
		SeccompDir:          filepath.Join(r.inst.StateDir, "seccomp"),
		PullRecordsDir:      filepath.Join(r.containerdConfig().RootDir(), "minato-pulls"), // lasts as long as the images
		CgroupRoot:          r.inst.CgroupRoot(),
		Evictor:             evictor,
		OnPodStartCheck:     func(err error) { r.reportPodStartError(n.Name, err) },
		IsUnsafeSearchDomain: func(domain string) bool {
			return lanzone.CapturesOutsideNames(r.cfg.LANZoneName(), domain)
		},
		RuntimeDirs:     r.containerd.PodDirs(),
		RuntimeBinaries: r.containerd.PodBinaries(),
		LeaseInterval:   nodeLeaseInterval,
		Log:             r.opt.Log,
	})
	if err != nil {
		return err
	}

	api.Informers().Start(r.Context().Done()) // starts the informers requested above
	r.Run("kubelet of "+n.Name, n.Kubelet.Run)
	return nil
}

// reportPodStartError records on the status board why no pod can start on a node. A nil cause clears the finding.
func (r *runner) reportPodStartError(node string, cause error) {
	var findings []status.Observation
	if cause != nil {
		findings = append(findings, status.Observation{
			Subsystem: "pods",
			Broken:    true,
			Text:      "no pod can start on " + node + ": " + strings.Join(strings.Fields(cause.Error()), " "),
		})
	}
	r.statusBoard.SetFindings("pods of "+node, findings...)
}

// startControlSocket starts the image loader and serves the control socket, which the CLI and the dashboard query.
func (r *runner) startControlSocket(newPodLookup func(context.Context) *podlookup.Lookup) error {
	runtime, imageService, err := r.containerd.ConnectCRI(r.Context())
	if err != nil {
		return err
	}

	loader := &unpack.Loader{
		Store:               r.imageStore,
		Runtime:             imageService,
		Log:                 r.opt.Log,
		RemoveCorruptImages: r.containerd.RemoveCorruptImages,
		OnLoad: func(refs []string) {
			for _, n := range r.fleet.Nodes {
				n.Kubelet.NotifyImagesLoaded(refs)
			}
		},
	}

	r.Run("loaded images", loader.Run)
	if err := r.startRegistry(loader); err != nil {
		return err
	}

	backend := control.NewBackend(control.Config{
		Instance:          r.inst,
		Settings:          r.cfg,
		Source:            r.snapshotBuilder,
		Board:             r.statusBoard,
		Fleet:             r.fleet,
		Network:           r.network,
		NodeLocalServices: map[model.ServiceName]bool{model.DNSService: true},
		NewPodLookup:      newPodLookup,
		Policies:          r.policyEnforcer.Enforcer,
		Log:               r.opt.Log,
	})

	backend.PausePodSync = r.pauseKubelets
	backend.Images = loader.ListImages
	backend.LoadImages = loader.Load
	backend.RemoveImage = imagegc.Remover{
		Store:   r.imageStore,
		Runtime: runtime,
		Images:  imageService,
		Untag:   r.containerd.Untag,
	}.Remove

	backend.Backup = func(ctx context.Context, w io.Writer) error {
		return backup.WriteObjects(w, r.inst, r.cfg, r.api.Load().DumpObjects(ctx))
	}

	// Also serve the read-only requests through the API server.
	r.startupGate.SetHandler(backend.ReadOnlyMux())

	socket, err := r.sockets.Listener("control", func() (net.Listener, error) {
		return controlsocket.Listen(r.inst.ControlSocket(), r.opt.Owner.UID)
	})
	if err != nil {
		return err
	}

	r.Run("control socket", func(ctx context.Context) error { return controlsocket.Serve(ctx, socket, backend) })
	return nil
}
