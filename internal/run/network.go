package run

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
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
func (u *runner) startNetwork() error {
	conditions, err := u.inst.LoadNodeConditions()
	if err != nil {
		return err
	}

	networkCfg := NetworkConfig(u.inst, u.cfg, u.opt.Log)
	networkCfg.PolicyDenies = u.policies.deniesEgress
	for i, n := range networkCfg.Nodes {
		if condition := conditions[n.Name]; condition != "" {
			u.Printf("  node %s is %s; bring it back with `minato node start %s`", n.Name, condition, n.Name)
			networkCfg.Nodes[i].Disconnected = !fleet.IsLinkUp(condition)
		}
	}

	if u.network, err = nodes.Up(u.Context(), networkCfg); err != nil {
		return err
	}

	u.OnClose(u.network.Close)
	u.Run("host", func(ctx context.Context) error { return u.network.Run(ctx, u.reportHostProblems) })
	for _, n := range u.network.Notices {
		u.Printf("  %s; run: %s", strings.TrimSuffix(n.Problem, "."), n.Command)
	}

	overlaps, err := u.network.FindOverlaps(u.Context())
	if err != nil {
		return err
	}
	for _, f := range overlaps {
		u.Printf("  warning: %s", f.Text)
	}

	if err := u.saveConfig(); err != nil { // now that the ranges are known to be free
		return err
	}
	if err := u.createFleet(conditions); err != nil {
		return err
	}

	for _, n := range u.fleet.Nodes {
		if n.DNS, err = node.NewDNS(u.dnsConfig(n)); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
		n.DNS.Start(u.withNodeName(n, u.Run), u.withNodeName(n, u.Serve))
	}
	return nil
}

// reportHostProblems publishes the problems detected on the host to the status board.
func (u *runner) reportHostProblems(problems []nodes.HostProblem) {
	var findings []status.Observation
	for _, f := range problems {
		findings = append(findings, status.Observation{Part: "host", Text: f.Text, Broken: f.Broken})
	}
	u.board.SetFindings("host", findings...)
}

// saveConfig saves the instance configuration. If the kubeconfig path has changed, it removes the cluster's context
// from the old file.
func (u *runner) saveConfig() error {
	old, _, err := u.inst.LoadConfig()
	if err != nil {
		return err
	}
	if old.Kubeconfig != "" && old.Kubeconfig != u.cfg.Kubeconfig {
		if err := kubeconfig.Remove(old.Kubeconfig, u.inst.KubeContext()); err != nil {
			return err
		}
	}
	return u.inst.SaveConfig(u.cfg)
}

// withNodeName wraps start so that component names include the node's name.
func (u *runner) withNodeName(n *fleet.Node, start node.StartFunc) node.StartFunc {
	return func(name string, f func(context.Context) error) { start(name+" of "+n.Name, f) }
}

// createFleet creates the virtual nodes, restoring the conditions that the previous process saved.
func (u *runner) createFleet(conditions map[string]string) error {
	fleetCfg := fleet.Config{
		Source:         u.builder,
		Board:          u.board,
		Conditions:     conditions,
		SaveConditions: u.inst.SaveNodeConditions,
		SetLinkUp:      u.network.SetConnected,
		DialAPI:        u.dialAPI,
	}
	if !u.cfg.HostIsNode {
		fleetCfg.WitnessAddr = u.cfg.HostAddrs()[0]
	}

	var err error
	if fleetCfg.HeartbeatKey, err = u.inst.HeartbeatKey(); err != nil {
		return err
	}

	var fleetNodes []model.Node
	for i, n := range u.cfg.Nodes {
		ns, err := u.network.Netns(n.Name)
		if err != nil {
			return err
		}
		fleetNodes = append(fleetNodes, model.Node{
			Name:     n.Name,
			Addrs:    n.Addrs,
			PodCIDRs: u.cfg.NodePodCIDRs(i),
			Netns:    ns.Path(),
		})
	}

	u.fleet = fleet.New(fleetCfg, fleetNodes)
	u.machineAddrs = u.findMachineAddrs()
	return nil
}

// findMachineAddrs returns the addresses at which pods reach the user's machine. A container without --publish, such as
// a CI job, counts as that machine itself.
func (u *runner) findMachineAddrs() []netip.Addr {
	if u.cfg.HostIsNode {
		return u.cfg.Nodes[0].Addrs
	}
	if u.cfg.Publish {
		if addrs, ok := container.EngineHostAddrs(u.Context()); ok {
			if len(addrs) == 0 {
				u.Printf("  warning: host.minato.internal has no address; create the container with " +
					"--add-host host.docker.internal:ADDRESS")
			}
			return addrs
		}
	}
	return u.cfg.HostAddrs()
}

// dnsConfig builds the configuration of a node's DNS server. Pod lookups find nothing until the API server has started.
func (u *runner) dnsConfig(n *fleet.Node) node.DNSConfig {
	return node.DNSConfig{
		Node:    n.Node,
		Sockets: u.sockets,
		Log:     u.opt.Log.With("node", n.Name),
		Zone: dns.Zone{
			Domain:          u.cfg.ClusterDomain,
			ReverseCIDRs:    append(u.cfg.ServiceCIDRs(), u.cfg.PodCIDRs()...),
			NameserverAddrs: u.cfg.DNSAddrs(),
			DNSService:      model.DNSService,
		},
		AllowedClients: slices.Concat(u.cfg.PodCIDRs(), u.cfg.NodeCIDRs(), u.cfg.ServiceCIDRs()),
		Upstreams:      u.cfg.UpstreamDNS,
		SharedNetns:    u.cfg.HostIsNode,
		StateFile:      u.inst.DNSNamesFile(n.Name),
		HostAddrs:      u.machineAddrs,
		PodExists: func(namespace, addr string) bool {
			api := u.api.Load()
			return api != nil && api.HasPod(namespace, addr)
		},
		PodsSynced: func() bool {
			api := u.api.Load()
			return api != nil && api.HasSynced()
		},
	}
}

// probeLANAddrs reserves the load balancer addresses that other machines on the LAN already use. It does nothing
// without --host.
func (u *runner) probeLANAddrs() error {
	if !u.cfg.HostIsNode {
		return nil
	}

	reserve := func(inUse map[netip.Addr]string) {
		u.builder.Update(func(b *source.Batch) { b.LoadBalancing.ReservedAddrs = inUse })
	}
	u.neighbours = machine.NewNeighbors(u.cfg.Nodes[0].Addrs, reserve, u.opt.Log)
	return machine.ProbeAddressConflicts(u.Context(), u.neighbours, u.cfg.LoadBalancerRanges, u.Reporter)
}

// NetworkConfig derives the node network configuration from an instance's settings.
func NetworkConfig(inst instance.Instance, cfg instance.Config, log *slog.Logger) nodes.Config {
	networkCfg := nodes.Config{
		Name:        inst.Name,
		StateDir:    inst.StateDir,
		HostPorts:   []uint16{cfg.APIPort},
		LANAccess:   cfg.LANAccess,
		Log:         log,
		RangesFixed: existsWithSameRanges(inst, cfg),
		Resolvers:   resolverAddrs(cfg),
	}

	_, networkCfg.DNSZonePort = cfg.Zone()
	for _, f := range cfg.Families {
		family := nodes.Family{NodeCIDR: f.NodeCIDR, PodCIDR: f.PodCIDR, ServiceCIDR: f.ServiceCIDR}
		if !cfg.HostIsNode {
			family.HostAddr = f.HostAddr()
		}
		networkCfg.Families = append(networkCfg.Families, family)
	}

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
