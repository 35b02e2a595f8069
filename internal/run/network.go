package run

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"

	"minato/internal/apply/status"
	"minato/internal/cluster/kubeconfig"
	"minato/internal/cluster/nodes"
	"minato/internal/dataplane/nftables/kernel"
	policykernel "minato/internal/dataplane/policy/kernel"
	"minato/internal/dataplane/reset"
	"minato/internal/dns"
	"minato/internal/dns/listen"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/run/container"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/run/machine"
	"minato/internal/source"
)

// startNetwork starts the node network and each node's DNS server. DNS starts this early because pods from a previous
// run may already be sending queries.
func (r *runner) startNetwork() error {
	// Nodes that were stopped, killed or paused before the restart keep that condition.
	conditions, err := r.inst.LoadNodeConditions()
	if err != nil {
		return err
	}

	networkCfg := NetworkConfig(r.inst, r.cfg, r.opt.Log)
	networkCfg.PolicyDenies = r.policyEnforcer.deniesEgress
	for i, n := range networkCfg.Nodes {
		if condition := conditions[n.Name]; condition != "" {
			r.Printf("  node %s is %s; bring it back with `minato node start %s`", n.Name, condition, n.Name)
			networkCfg.Nodes[i].Disconnected = !fleet.IsLinkUp(condition)
		}
	}

	if r.network, err = nodes.Up(r.Context(), networkCfg); err != nil {
		return err
	}

	r.OnClose(r.network.Close)
	r.Run("host", func(ctx context.Context) error { return r.network.Run(ctx, r.reportHostProblems) })
	for _, n := range r.network.Notices {
		r.Printf("  %s; run: %s", strings.TrimSuffix(n.Problem, "."), n.Command)
	}

	overlaps, err := r.network.FindOverlaps(r.Context())
	if err != nil {
		return err
	}
	for _, f := range overlaps {
		r.Printf("  warning: %s", f.Text)
	}

	// Save the configuration only now that its address ranges have been checked for conflicts.
	if err := r.saveConfig(); err != nil {
		return err
	}
	if err := r.createFleet(conditions); err != nil {
		return err
	}

	for _, n := range r.fleet.Nodes {
		if n.DNS, err = node.NewDNS(r.dnsConfig(n)); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
		n.DNS.Start(r.withNodeName(n, r.Run), r.withNodeName(n, r.Serve))
	}
	return nil
}

// reportHostProblems publishes the problems detected on the host to the status board.
func (r *runner) reportHostProblems(problems []nodes.HostProblem) {
	var findings []status.Observation
	for _, f := range problems {
		findings = append(findings, status.Observation{Subsystem: "host", Text: f.Text, Broken: f.IsError})
	}
	r.statusBoard.SetFindings("host", findings...)
}

// saveConfig saves the instance configuration. If the kubeconfig path has changed, it removes the cluster's context
// from the old file.
func (r *runner) saveConfig() error {
	old, _, err := r.inst.LoadConfig()
	if err != nil {
		return err
	}
	if old.Kubeconfig != "" && old.Kubeconfig != r.cfg.Kubeconfig {
		if err := kubeconfig.Remove(old.Kubeconfig, r.inst.KubeContext()); err != nil {
			return err
		}
	}
	return r.inst.SaveConfig(r.cfg)
}

// withNodeName wraps start so that component names include the node's name.
func (r *runner) withNodeName(n *fleet.Node, start node.StartFunc) node.StartFunc {
	return func(name string, f func(context.Context) error) { start(name+" of "+n.Name, f) }
}

// createFleet creates the virtual nodes, restoring the conditions that the previous process saved.
func (r *runner) createFleet(conditions map[string]string) error {
	fleetCfg := fleet.Config{
		Source:         r.snapshotBuilder,
		Board:          r.statusBoard,
		Conditions:     conditions,
		SaveConditions: r.inst.SaveNodeConditions,
		SetLinkUp:      r.network.SetConnected,
		DialAPI:        r.dialAPI,
	}
	if !r.cfg.HostIsNode {
		fleetCfg.HostHeartbeatAddr = r.cfg.HostAddrs()[0]
	}

	var err error
	if fleetCfg.HeartbeatKey, err = r.inst.HeartbeatKey(); err != nil {
		return err
	}

	var fleetNodes []model.Node
	for i, n := range r.cfg.Nodes {
		ns, err := r.network.Netns(n.Name)
		if err != nil {
			return err
		}
		fleetNodes = append(fleetNodes, model.Node{
			Name:     n.Name,
			Addrs:    n.Addrs,
			PodCIDRs: r.cfg.NodePodCIDRs(i),
			Netns:    ns.Path(),
		})
	}

	r.fleet = fleet.New(fleetCfg, fleetNodes)
	r.machineAddrs = r.findMachineAddrs()
	return nil
}

