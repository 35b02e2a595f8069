package inventory

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/podlookup"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// FromCluster lists the objects of a cluster. If the account may not list a kind cluster-wide, it tries the given
// namespaces. It fails only if the API does not respond, or if no Services and their endpoints can be read.
func FromCluster(ctx context.Context, client kube.API, namespaces []string) (*Inventory, error) {
	if _, err := client.Discovery().ServerVersion(); err != nil {
		return nil, fmt.Errorf("connect to the cluster's API: %w", err)
	}

	account := newAccountReader(ctx, kube.ClientReader(client), namespaces)
	c := newCollector(account, &podlookup.Lookup{Ctx: ctx, Client: client}, account.unseenReason)
	c.UnseenReason = account.missingPermission
	var running sync.WaitGroup
	defer running.Wait()

	running.Go(func() { c.KubeProxyConfig, _ = kube.KubeProxyConfig(ctx, client) }) // many clusters have none
	if err := c.load(ctx, func(b *source.Batch) { c.dropPartialData(b, account) }); err != nil {
		return nil, err
	}

	if !account.canReadServices("") && len(c.LimitedToNamespaces) == 0 {
		// No Services could be read anywhere. Name the first requested namespace in the error, or else "default".
		namespace := append(namespaces, corev1.NamespaceDefault)[0]
		return nil, fmt.Errorf("this account may not list services and endpointslices in namespace %s; choose another "+
			"namespace with -n, or let an administrator run: kubectl -n %[1]s create rolebinding NAME --clusterrole=view "+
			"--user=USER", namespace)
	}
	return c.Inventory, nil
}

// dropPartialData removes or replaces data that the account could read only in part, because a missing object would
// look like a misconfiguration.
func (c *collector) dropPartialData(b *source.Batch, account *accountReader) {
	c.ForbiddenResources = slices.Sorted(maps.Keys(account.allowedNamespaces))
	visible := slices.DeleteFunc(slices.Clone(account.fallbackNamespaces), func(n string) bool {
		return !account.canReadServices(n)
	})
	if !account.canReadServices("") {
		c.LimitedToNamespaces = visible
		c.Pods.FallbackNamespaces = visible
		b.Services.Replace(slices.DeleteFunc(b.Services.Sorted(),
			func(s *source.ServiceObject) bool { return !account.canReadServices(s.Name.Namespace) }))
	}

	if !account.canRead(source.NodeKind.Resource, "") {
		b.Nodes.Replace(guessNodes(b.EndpointSlices.Sorted(), c.Pods, visible))
	}
	if !account.canRead(source.ConfigMapKind.Resource, "") {
		b.CustomDNSConfigs.Replace(nil) // useless without the Corefile
	}
	if !account.canRead(source.IngressClassKind.Resource, "") {
		c.IngressClasses = nil
	}
	if slices.ContainsFunc(c.ForbiddenResources, IsMetalLBResource) {
		// The MetalLB configuration is incomplete, so behave as if there were no pools.
		c.addressPoolNamespace = ""
	}
}

// IsMetalLBResource reports whether an entry of Inventory.ForbiddenResources belongs to MetalLB.
func IsMetalLBResource(resource string) bool {
	return slices.ContainsFunc(source.DefaultInputs(),
		func(in source.Input) bool { return in.Group == metallb.Group && in.Resource == resource })
}

// guessNodes returns the nodes that endpoints and pods name, for an account that may not list nodes.
func guessNodes(
	endpointSlices []*source.SliceObject, pods *podlookup.Lookup, namespaces []string,
) (nodes []*model.Node) {
	byName := map[string]*model.Node{}
	add := func(name, zone string, a netip.Addr) {
		if byName[name] == nil && name != "" {
			byName[name] = &model.Node{Name: name, Zone: zone, Ready: true}
			nodes = append(nodes, byName[name])
		}
		if n := byName[name]; n != nil && a.IsValid() {
			n.Addrs = []netip.Addr{a}
		}
	}

	for _, s := range endpointSlices {
		for _, b := range s.Slice.Backends {
			add(b.NodeName, b.Zone, netip.Addr{})
		}
	}

	for _, namespace := range namespaces {
		for _, p := range pods.PodsInNamespace(namespace) {
			add(p.Node, "", p.NodeAddr)
		}
	}

	if len(nodes) == 0 {
		add("a node", "", netip.Addr{})
	}
	return nodes
}
