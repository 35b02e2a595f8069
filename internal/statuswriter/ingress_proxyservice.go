package statuswriter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/statuswriter/proxyservice"
)

// ProxyService is the Service of type LoadBalancer in front of the proxies. It exists while there is an Ingress to
// serve, so that it takes no address before.
var ProxyService = model.IngressService

// ProxyServiceTargetPorts are the target ports of the Service if manifests have it. They differ from its own ports, so
// that it leads to the proxies also where another program has port 80 or 443 of a node.
var ProxyServiceTargetPorts = routes.Ports{HTTP: 10080, HTTPS: 10443}

// frontManager owns what is written here. Its label marks objects that may be deleted again.
const frontManager = "minato-ingress"

const managedBy = "app.kubernetes.io/managed-by"

// ingressFront is a front of Ingresses, as it should be.
type ingressFront struct {
	name  model.ServiceName
	class string      // empty: the shared address
	ports []frontPort // frontPorts, and then those of HTTP/3 and of streams
	nodes []proxy
}

// owns reports whether a Service with the name of the front may be changed. For a class, users may create it.
func (f ingressFront) owns(svc *corev1.Service) bool {
	return createdHere(svc) || (f.class != "" && len(svc.Spec.Selector) == 0)
}

func createdHere(svc *corev1.Service) bool { return svc.Labels[managedBy] == frontManager }

// initial returns the Service with the fields that are set only once. Policy Local keeps the client's address, since
// each node's proxy is that node's own endpoint. It needs no NodePorts, because the proxies have ports of the nodes.
func (f ingressFront) initial() *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{
			Name:        f.name.Name,
			Namespace:   f.name.Namespace,
			Labels:      map[string]string{managedBy: frontManager},
			Annotations: map[string]string{model.LastAddressAnnotation: "true"},
		},
		Spec: corev1.ServiceSpec{
			Type:                          corev1.ServiceTypeLoadBalancer,
			ExternalTrafficPolicy:         corev1.ServiceExternalTrafficPolicyLocal,
			AllocateLoadBalancerNodePorts: new(false),
			IPFamilyPolicy:                new(corev1.IPFamilyPolicyPreferDualStack),
		},
	}
}

// fill gives an empty slice its ports and endpoints. All nodes have the same ports, because only the one node of
// --host can have unusual ones.
func (f ingressFront) fill(slice *discoveryv1.EndpointSlice) {
	ports := slices.Clone(f.ports)
	for _, n := range f.nodes {
		copy(ports, httpPorts(n.ports))
		if i := slices.Index(f.ports, http3Port); i >= 0 {
			ports[i].target = n.ports.HTTPS
		}
		if a := n.Addr(slice.AddressType == discoveryv1.AddressTypeIPv6); a.IsValid() {
			slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
				Addresses:  []string{a.String()},
				NodeName:   new(n.Name),
				Conditions: discoveryv1.EndpointConditions{Ready: new(true)},
			})
		}
	}

	for _, p := range ports {
		slice.Ports = append(slice.Ports,
			discoveryv1.EndpointPort{
				Name:     &p.name,
				Port:     new(int32(p.target)),
				Protocol: new(proxyservice.APIProtocol(p.protocol)),
			})
	}
}

// sliceNames returns the names of a front's EndpointSlices for IPv4 and IPv6. Those of classes have a dot, so no class
// has the name of another's.
func sliceNames(n model.ServiceName) []string {
	if n == ProxyService {
		return []string{n.Name, n.Name + "-ipv6"}
	}
	return []string{n.Name + ".ipv4", n.Name + ".ipv6"}
}

// ingressFronts decides which fronts the Ingresses need where no manifest has them.
type ingressFronts struct {
	writer       proxyservice.Writer
	servesTarget func(node string, port uint16) (listening, known bool)
	targets      map[string]routes.Ports // the last ones of each class; the snapshot may lack the Service that has them
}

// reconcileShared makes the Service of the shared address as it should be, or deletes it.
func (fs *ingressFronts) reconcileShared(ctx context.Context, s *model.Snapshot, plan *routes.Plan,
	nodes []proxy) error {
	have := s.Service(ProxyService)
	switch {
	case plan.Empty() && have == nil:
		return nil
	case plan.Empty() && !customized(have):
		return fs.delete(ctx, ProxyService)
	}

	f := ingressFront{name: ProxyService, ports: httpPorts(routes.DefaultPorts), nodes: nodes}
	if plan.Port(routes.IngressPort(true)).HTTP3 {
		f.ports = append(f.ports, http3Port)
	}

	for _, c := range s.TakenOverConfigs {
		if c.Placement != model.AtDedicatedAddress {
			f.ports = append(f.ports, streamPorts(s, c)...)
		}
	}
	return fs.write(ctx, f, have)
}

// customized reports whether a new Service would let more clients in than this one, get another address than the
// user has chosen, or lose direct server return.
func customized(svc *model.Service) bool {
	return len(svc.SourceRanges)+len(svc.LoadBalancer.Addrs) > 0 || svc.LoadBalancer.Pool != "" || svc.DSR
}

