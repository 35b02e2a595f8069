// Package remote explains the connections of any cluster from outside of it.
//
// It reads the cluster's objects with the account of a kubeconfig, and computes the answer on the user's own machine.
// It changes nothing in the cluster. The answer says what could not be read, and where the cluster's own programs may
// differ from minato.
package remote

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/internal/gather/inventory"
	"minato/internal/gather/thirdparty"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/installed"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// Target is a cluster, as kubectl's flags select it. An empty field has the value that kubectl uses without the flag.
type Target struct{ Kubeconfig, Context, Namespace string }

// Cluster is a cluster at one moment. Its methods ask the API for details, and must be called from one goroutine.
type Cluster struct {
	World     explain.World
	Namespace string // for questions that name none
	// IsServiceProxy says that minato is the proxy of the cluster.
	IsServiceProxy bool

	inventory  *inventory.Inventory
	agents     installed.AgentNotes
	thirdParty thirdparty.Input
}

// Open reads a cluster. An account that may not read all namespaces gets that of the target, and the others.
func Open(ctx context.Context, t Target, others ...string) (*Cluster, error) {
	client, err := kube.NewUserClient(t.Kubeconfig, t.Context)
	if err != nil {
		return nil, err
	}
	c, err := Read(ctx, client, cmp.Or(t.Namespace, kube.UserNamespace(t.Kubeconfig, t.Context)), others...)
	if err != nil {
		return nil, err
	}
	pods, err := installed.Open(t.Kubeconfig, t.Context, "")
	if err == nil {
		c.Attach(ctx, pods)
	}
	return c, err
}

// Attach adds what minato's pods know, if the cluster has the Service of its agents. Call it before any question.
func (c *Cluster) Attach(ctx context.Context, pods *installed.Cluster) {
	if source.FindAgentService(c.World.Snapshot).Name != "" {
		c.agents = pods.Attach(ctx, &c.World)
		c.IsServiceProxy = c.agents.IsServiceProxy
	}
}

// Read is Open for a client, without Attach.
func Read(ctx context.Context, client kube.API, namespace string, others ...string) (*Cluster, error) {
	namespaces := []string{namespace}
	for _, other := range others {
		if !slices.Contains(namespaces, other) {
			namespaces = append(namespaces, other)
		}
	}

	inv, err := inventory.FromCluster(ctx, client, namespaces)
	if err != nil {
		return nil, err
	}

	c, err := newCluster(ctx, inv)
	if err != nil {
		return nil, err
	}

	c.Namespace, c.World.ResolveUpstream, c.World.LANClient = namespace, newUpstreamResolver(ctx), envClient{}
	if w := &c.World; isInstance(w.Snapshot) {
		c.IsServiceProxy = true
		w.LocalDNS = true
		w.ProxyService = model.IngressService
		w.SetPolicyEngine(inv.PolicyEngine)
	} else if w.ProxySettings == nil && !w.Snapshot.AgentsKnown() { // the default of k3s, GKE and AKS
		w.IPTables = true
	}

	c.setThirdParty(thirdparty.List(ctx, client, namespaces))
	return c, nil
}

func (c *Cluster) setThirdParty(in thirdparty.Input) {
	c.thirdParty = in
	c.World.ThirdParty = thirdparty.Convert(in, thirdparty.Services{
		Snapshot: c.World.Snapshot,
		Labels:   c.inventory.ServiceLabels,
	})
}

// isInstance recognizes `minato up`, whose nodes answer for the DNS Service themselves.
func isInstance(s *model.Snapshot) bool {
	dns := s.Service(model.DNSService)
	proxySvc := s.Service(model.IngressService)
	return dns != nil && dns.Selector == "" && len(dns.Slices) == 0 && (proxySvc == nil || proxySvc.Selector == "")
}

// FromManifests returns the cluster that consists of objects from manifests. unseen may be nil.
func FromManifests(
	ctx context.Context, objects []inventory.Object, unseen inventory.UnseenReasonFunc,
) (*Cluster, error) {
	i, err := inventory.FromObjects(ctx, objects, unseen)
	if err != nil {
		return nil, err
	}
	c, err := newCluster(ctx, i)
	if err != nil {
		return nil, err
	}
	c.World.FromManifests = true
	return c, nil
}

