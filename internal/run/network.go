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

// startNetwork starts the nodes' network, and DNS on each node: pods may run already, and ask.
func (u *up) startNetwork() error {
	conditions, err := u.inst.NodeConditions()
	if err != nil {
		return err
	}
	c := NetworkConfig(u.inst, u.cfg, u.opt.Log)
	c.PolicyDenies = u.policies.denies
	for i, n := range c.Nodes {
		if was := conditions[n.Name]; was != "" {
			u.Say("  node %s is %s; bring it back with `minato node start %s`", n.Name, was, n.Name)
			c.Nodes[i].Unlinked = !fleet.Linked(was)
		}
	}
	if u.network, err = nodes.Up(u.Context(), c); err != nil {
		return err
	}
	u.OnClose(u.network.Close)
	u.Run("host", func(ctx context.Context) error { return u.network.Keep(ctx, u.reportHost) })
	for _, n := range u.network.Notices {
		u.Say("  %s; run: %s", strings.TrimSuffix(n.Problem, "."), n.Command)
	}
	hidden, err := u.network.Overlaps(u.Context())
	if err != nil {
		return err
	}
	for _, f := range hidden {
		u.Say("  warning: %s", f.Text)
	}
	if err := u.saveConfig(); err != nil { // now that the ranges are known to be free
		return err
	}
	if err := u.makeFleet(conditions); err != nil {
		return err
	}
	for _, n := range u.fleet.Nodes {
		if n.DNS, err = node.NewDNS(u.dnsConfig(n)); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
		n.DNS.Start(u.of(n, u.Run), u.of(n, u.Serve))
	}
	return nil
}

// reportHost tells the board what was found on the host.
func (u *up) reportHost(found []nodes.Finding) {
	var all []status.Finding
	for _, f := range found {
		all = append(all, status.Finding{Part: "host", Text: f.Text, Broken: f.Broken})
	}
	u.board.Observe("host", all...)
}

// saveConfig saves the configuration. If it has another kubeconfig than before, the old one loses the cluster's
// context.
func (u *up) saveConfig() error {
	old, _, err := u.inst.Load()
	if err != nil {
		return err
	}
	if old.Kubeconfig != "" && old.Kubeconfig != u.cfg.Kubeconfig {
		if err := kubeconfig.Remove(old.Kubeconfig, u.inst.KubeContext()); err != nil {
			return err
		}
	}
	return u.inst.Save(u.cfg)
}

// of adds the name of a node to the names of components.
func (u *up) of(n *fleet.Node, start node.Start) node.Start {
	return func(name string, f func(context.Context) error) { start(name+" of "+n.Name, f) }
}

func (u *up) makeFleet(conditions map[string]string) error {
	c := fleet.Config{Source: u.builder, Board: u.board, Conditions: conditions, Save: u.inst.SaveNodeConditions,
		SetLinked: u.network.SetLinked, DialAPI: u.dialAPI}
	if !u.cfg.Host {
		c.Witness = u.cfg.HostAddrs()[0]
	}
	var err error
	if c.Key, err = u.inst.HeartbeatKey(); err != nil {
		return err
	}
	var all []model.Node
	for i, n := range u.cfg.Nodes {
		ns, err := u.network.Netns(n.Name)
		if err != nil {
			return err
		}
		all = append(all, model.Node{Name: n.Name, Addrs: n.Addrs, PodCIDRs: u.cfg.NodePodCIDRs(i), Netns: ns.Path()})
	}
	u.fleet, u.machineAddrs = fleet.New(c, all), u.findMachine()
	return nil
}

// findMachine returns the addresses at which pods reach the user's machine. A container without --publish, such as a CI
// job, counts as that machine itself.
func (u *up) findMachine() []netip.Addr {
	if u.cfg.Host {
		return u.cfg.Nodes[0].Addrs
	}
	if u.cfg.Publish {
		if addrs, ok := container.EngineHost(u.Context()); ok {
			if len(addrs) == 0 {
				u.Say("  warning: host.minato.internal has no address; create the container with " +
					"--add-host host.docker.internal:ADDRESS")
			}
			return addrs
		}
	}
	return u.cfg.HostAddrs()
}

// dnsConfig is the DNS of a node. Until there is an API, no pods are known.
func (u *up) dnsConfig(n *fleet.Node) node.DNSConfig {
	return node.DNSConfig{
		Node: n.Node, Sockets: u.sockets, Log: u.opt.Log.With("node", n.Name),
		Zone: dns.Zone{Domain: u.cfg.ClusterDomain, Reverse: append(u.cfg.ServiceCIDRs(), u.cfg.PodCIDRs()...),
			Addrs: u.cfg.DNSAddrs(), Service: model.DNSService},
		Clients:   slices.Concat(u.cfg.PodCIDRs(), u.cfg.NodeCIDRs(), u.cfg.ServiceCIDRs()),
		Upstreams: u.cfg.UpstreamDNS, Shared: u.cfg.Host, File: u.inst.NamesFile(n.Name), Machine: u.machineAddrs,
		PodExists: func(namespace, addr string) bool {
			api := u.api.Load()
			return api != nil && api.HasPod(namespace, addr)
		},
		PodsKnown: func() bool { api := u.api.Load(); return api != nil && api.PodsRead() },
	}
}

// probe finds the addresses for load balancers that other machines have.
func (u *up) probe() error {
	if !u.cfg.Host {
		return nil
	}
	taken := func(all map[netip.Addr]string) {
		u.builder.Update(func(b *source.Batch) { b.LoadBalancing.Taken = all })
	}
	u.neighbours = machine.Neighbours(u.cfg.Nodes[0].Addrs, taken, u.opt.Log)
	return machine.Probe(u.Context(), u.neighbours, u.cfg.LoadBalancer, u.Progress)
}

// NetworkConfig is the network of an instance.
func NetworkConfig(inst instance.Instance, cfg instance.Config, log *slog.Logger) nodes.Config {
	c := nodes.Config{
		Name: inst.Name, StateDir: inst.StateDir, HostPorts: []uint16{cfg.APIPort}, LANAccess: cfg.LANAccess, Log: log,
		Established: established(inst, cfg), Resolvers: resolvers(cfg),
	}
	_, c.ZonePort = cfg.Zone()
	for _, f := range cfg.Families {
		family := nodes.Family{NodeCIDR: f.NodeCIDR, PodCIDR: f.PodCIDR, ServiceCIDR: f.ServiceCIDR}
		if !cfg.Host {
			family.HostAddr = f.HostAddr()
		}
		c.Families = append(c.Families, family)
	}
	if cfg.Host {
		c.DataPath = nodes.DataPath{Addrs: cfg.DNSAddrs(),
			Tables: append([]string{kernel.DefaultTable, listen.RedirectTable, reset.Table, reset.InheritedTable},
				policykernel.Tables()...)}
	}
	for i, n := range cfg.Nodes {
		c.Nodes = append(c.Nodes, nodes.Node{Name: n.Name, Addrs: n.Addrs, PodCIDRs: cfg.NodePodCIDRs(i), Host: cfg.Host})
	}
	return c
}
