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

// ProxyService names the LoadBalancer Service that exposes the Ingress proxies. It is created only when there is an
// Ingress to serve, so that it does not use up an address before then.
var ProxyService = model.IngressService

// ProxyServiceTargetPorts are the target ports of ProxyService when it is installed from manifests. They are not 80 and
// 443, so that the Service works even if another process has bound those ports on a node.
var ProxyServiceTargetPorts = routes.Ports{HTTP: 10080, HTTPS: 10443}

// ingressFieldManager is the field manager for Ingress statuses and proxy Services. It is also the value of
// managedByLabel on the objects that minato created and may delete.
const ingressFieldManager = "minato-ingress"

const managedByLabel = "app.kubernetes.io/managed-by"

// desiredService is the desired state of a Service that exposes the Ingress proxies.
type desiredService struct {
	name  model.ServiceName
	class string        // the IngressClass served; empty for the main proxy Service
	ports []servicePort // HTTP and HTTPS first, then HTTP/3 and stream ports
	nodes []proxyNode
}

// mayModify reports whether minato may change svc. It may change the Services that it has created. For an IngressClass
// with its own Service, it may also change a selectorless Service that the user has created.
func (d desiredService) mayModify(svc *corev1.Service) bool {
	return isManagedService(svc) || (d.class != "" && len(svc.Spec.Selector) == 0)
}

func isManagedService(svc *corev1.Service) bool {
	return svc.Labels[managedByLabel] == ingressFieldManager
}

// newService returns the Service with the fields that are set only on creation. Traffic policy Local preserves the
// client IP, because each node's proxy is a local endpoint. NodePorts are not needed, because the proxies listen on the
// nodes directly.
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

// fillSlice adds the ports and endpoints to an empty EndpointSlice. All nodes can share one list of ports: a proxy uses
// non-default ports only with --host, where there is a single node.
func (d desiredService) fillSlice(slice *discoveryv1.EndpointSlice) {
	ports := slices.Clone(d.ports)
	for _, n := range d.nodes {
		// Replace the HTTP and HTTPS ports, which come first, with those that the node's proxy listens on.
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

	// A connection that another node forwards would reach the pod with the hostPort instead of the proxy.
	if slices.ContainsFunc(d.nodes, func(n proxyNode) bool { return n.hasPortConflict }) {
		proxyservice.PreferSameNode(slice.Endpoints)
	}

	for _, p := range ports {
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{
			Name:     &p.name,
			Port:     new(int32(p.target)),
			Protocol: new(proxyservice.APIProtocol(p.protocol)),
		})
	}
}

// sliceNames returns the names of the IPv4 and IPv6 EndpointSlices of a proxy Service. For the Service of a class, the
// suffix follows a dot, which Service names cannot contain. So the names of two classes never collide.
func sliceNames(n model.ServiceName) []string {
	if n == ProxyService {
		return []string{n.Name, n.Name + "-ipv6"}
	}
	return []string{n.Name + ".ipv4", n.Name + ".ipv6"}
}

// serviceReconciler creates, updates and deletes the Ingress proxy Services that no manifest provides.
type serviceReconciler struct {
	writer              proxyservice.Writer
	listensOnTargetPort func(node string, port uint16) (listening, known bool)
	targetPortsByClass  map[string]routes.Ports // remembered because the snapshot may not show a new Service yet
}

