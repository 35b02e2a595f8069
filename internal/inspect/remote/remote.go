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
	"minato/internal/inspect/explain"
	"minato/internal/inspect/installed"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/inventory"
	"minato/internal/source/kube"
	"minato/internal/source/vendors"
)

// Target is a cluster, as kubectl's flags select it. An empty field has the value that kubectl uses without the flag.
type Target struct{ Kubeconfig, Context, Namespace string }

// Cluster is a cluster at one moment. Its methods ask the API for details, and must be called from one goroutine.
type Cluster struct {
	World     explain.World
	Namespace string // for questions that name none
	// Own says that minato is the proxy of the cluster.
	Own bool

	inventory *inventory.Inventory
	agents    installed.Agents
	vendors   vendors.Input
}

// Open reads a cluster. An account that may not read all namespaces gets that of the target, and the others.
func Open(ctx context.Context, t Target, others ...string) (*Cluster, error) {
	client, err := kube.UserClient(t.Kubeconfig, t.Context)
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
		c.Own = c.agents.Proxy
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
	i, err := inventory.Read(ctx, client, namespaces)
	if err != nil {
		return nil, err
	}
	c, err := newCluster(ctx, i)
	if err != nil {
		return nil, err
	}
	c.Namespace, c.World.Resolve, c.World.Outside = namespace, resolve(ctx), shell{}
	if w := &c.World; isInstance(w.Snapshot) {
		c.Own, w.LocalDNS, w.Front = true, true, model.IngressService
		w.SetEngine(i.Engine)
	} else if w.Proxy == nil && !w.Snapshot.AgentsKnown() { // the default of k3s, GKE and AKS
		w.IPTables = true
	}
	c.setVendors(vendors.List(ctx, client, namespaces))
	return c, nil
}

func (c *Cluster) setVendors(in vendors.Input) {
	c.vendors = in
	c.World.Vendors = vendors.Convert(in, vendors.Services{Snapshot: c.World.Snapshot, Labels: c.inventory.ServiceLabels})
}

// isInstance recognizes `minato up`, whose nodes answer for the DNS Service themselves.
func isInstance(s *model.Snapshot) bool {
	dns, front := s.Service(model.DNSService), s.Service(model.IngressService)
	return dns != nil && dns.Selector == "" && len(dns.Slices) == 0 && (front == nil || front.Selector == "")
}

// Planned returns the cluster that consists of objects from manifests. unseen may be nil.
func Planned(ctx context.Context, objects []inventory.Object, unseen inventory.Unseen) (*Cluster, error) {
	i, err := inventory.Of(ctx, objects, unseen)
	if err != nil {
		return nil, err
	}
	c, err := newCluster(ctx, i)
	if err != nil {
		return nil, err
	}
	c.World.Planned = true
	return c, nil
}

func newCluster(ctx context.Context, i *inventory.Inventory) (*Cluster, error) {
	s, zone := i.Snapshot, dns.Zone{Domain: i.Domain, Service: i.DNS}
	table, err := dns.NewTable(zone)
	if err != nil {
		return nil, err
	}
	w := explain.World{Snapshot: s, Zone: zone, DNS: i.DNS, Pods: i.Pods, ServiceCIDRs: i.ServiceCIDRs, Classes: i.Classes,
		Workloads: i.Pods, Foreign: true, Enforced: true, Only: i.Only, NodesOutside: i.NodesOutside,
		Assumed: i.Assumed, FlannelVXLAN: i.FlannelVXLAN, CalicoTunnels: i.CalicoTunnels,
		NodesUnread: slices.Contains(i.Unread, "nodes"), Unread: i.Unseen}
	if proxy, err := kubeproxy.ParseConfig(i.KubeProxy); err == nil { // many clusters have no such file
		w.Proxy, w.IPTables = &proxy.Proxy, proxy.Mode == "iptables"
	}
	if s.DNS != nil {
		w.Corefile = readCorefile(s.DNS, table, i)
		w.Zone.Options.Domains = table.View().Domains()
	} else if len(i.Machine) > 0 {
		blocks, err := directive.Settings{Machine: i.Machine, Forward: []forward.Rule{resolvers}}.Compile()
		if err != nil {
			return nil, err
		}
		w.Corefile.Resolve = blocks.Resolve
	}
	c := &Cluster{World: w, inventory: i}
	c.World.Names = names(sync.OnceValue(func() dns.View {
		_ = table.Publish(ctx, c.World.Snapshot, nil) // a Service that fails is left out, as its name is in the real DNS
		return table.View()
	}))
	return c, nil
}

// names plans the names of all Services when the first one is needed.
type names func() dns.View

func (n names) Resolve(name string) dns.Resolution { return n().Resolve(name) }

var resolvers = forward.Rule{Zone: ".", ResolvConf: "/etc/resolv.conf"}

// readCorefile applies a Corefile to a table, and returns the rest of it.
func readCorefile(c *model.DNSConfig, table *dns.Table, i *inventory.Inventory) explain.Corefile {
	config, err := corefile.Parse(c.Corefile, c.Custom, corefile.Host{Domain: i.Domain, Pod: true, Resolvers: resolvers,
		CoreDNSHas: func(file string) bool { return file != corefile.DefaultHosts }}) // its volumes are not read
	if err != nil {
		return explain.Corefile{Unread: []string{err.Error()}}
	}
	config.Server.Machine = i.Machine
	blocks, err := config.Server.Compile()
	if err != nil {
		return explain.Corefile{Unread: []string{err.Error()}}
	}
	config.Cluster.PodExists = func(namespace, addr string) bool {
		a, _ := netip.ParseAddr(addr)
		p, ok := i.Pods.At(a)
		return ok && p.Namespace == namespace
	}
	table.SetOptions(config.Cluster)
	out := explain.Corefile{Resolve: blocks.Resolve}
	for _, w := range config.Warnings {
		if !corefile.Harmless(w) {
			out.Unread = append(out.Unread, w.Text)
		}
	}
	return out
}

// resolveTimeout limits the look-up of a name outside the cluster.
const resolveTimeout = 5 * time.Second

// resolve looks up names outside the cluster at this machine's own resolver, without its search path.
func resolve(ctx context.Context) func(string) ([]netip.Addr, error) {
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
