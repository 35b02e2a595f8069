// Package remote explains connections in any cluster from outside of it.
//
// It reads the cluster's objects with the credentials of a kubeconfig, and computes the result on the user's machine.
// It changes nothing in the cluster. The result says what could not be read, and where the cluster's own components may
// behave differently from minato.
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

// Target selects a cluster the way kubectl's flags do. An empty field means kubectl's default.
type Target struct{ Kubeconfig, Context, Namespace string }

// Cluster is a snapshot of a cluster. Its methods fetch details from the API, and must be called from one goroutine.
type Cluster struct {
	World     explain.World
	Namespace string // the default namespace for queries
	// IsServiceProxy is true if minato, rather than kube-proxy or another proxy, implements the cluster's Services.
	IsServiceProxy bool

	inventory         *inventory.Inventory
	agentNotes        installed.AgentNotes
	thirdPartyObjects thirdparty.Input
}

// Open reads a cluster's objects. If the account may not read all namespaces, it reads only t.Namespace and the
// namespaces listed in others.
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

// Attach adds live state from minato's pods, if the cluster has the agents' Service. Call it before the first query.
func (c *Cluster) Attach(ctx context.Context, pods *installed.Cluster) {
	if source.FindAgentService(c.World.Snapshot).Name != "" {
		c.agentNotes = pods.Attach(ctx, &c.World)
		c.IsServiceProxy = c.agentNotes.IsServiceProxy
	}
}

// Read is like Open, but uses an existing client and does not call Attach.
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

	c.Namespace = namespace
	c.World.ResolveUpstream = newUpstreamResolver(ctx)
	c.World.LANClient = environmentLANClient{}

	if w := &c.World; isMinatoUpCluster(w.Snapshot) {
		c.IsServiceProxy = true
		w.HasNodeLocalDNS = true
		w.ProxyService = model.IngressService
		w.SetPolicyEngine(inv.PolicyEngine)
	} else if w.ProxySettings == nil && !w.Snapshot.AgentsKnown() { // the default on k3s, GKE and AKS
		w.UsesIPTablesMode = true
	}

	c.setThirdParty(thirdparty.List(ctx, client, namespaces))
	return c, nil
}

func (c *Cluster) setThirdParty(in thirdparty.Input) {
	c.thirdPartyObjects = in
	c.World.ThirdParty = thirdparty.Convert(in, thirdparty.Services{
		Snapshot: c.World.Snapshot,
		Labels:   c.inventory.ServiceLabels,
	})
}

// isMinatoUpCluster reports whether the cluster is run by `minato up`. There, the nodes serve DNS and Ingress
// themselves, so the DNS and Ingress Services have no selector.
func isMinatoUpCluster(s *model.Snapshot) bool {
	dns := s.Service(model.DNSService)
	proxySvc := s.Service(model.IngressService)
	return dns != nil && dns.Selector == "" && len(dns.Slices) == 0 && (proxySvc == nil || proxySvc.Selector == "")
}

// FromManifests returns a cluster that consists of the given objects. unseen, if not nil, says why an object that is
// missing from them may still exist in the real cluster.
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
	zone := dns.Zone{Domain: inv.ClusterDomain, DNSService: inv.DNSService}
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
		IngressClasses:       inv.IngressClasses,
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
	if proxy, err := kubeproxy.ParseConfig(inv.KubeProxyConfig); err == nil { // many clusters have no such config
		w.ProxySettings = &proxy.Proxy
		w.UsesIPTablesMode = proxy.Mode == "iptables"
	}

	// Model the cluster's DNS from its Corefile. Without a Corefile, resolve the host machine's name and forward the rest.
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
		_ = table.Publish(ctx, c.World.Snapshot, nil) // a Service that fails gets no records, as in the real DNS server
		return table.View()
	}))
	return c, nil
}

// lazyResolver resolves cluster names. It builds the DNS records of all Services on first use.
type lazyResolver func() dns.View

func (n lazyResolver) Resolve(name string) dns.Resolution { return n().Resolve(name) }

var defaultForwardRule = forward.Rule{Zone: ".", ResolvConf: "/etc/resolv.conf"}

// applyCorefile parses a Corefile and applies its options for cluster names to table. The result resolves names through
// the other directives, and lists the directives that minato cannot evaluate.
func applyCorefile(c *model.DNSConfig, table *dns.Table, inv *inventory.Inventory) explain.Corefile {
	config, err := corefile.Parse(c.Corefile, c.CustomFiles, corefile.Environment{
		Domain:    inv.ClusterDomain,
		InPod:     true,
		Resolvers: defaultForwardRule,
		// The volumes of the CoreDNS pods are not read, so assume that every file exists, except the default hosts file.
		CoreDNSHasFile: func(file string) bool { return file != corefile.DefaultHostsFile },
	})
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

// newUpstreamResolver returns a function that resolves external names with this machine's resolver, without its search
// path. A name that does not exist is not an error.
func newUpstreamResolver(ctx context.Context) func(string) ([]netip.Addr, error) {
	return func(name string) ([]netip.Addr, error) {
		ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
		defer cancel()

		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name+".")
		var dnsErr *net.DNSError
		if errors.As(err, &dnsErr) && dnsErr.IsNotFound {
			return nil, nil
		}
		for i, a := range addrs {
			addrs[i] = a.Unmap()
		}
		return addrs, err
	}
}