// reconcileSharedService creates or updates the main proxy Service, which all classes without their own Service share.
// If there are no Ingresses, it deletes the Service, unless the user has customized it.
func (r *serviceReconciler) reconcileSharedService(ctx context.Context, s *model.Snapshot, plan *routes.Plan,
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

// isCustomized reports whether svc has user settings that deleting it would lose: source ranges, a requested address or
// pool, or direct server return.
func isCustomized(svc *model.Service) bool {
	return len(svc.SourceRanges)+len(svc.LoadBalancer.Addrs) > 0 || svc.LoadBalancer.Pool != "" || svc.DSR
}

// reconcileClassServices manages the Services of the IngressClasses that have their own IP. These Services exist even
// without an Ingress, so that users can choose their addresses in advance.
func (r *serviceReconciler) reconcileClassServices(ctx context.Context, s *model.Snapshot, plan *routes.Plan) error {
	var errs []error
	for _, class := range plan.DedicatedClasses() {
		desired := desiredService{name: model.ClassService(class), class: class}
		existing := s.Service(desired.name)
		if existing != nil && (existing.Selector != "" || existing.Type == model.TypeExternalName) {
			continue // the user has pointed the Service at other backends
		}

		targets := r.chooseTargetPorts(s, plan, class)
		if targets == (routes.Ports{}) {
			continue // no ports are free, which Plan.UnreachableReason reports
		}

		desired.ports = append(httpPorts(targets), streamPorts(s, s.TakenOverConfig(class))...)
		desired.nodes = listeningNodes(s, existing, func(node string) (routes.Ports, bool) {
			httpListening, known := r.listensOnTargetPort(node, targets.HTTP)
			httpsListening, _ := r.listensOnTargetPort(node, targets.HTTPS)
			// A node becomes an endpoint only if its proxy listens on both ports, and the plan assigns them to this class.
			if !httpListening || !httpsListening || targets != plan.TargetPorts(class) {
				return routes.Ports{}, known
			}
			return targets, known
		})
		errs = append(errs, r.writeService(ctx, desired, existing))
	}

	// Delete the Services of classes that no longer have a dedicated address, unless the user has customized them.
	for svc := range s.ClassServices() {
		managed := svc.LoadBalancer.Labels[managedByLabel] == ingressFieldManager
		if managed && s.ClassOfService(svc.Name) == "" && !isCustomized(svc) {
			errs = append(errs, r.deleteService(ctx, svc.Name))
		}
	}
	return errors.Join(errs...)
}

// chooseTargetPorts returns the current target ports of a class's Service, or picks a free pair if it has none. It
// returns zero ports if no pair is free.
func (r *serviceReconciler) chooseTargetPorts(s *model.Snapshot, plan *routes.Plan, class string) routes.Ports {
	if targets := plan.TargetPorts(class); targets != (routes.Ports{}) {
		r.targetPortsByClass[class] = targets
		return targets
	}

	// Collect the ports of the other classes. Port 0 is marked as used, so that the loop below replaces unset ports.
	used := map[uint16]bool{0: true}
	for svc := range s.ClassServices() {
		for _, p := range svc.Ports {
			number, _ := strconv.ParseUint(p.TargetPort, 10, 16)
			if svc.Name != model.ClassService(class) {
				used[uint16(number)] = true
			}
		}
	}

	for other, o := range r.targetPortsByClass {
		if other != class {
			used[o.HTTP], used[o.HTTPS] = true, true
		}
	}

	// Keep the pair chosen earlier if it is still free. Otherwise take the first free pair.
	targets := r.targetPortsByClass[class]
	for next := uint16(model.FirstClassTargetPort); used[targets.HTTP] || used[targets.HTTPS]; next += 2 {
		if next >= model.LastClassTargetPort {
			return routes.Ports{}
		}
		targets = routes.Ports{HTTP: next, HTTPS: next + 1}
	}

	r.targetPortsByClass[class] = targets
	return targets
}

// writeService creates or updates a proxy Service and its EndpointSlices, unless they are up to date. existing may be
// nil. Only the ports of an existing Service are changed, so that user settings are preserved.
func (r *serviceReconciler) writeService(ctx context.Context, desired desiredService, existing *model.Service) error {
	upToDate := existing != nil && desired.portsUpToDate(existing)
	existingSlices := r.writer.ManagedSlices(existing)
	var want []*discoveryv1.EndpointSlice
	for i, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
		slice := r.writer.NewSlice(desired.name, sliceNames(desired.name)[i], family)
		desired.fillSlice(slice)
		// Skip a slice without endpoints, unless it already exists and has to be emptied.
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
		owned = desired.mayModify(svc)
		svc.Spec.Ports = desired.mergePorts(svc.Spec.Ports)
		return owned
	})
	if owned && (err == nil || existing != nil) { // even if a new port is rejected, the other ports need endpoints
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

// listeningNodes returns the nodes whose proxies accept requests for a proxy Service. svc and portsOn may be nil.
func listeningNodes(
	s *model.Snapshot, svc *model.Service, portsOn func(node string) (routes.Ports, bool),
) (nodes []proxyNode) {
	if portsOn == nil {
		portsOn = func(string) (routes.Ports, bool) { return routes.Ports{}, false }
	}
	for _, p := range proxyservice.ProxyNodes(s, readyPortsByNode(svc), portsOn) {
		nodes = append(nodes, proxyNode{Node: p.Node, ports: p.Ports})
	}
	return nodes
}

// readyPortsByNode returns the HTTP and HTTPS ports of the ready endpoints of svc, by node name. svc may be nil.
func readyPortsByNode(svc *model.Service) map[string]routes.Ports {
	if svc == nil {
		return nil
	}

	byNode := map[string]routes.Ports{}
	for b := range svc.Backends(httpServicePorts[0].name, model.TCP) {
		if b.Ready {
			byNode[b.NodeName] = routes.Ports{HTTP: b.Addr.Port()}
		}
	}

	for b := range svc.Backends(httpServicePorts[1].name, model.TCP) {
		if b.Ready {
			ports := byNode[b.NodeName]
			ports.HTTPS = b.Addr.Port()
			byNode[b.NodeName] = ports
		}
	}
	return byNode
}