// reconcileClasses keeps the Services of the classes with their own addresses. They exist also without an Ingress, so
// that users can choose their addresses first.
func (fs *ingressFronts) reconcileClasses(ctx context.Context, s *model.Snapshot, plan *routes.Plan) error {
	var errs []error
	for _, class := range plan.DedicatedClasses() {
		f := ingressFront{name: model.ClassService(class), class: class}
		have := s.Service(f.name)
		if have != nil && (have.Selector != "" || have.Type == model.TypeExternalName) {
			continue // it leads to something else
		}

		at := fs.chooseTargets(s, plan, class)
		if at == (routes.Ports{}) {
			continue // Plan.UnreachableReason says so
		}

		f.ports = append(httpPorts(at), streamPorts(s, s.TakenOverConfig(class))...)
		f.nodes = listening(s, have, func(node string) (routes.Ports, bool) {
			http, known := fs.servesTarget(node, at.HTTP)
			if https, _ := fs.servesTarget(node, at.HTTPS); !http || !https || at != plan.TargetPorts(class) {
				return routes.Ports{}, known
			}
			return at, known
		})
		errs = append(errs, fs.write(ctx, f, have))
	}

	for svc := range s.ClassServices() {
		if svc.LoadBalancer.Labels[managedBy] == frontManager && s.ClassOfService(svc.Name) == "" && !customized(svc) {
			errs = append(errs, fs.delete(ctx, svc.Name))
		}
	}
	return errors.Join(errs...)
}

// chooseTargets returns the target ports that the Service of a class has, or else those that it should get. They are
// zero if none are free.
func (fs *ingressFronts) chooseTargets(s *model.Snapshot, plan *routes.Plan, class string) routes.Ports {
	if at := plan.TargetPorts(class); at != (routes.Ports{}) {
		fs.targets[class] = at
		return at
	}

	used := map[uint16]bool{0: true}
	for svc := range s.ClassServices() {
		for _, p := range svc.Ports {
			number, _ := strconv.ParseUint(p.TargetPort, 10, 16)
			if svc.Name != model.ClassService(class) {
				used[uint16(number)] = true
			}
		}
	}

	for other, o := range fs.targets {
		if other != class {
			used[o.HTTP], used[o.HTTPS] = true, true
		}
	}

	at := fs.targets[class]
	for next := uint16(model.FirstClassTargetPort); used[at.HTTP] || used[at.HTTPS]; next += 2 {
		if next >= model.LastClassTargetPort {
			return routes.Ports{}
		}
		at = routes.Ports{HTTP: next, HTTPS: next + 1}
	}

	fs.targets[class] = at
	return at
}

// write writes a front where it differs from have, which may be nil. In an existing Service it changes only the ports,
// so that the settings of users stay.
func (fs *ingressFronts) write(ctx context.Context, f ingressFront, have *model.Service) error {
	current := have != nil && f.portsCurrent(have)
	had := fs.writer.ManagedSlices(have)
	var want []*discoveryv1.EndpointSlice
	for i, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
		slice := fs.writer.NewSlice(f.name, sliceNames(f.name)[i], family)
		f.fill(slice)
		if len(slice.Endpoints) > 0 || had[slice.Name] != nil {
			want = append(want, slice)
			current = current && proxyservice.IsSliceUpToDate(had[slice.Name], slice)
		}
	}

	if current {
		return nil
	}

	owned := false
	_, err := fs.writer.Write(ctx, f.initial(), func(svc *corev1.Service) bool {
		owned, svc.Spec.Ports = f.owns(svc), f.shapePorts(svc.Spec.Ports)
		return owned
	})
	if owned && (err == nil || have != nil) { // if a new port is refused, the others still need their endpoints
		err = errors.Join(err, fs.writer.WriteSlices(ctx, have, want))
	}
	if err != nil && !proxyservice.IsWriteConflict(err) {
		return fmt.Errorf("write Service %s: %w", f.name, err)
	}
	return nil
}

func (fs *ingressFronts) delete(ctx context.Context, name model.ServiceName) error {
	if err := fs.writer.Delete(ctx, name, sliceNames(name), createdHere); !proxyservice.IsWriteConflict(err) {
		return err
	}
	return nil
}

// listening returns the nodes whose proxies take the requests for a front. svc and portsOn may be nil.
func listening(s *model.Snapshot, svc *model.Service, portsOn func(node string) (routes.Ports, bool)) (nodes []proxy) {
	if portsOn == nil {
		portsOn = func(string) (routes.Ports, bool) { return routes.Ports{}, false }
	}
	for _, p := range proxyservice.ProxyNodes(s, frontPortsOf(svc), portsOn) {
		nodes = append(nodes, proxy{Node: p.Node, ports: p.Ports})
	}
	return nodes
}

// frontPortsOf returns the ports of each node's proxy that the Service has as ready endpoints; svc may be nil.
func frontPortsOf(svc *model.Service) map[string]routes.Ports {
	if svc == nil {
		return nil
	}

	byNode := map[string]routes.Ports{}
	var ports routes.Ports
	for i, port := range []*uint16{&ports.HTTP, &ports.HTTPS} {
		for b := range svc.Backends(frontPorts[i].name, model.TCP) {
			if b.Ready {
				ports = byNode[b.NodeName]
				*port = b.Addr.Port()
				byNode[b.NodeName] = ports
			}
		}
	}
	return byNode
}
