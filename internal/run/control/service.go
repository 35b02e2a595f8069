package control

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/netip"
	"slices"

	"minato/internal/inspect/show"
	"minato/internal/model"
)

// listServiceURLs lists the URLs at which the host reaches a Service.
func (c control) listServiceURLs(_ context.Context, namespace, name string) ([]string, error) {
	return serviceURLs(c.Source.Current(), model.ServiceName{Namespace: namespace, Name: name})
}

func (c control) listServiceNames(_ context.Context, namespace string) []string {
	names := []string{}
	for svc := range c.Source.Current().Services() {
		if svc.Name.Namespace == namespace {
			names = append(names, svc.Name.Name)
		}
	}
	return names
}

// serviceURLs returns one URL for each externally reachable port of a Service, in port order.
func serviceURLs(s *model.Snapshot, name model.ServiceName) ([]string, error) {
	svc := s.Service(name)
	if svc == nil {
		return nil, show.NotFoundError(s, name)
	}

	var urls []string
	nodes := slices.DeleteFunc(slices.Collect(s.Nodes()), func(n *model.Node) bool { return s.LacksAgent(n.Name) })
	for _, p := range svc.Ports {
		_, addr := externalFrontend(svc, p, svc.Frontends, slices.Values(nodes))
		if addr.IsValid() {
			urls = append(urls, guessScheme(p)+"://"+addr.String())
		}
	}

	if len(urls) > 0 {
		return urls, nil
	}
	return nil, fmt.Errorf("no URL for Service %s: %s", name, internalOnlyReason(svc))
}

// internalOnlyReason says why a Service has no address for a client on the LAN.
func internalOnlyReason(svc *model.Service) string {
	switch {
	case svc.Type == model.TypeExternalName:
		return "it is only another name for " + svc.ExternalName
	case svc.Headless:
		return "it is headless, so its name leads to its pods, which only pods and nodes can reach"
	case len(svc.Ports) == 0:
		return "it has no port"
	}
	return fmt.Sprintf("it has only a ClusterIP, which this machine cannot reach; make it `type: LoadBalancer` or "+
		"`type: NodePort` (kubectl -n %s patch service %s -p '{\"spec\":{\"type\":\"NodePort\"}}'), or forward a port "+
		"(kubectl -n %[1]s port-forward service/%[2]s 8080:%[3]d)", svc.Name.Namespace, svc.Name.Name, svc.Ports[0].Port)
}

// externalFrontend picks the best frontend of a port for a client on the LAN, and returns it with the address to dial.
// For a NodePort, that is a node's address. The address is invalid if no frontend is usable.
func externalFrontend(svc *model.Service, p model.Port, frontends []model.Frontend,
	nodes iter.Seq[*model.Node]) (model.Frontend, netip.AddrPort) {
	preference := []model.FrontendKind{model.LoadBalancer, model.ExternalIP, model.NodePort}
	frontends = slices.DeleteFunc(slices.Clone(frontends), func(f model.Frontend) bool {
		return f.PortName != p.Name || f.Protocol != p.Protocol || !f.Kind.IsExternal()
	})
	if len(frontends) == 0 {
		return model.Frontend{}, netip.AddrPort{}
	}

	best := slices.MinFunc(frontends, func(a, b model.Frontend) int {
		return cmp.Compare(slices.Index(preference, a.Kind), slices.Index(preference, b.Kind))
	})
	if best.Kind != model.NodePort {
		return best, best.Addr
	}

	n := servingNode(nodes, svc, best)
	if n == nil {
		return best, netip.AddrPort{}
	}
	return best, netip.AddrPortFrom(n.Addr(best.Addr.Addr().Is6()), best.Addr.Port())
}

// servingNode picks the node to dial for a NodePort. It prefers a ready node that forwards external traffic, which with
// traffic policy Local requires a local endpoint. Otherwise it returns any node that has the NodePort, or nil.
func servingNode(nodes iter.Seq[*model.Node], svc *model.Service, f model.Frontend) *model.Node {
	var first *model.Node
	for n := range nodes {
		addr := n.Addr(f.Addr.Addr().Is6())
		if !addr.IsValid() || svc.IsNodePortShadowed(netip.AddrPortFrom(addr, f.Addr.Port()), f.Protocol) {
			continue
		}
		if n.Ready && model.Select(svc, f, n, model.Outside).Verdict == model.Forward {
			return n
		}
		if first == nil {
			first = n
		}
	}
	return first
}

// guessScheme guesses the URL scheme of a port, since a Service need not declare its application protocol.
func guessScheme(p model.Port) string {
	switch {
	case p.Protocol != model.TCP:
		return p.Protocol.String()
	case p.Port == 443 || p.Name == "https" || p.AppProtocol == "https":
		return "https"
	}
	return "http"
}