func newCluster(ctx context.Context, inv *inventory.Inventory) (*Cluster, error) {
	s := inv.Snapshot
	zone := dns.Zone{Domain: inv.Domain, DNSService: inv.DNSService}
	table, err := dns.NewTable(zone)
	if err != nil {
		return nil, err
	}

	w := explain.World{
		Snapshot:             s,
		Zone:                 zone,
		DNSService:           inv.DNSService,
		Pods:                 inv.Pods,
		ServiceCIDRs:         inv.ServiceCIDRs,
		IngressClasses:       inv.Classes,
		Workloads:            inv.Pods,
		APIOnly:              true,
		PoliciesEnforced:     true,
		VisibleNamespaces:    inv.LimitedToNamespaces,
		NodeAddrByExternalIP: inv.NodesByExternalIP,
		Assumptions:          inv.Assumptions,
		FlannelVXLAN:         inv.FlannelVXLAN,
		CalicoTunnels:        inv.CalicoTunnels,
		NodesUnreadable:      slices.Contains(inv.ForbiddenResources, "nodes"),
		UnreadReason:         inv.UnseenReason,
	}
	if proxy, err := kubeproxy.ParseConfig(inv.KubeProxyConfig); err == nil { // many clusters have no such file
		w.ProxySettings = &proxy.Proxy
		w.IPTables = proxy.Mode == "iptables"
	}

	if s.DNS != nil {
		w.Corefile = applyCorefile(s.DNS, table, inv)
		w.Zone.Options.ExtraDomains = table.View().ExtraDomains()
	} else if len(inv.MachineAddrs) > 0 {
		blocks, err := directive.Settings{HostAddrs: inv.MachineAddrs, Forward: []forward.Rule{defaultForwardRule}}.Compile()
		if err != nil {
			return nil, err
		}
		w.Corefile.Resolve = blocks.Resolve
	}

	c := &Cluster{World: w, inventory: inv}
	c.World.Names = lazyResolver(sync.OnceValue(func() dns.View {
		_ = table.Publish(ctx, c.World.Snapshot, nil) // a Service that fails is left out, as its name is in the real DNS
		return table.View()
	}))
	return c, nil
}

// lazyResolver plans the names of all Services when the first one is needed.
type lazyResolver func() dns.View

func (n lazyResolver) Resolve(name string) dns.Resolution { return n().Resolve(name) }

var defaultForwardRule = forward.Rule{Zone: ".", ResolvConf: "/etc/resolv.conf"}

// applyCorefile applies a Corefile to a table, and returns the rest of it.
func applyCorefile(c *model.DNSConfig, table *dns.Table, inv *inventory.Inventory) explain.Corefile {
	config, err := corefile.Parse(c.Corefile, c.Custom, corefile.Environment{
		Domain:         inv.Domain,
		InPod:          true,
		Resolvers:      defaultForwardRule,
		CoreDNSHasFile: func(file string) bool { return file != corefile.DefaultHostsFile },
	}) // its volumes are not read
	if err != nil {
		return explain.Corefile{Unsupported: []string{err.Error()}}
	}

	config.Server.HostAddrs = inv.MachineAddrs
	blocks, err := config.Server.Compile()
	if err != nil {
		return explain.Corefile{Unsupported: []string{err.Error()}}
	}

	config.Cluster.PodExists = func(namespace, addr string) bool {
		a, _ := netip.ParseAddr(addr)
		p, ok := inv.Pods.PodByIP(a)
		return ok && p.Namespace == namespace
	}

	table.SetOptions(config.Cluster)
	out := explain.Corefile{Resolve: blocks.Resolve}
	for _, w := range config.Warnings {
		if !corefile.IsHarmless(w) {
			out.Unsupported = append(out.Unsupported, w.Text)
		}
	}
	return out
}

// resolveTimeout limits the look-up of a name outside the cluster.
const resolveTimeout = 5 * time.Second

// newUpstreamResolver looks up names outside the cluster at this machine's own resolver, without its search path.
func newUpstreamResolver(ctx context.Context) func(string) ([]netip.Addr, error) {
	return func(name string) ([]netip.Addr, error) {
		ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
		defer cancel()
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name+".")
		if e := (*net.DNSError)(nil); errors.As(err, &e) && e.IsNotFound {
			return nil, nil
		}
		for i, a := range addrs {
			addrs[i] = a.Unmap()
		}
		return addrs, err
	}
}