// findMachineAddrs returns the addresses at which pods reach the user's machine. In a container with --publish, that is
// the machine that runs the container. Without --publish, as in a CI job, it is the container itself.
func (r *runner) findMachineAddrs() []netip.Addr {
	if r.cfg.HostIsNode {
		return r.cfg.Nodes[0].Addrs
	}
	if r.cfg.PublishPorts {
		if addrs, ok := container.EngineHostAddrs(r.Context()); ok {
			if len(addrs) == 0 {
				r.Printf("  warning: host.minato.internal has no address; create the container with " +
					"--add-host host.docker.internal:ADDRESS")
			}
			return addrs
		}
	}
	return r.cfg.HostAddrs()
}

// dnsConfig builds the configuration of a node's DNS server. Pod lookups find nothing until the API server has started.
func (r *runner) dnsConfig(n *fleet.Node) node.DNSConfig {
	return node.DNSConfig{
		Node:    n.Node,
		Sockets: r.sockets,
		Log:     r.opt.Log.With("node", n.Name),
		Zone: dns.Zone{
			Domain:          r.cfg.ClusterDomain,
			ReverseCIDRs:    append(r.cfg.ServiceCIDRs(), r.cfg.PodCIDRs()...),
			NameserverAddrs: r.cfg.DNSAddrs(),
			DNSService:      model.DNSService,
		},
		AllowedClients: r.cfg.DNSClients(),
		Upstreams:      r.cfg.UpstreamDNS,
		SharedNetns:    r.cfg.HostIsNode,
		StateFile:      r.inst.DNSNamesFile(n.Name),
		HostAddrs:      r.machineAddrs,
		PodExists: func(namespace, addr string) bool {
			api := r.api.Load()
			return api != nil && api.HasPod(namespace, addr)
		},
		PodsSynced: func() bool {
			api := r.api.Load()
			return api != nil && api.HasSynced()
		},
	}
}

// probeLANAddrs finds the load balancer addresses that other machines on the LAN already use, so that no Service gets
// them. It does nothing without --host.
func (r *runner) probeLANAddrs() error {
	if !r.cfg.HostIsNode {
		return nil
	}

	reserve := func(inUse map[netip.Addr]string) {
		r.snapshotBuilder.Update(func(b *source.Batch) { b.LoadBalancing.ReservedAddrs = inUse })
	}
	r.neighbourProber = machine.NewNeighborProber(r.cfg.Nodes[0].Addrs, reserve, r.opt.Log)
	return machine.ProbeAddressConflicts(r.Context(), r.neighbourProber, r.cfg.LoadBalancerRanges, r.Reporter)
}

// NetworkConfig derives the node network configuration from an instance's settings.
func NetworkConfig(inst instance.Instance, cfg instance.Config, log *slog.Logger) nodes.Config {
	networkCfg := nodes.Config{
		Name:        inst.Name,
		StateDir:    inst.StateDir,
		HostPorts:   []uint16{cfg.APIPort},
		LANAccess:   cfg.LANAccess,
		Log:         log,
		RangesFixed: instanceExistsWithSameRanges(inst, cfg),
		Resolvers:   resolverAddrs(cfg),
	}

	_, networkCfg.DNSZonePort = cfg.LANZoneNameAndPort()
	for _, f := range cfg.Families {
		family := nodes.Family{NodeCIDR: f.NodeCIDR, PodCIDR: f.PodCIDR, ServiceCIDR: f.ServiceCIDR}
		if !cfg.HostIsNode {
			family.HostAddr = f.HostAddr()
		}
		networkCfg.Families = append(networkCfg.Families, family)
	}

	// With --host, minato's DNS addresses and nftables tables are in the host's own network namespace.
	if cfg.HostIsNode {
		networkCfg.DataPath = nodes.DataPath{
			Addrs: cfg.DNSAddrs(),
			Tables: append([]string{kernel.DefaultTable, listen.RedirectTable, reset.TableName, reset.InheritedTableName},
				policykernel.TableNames()...),
		}
	}

	for i, n := range cfg.Nodes {
		networkCfg.Nodes = append(networkCfg.Nodes, nodes.Node{
			Name:     n.Name,
			Addrs:    n.Addrs,
			PodCIDRs: cfg.NodePodCIDRs(i),
			IsHost:   cfg.HostIsNode,
		})
	}
	return networkCfg
}
