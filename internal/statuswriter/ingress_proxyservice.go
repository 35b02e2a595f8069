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

// ingressFieldManager owns what is written here. Its label marks objects that may be deleted again.
const ingressFieldManager = "minato-ingress"

const managedByLabel = "app.kubernetes.io/managed-by"

// desiredService is a front of Ingresses, as it should be.
type desiredService struct {
	name  model.ServiceName
	class string        // empty: the shared address
	ports []servicePort // httpServicePorts, and then those of HTTP/3 and of streams
	nodes []proxyNode
}

// mayModify reports whether a Service with the name of the front may be changed. For a class, users may create it.
func (d desiredService) mayModify(svc *corev1.Service) bool {
	return isManagedService(svc) || (d.class != "" && len(svc.Spec.Selector) == 0)
}

func isManagedService(svc *corev1.Service) bool {
	return svc.Labels[managedByLabel] == ingressFieldManager
}

// newService returns the Service with the fields that are set only once. Policy Local keeps the client's address, since
// each node's proxy is that node's own endpoint. It needs no NodePorts, because the proxies have ports of the nodes.
func (d desiredService) newService() *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{
			Name:        d.name.Name,
			Namespace:   d.name.Namespace,
			Labels:      map[string]string{managedByLabel: ingressFieldManager},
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

// fillSlice gives an empty slice its ports and endpoints. All nodes have the same ports, because only the one node of
// --host can have unusual ones.
func (d desiredService) fillSlice(slice *discoveryv1.EndpointSlice) {
	ports := slices.Clone(d.ports)
	for _, n := range d.nodes {
		copy(ports, httpPorts(n.ports))
		if i := slices.Index(d.ports, http3Port); i >= 0 {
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

// serviceReconciler decides which fronts the Ingresses need where no manifest has them.
type serviceReconciler struct {
	writer              proxyservice.Writer
	listensOnTargetPort func(node string, port uint16) (listening, known bool)
	targetsByClass      map[string]routes.Ports // the last ones of each class; the snapshot may lack the Service that has them
}

// reconcileShared makes the Service of the shared address as it should be, or deletes it.
func (r *serviceReconciler) reconcileShared(ctx context.Context, s *model.Snapshot, plan *routes.Plan,
	nodes []proxyNode) error {
	existing := s.Service(ProxyService)
	switch {
	case plan.Empty() && existing == nil:
		return nil
	case plan.Empty() && !isCustomized(existing):
		return r.deleteService(ctx, ProxyService)
	}

	desired := desiredService{name: ProxyService, ports: httpPorts(routes.DefaultPorts), nodes: nodes}
	if plan.Port(routes.IngressPort(true)).HTTP3 {
		desired.ports = append(desired.ports, http3Port)
	}

	for _, c := range s.TakenOverConfigs {
		if c.Placement != model.AtDedicatedAddress {
			desired.ports = append(desired.ports, streamPorts(s, c)...)
		}
	}
	return r.writeService(ctx, desired, existing)
}

// isCustomized reports whether a new Service would let more clients in than this one, get another address than the
// user has chosen, or lose direct server return.
func isCustomized(svc *model.Service) bool {
	return len(svc.SourceRanges)+len(svc.LoadBalancer.Addrs) > 0 || svc.LoadBalancer.Pool != "" || svc.DSR
}

// reconcileClasses keeps the Services of the classes with their own addresses. They exist also without an Ingress, so
// that users can choose their addresses first.
func (r *serviceReconciler) reconcileClasses(ctx context.Context, s *model.Snapshot, plan *routes.Plan) error {
	var errs []error
	for _, class := range plan.DedicatedClasses() {
		desired := desiredService{name: model.ClassService(class), class: class}
		existing := s.Service(desired.name)
		if existing != nil && (existing.Selector != "" || existing.Type == model.TypeExternalName) {
			continue // it leads to something else
		}

		targets := r.chooseTargetPorts(s, plan, class)
		if targets == (routes.Ports{}) {
			continue // Plan.UnreachableReason says so
		}

		desired.ports = append(httpPorts(targets), streamPorts(s, s.TakenOverConfig(class))...)
		desired.nodes = listeningNodes(s, existing, func(node string) (routes.Ports, bool) {
			http, known := r.listensOnTargetPort(node, targets.HTTP)
			if https, _ := r.listensOnTargetPort(node, targets.HTTPS); !http || !https || targets != plan.TargetPorts(class) {
				return routes.Ports{}, known
			}
			return targets, known
		})
		errs = append(errs, r.writeService(ctx, desired, existing))
	}

	for svc := range s.ClassServices() {
		if svc.LoadBalancer.Labels[managedByLabel] == ingressFieldManager && s.ClassOfService(svc.Name) == "" && !isCustomized(svc) {
			errs = append(errs, r.deleteService(ctx, svc.Name))
		}
	}
	return errors.Join(errs...)
}

// chooseTargetPorts returns the target ports that the Service of a class has, or else those that it should get. They are
// zero if none are free.
func (r *serviceReconciler) chooseTargetPorts(s *model.Snapshot, plan *routes.Plan, class string) routes.Ports {
	if targets := plan.TargetPorts(class); targets != (routes.Ports{}) {
		r.targetsByClass[class] = targets
		return targets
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

	for other, o := range r.targetsByClass {
		if other != class {
			used[o.HTTP], used[o.HTTPS] = true, true
		}
	}

	targets := r.targetsByClass[class]
	for next := uint16(model.FirstClassTargetPort); used[targets.HTTP] || used[targets.HTTPS]; next += 2 {
		if next >= model.LastClassTargetPort {
			return routes.Ports{}
		}
		targets = routes.Ports{HTTP: next, HTTPS: next + 1}
	}

	r.targetsByClass[class] = targets
	return targets
}

// writeService writes a front where it differs from have, which may be nil. In an existing Service it changes only the ports,
// so that the settings of users stay.
func (r *serviceReconciler) writeService(ctx context.Context, desired desiredService, existing *model.Service) error {
	upToDate := existing != nil && desired.portsUpToDate(existing)
	existingSlices := r.writer.ManagedSlices(existing)
	var want []*discoveryv1.EndpointSlice
	for i, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
		slice := r.writer.NewSlice(desired.name, sliceNames(desired.name)[i], family)
		desired.fillSlice(slice)
		if len(slice.Endpoints) > 0 || existingSlices[slice.Name] != nil {
			want = append(want, slice)
			upToDate = upToDate && proxyservice.IsSliceUpToDate(existingSlices[slice.Name], slice)
		}
	}

	if upToDate {
		return nil
	}

	owned := false
	_, err := r.writer.Write(ctx, desired.newService(), func(svc *corev1.Service) bool {
		owned, svc.Spec.Ports = desired.mayModify(svc), desired.mergePorts(svc.Spec.Ports)
		return owned
	})
	if owned && (err == nil || existing != nil) { // if a new port is refused, the others still need their endpoints
		err = errors.Join(err, r.writer.WriteSlices(ctx, existing, want))
	}
	if err != nil && !proxyservice.IsWriteConflict(err) {
		return fmt.Errorf("write Service %s: %w", desired.name, err)
	}
	return nil
}

func (r *serviceReconciler) deleteService(ctx context.Context, name model.ServiceName) error {
	if err := r.writer.Delete(ctx, name, sliceNames(name), isManagedService); !proxyservice.IsWriteConflict(err) {
		return err
	}
	return nil
}

// listeningNodes returns the nodes whose proxies take the requests for a front. svc and portsOn may be nil.
func listeningNodes(s *model.Snapshot, svc *model.Service, portsOn func(node string) (routes.Ports, bool)) (nodes []proxyNode) {
	if portsOn == nil {
		portsOn = func(string) (routes.Ports, bool) { return routes.Ports{}, false }
	}
	for _, p := range proxyservice.ProxyNodes(s, readyPortsByNode(svc), portsOn) {
		nodes = append(nodes, proxyNode{Node: p.Node, ports: p.Ports})
	}
	return nodes
}

// readyPortsByNode returns the ports of each node's proxy that the Service has as ready endpoints; svc may be nil.
func readyPortsByNode(svc *model.Service) map[string]routes.Ports {
	if svc == nil {
		return nil
	}

	byNode := map[string]routes.Ports{}
	var ports routes.Ports
	for i, port := range []*uint16{&ports.HTTP, &ports.HTTPS} {
		for b := range svc.Backends(httpServicePorts[i].name, model.TCP) {
			if b.Ready {
				ports = byNode[b.NodeName]
				*port = b.Addr.Port()
				byNode[b.NodeName] = ports
			}
		}
	}
	return byNode
}
