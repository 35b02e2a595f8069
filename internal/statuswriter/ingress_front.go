package statuswriter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	applydiscoveryv1 "k8s.io/client-go/applyconfigurations/discovery/v1"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/source"
)

// Front is the Service of type LoadBalancer in front of the proxies. It exists while there is an Ingress to serve, so
// that it takes no address before.
var Front = model.IngressService

// FrontPorts are the target ports of the Service if manifests have it. They differ from its own ports, so that it leads
// to the proxies also where another program has port 80 or 443 of a node.
var FrontPorts = routes.Ports{HTTP: 10080, HTTPS: 10443}

// frontManager owns what is written here. Its label marks objects that may be deleted again.
const frontManager = "minato-ingress"

const managedBy = "app.kubernetes.io/managed-by"

// front is a Service in front of the proxies, as it should be.
type front struct {
	name  model.ServiceName
	class string      // empty: the shared address
	ports []frontPort // frontPorts, and then those of streams
	nodes []proxy
}

// targetOn returns where the proxy of a node listens for the port with an index.
func (f front) targetOn(n proxy, port int) uint16 {
	if port < len(frontPorts) {
		return []uint16{n.ports.HTTP, n.ports.HTTPS}[port]
	}
	return f.ports[port].target
}

// owns reports whether a Service with the name of the front may be changed. For a class, users may create it.
func (f front) owns(svc *corev1.Service) bool {
	return svc.Labels[managedBy] == frontManager || f.class != "" && len(svc.Spec.Selector) == 0
}

// frontSlice holds the endpoints of one IP family: a slice has one, and no other later.
type frontSlice struct {
	ipv6 bool
	name string
	kind discoveryv1.AddressType
}

// endpoint is a port of a proxy, by its name at the Service.
type endpoint struct {
	port string
	at   netip.AddrPort
}

func compareEndpoints(a, b endpoint) int {
	return cmp.Or(strings.Compare(a.port, b.port), a.at.Compare(b.at))
}

// slicesOf returns the EndpointSlices of a front. Those of classes have a dot, so no class has the name of another's.
func slicesOf(n model.ServiceName) []frontSlice {
	v4, v6 := n.Name+".ipv4", n.Name+".ipv6"
	if n == Front {
		v4, v6 = n.Name, n.Name+"-ipv6"
	}
	return []frontSlice{{false, v4, discoveryv1.AddressTypeIPv4}, {true, v6, discoveryv1.AddressTypeIPv6}}
}

// sharedFront makes the Service of the shared address as it should be, or deletes it.
func (w *IngressWriter) sharedFront(ctx context.Context, s *model.Snapshot, nodes []proxy) error {
	have := s.Service(Front)
	switch {
	case w.plan.Empty() && have == nil:
		return nil
	case w.plan.Empty() && !customized(have):
		return w.deleteFront(ctx, Front)
	}
	f := front{name: Front, ports: httpPorts(routes.UsualPorts), nodes: nodes}
	for _, c := range s.Controllers {
		if c.Placement != model.AtOwnAddress {
			f.ports = append(f.ports, streamPorts(s, c)...)
		}
	}
	return w.writeFront(ctx, f, have)
}

// customized reports whether a new Service would let more clients in than this one, or get another address than the
// user has chosen.
func customized(svc *model.Service) bool {
	return len(svc.SourceRanges)+len(svc.LoadBalancer.Addrs) > 0 || svc.LoadBalancer.Pool != ""
}

// writeFront writes a Service and its endpoints where they differ. have may be nil.
func (w *IngressWriter) writeFront(ctx context.Context, f front, have *model.Service) (err error) {
	if have == nil {
		if err := w.createFront(ctx, f); err != nil {
			return err
		}
	} else if !f.portsCurrent(have) {
		err = w.updatePorts(ctx, f) // if it fails, the other ports still need their endpoints
	}
	for _, slice := range slicesOf(f.name) {
		if !slices.Equal(slice.want(f), slice.have(f, have)) {
			err = errors.Join(err, w.applyEndpoints(ctx, f, slice))
		}
	}
	return err
}

// want is where the proxies listen in the family, sorted.
func (s frontSlice) want(f front) (all []endpoint) {
	for _, n := range f.nodes {
		for i, p := range f.ports {
			if a := n.Addr(s.ipv6); a.IsValid() {
				all = append(all, endpoint{p.name, netip.AddrPortFrom(a, f.targetOn(n, i))})
			}
		}
	}
	slices.SortFunc(all, compareEndpoints)
	return all
}

// have is what the Service has, sorted; it may be nil.
func (s frontSlice) have(f front, svc *model.Service) (all []endpoint) {
	if svc == nil {
		return nil
	}
	for _, p := range f.ports {
		for b := range svc.Backends(p.name, p.protocol) {
			if b.Addr.Addr().Is6() == s.ipv6 {
				all = append(all, endpoint{p.name, b.Addr})
			}
		}
	}
	slices.SortFunc(all, compareEndpoints)
	return all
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

// createFront creates the Service. Policy Local keeps the client's address, since each node's proxy is that node's own
// endpoint. The Service needs no NodePorts, because the proxies have ports of the nodes already, and has an address of
// each family that the cluster has. A Service of that name that is not ours stays as it is.
func (w *IngressWriter) createFront(ctx context.Context, f front) error {
	no, families := false, corev1.IPFamilyPolicyPreferDualStack
	svc := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{
			Name: f.name.Name, Namespace: f.name.Namespace,
			Labels:      map[string]string{managedBy: frontManager},
			Annotations: map[string]string{source.LastAddressAnnotation: "true"},
		},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal,
			AllocateLoadBalancerNodePorts: &no, IPFamilyPolicy: &families,
		},
	}
	svc.Spec.Ports = f.shapePorts(nil)
	_, err := w.cfg.Client.CoreV1().Services(f.name.Namespace).Create(ctx, svc,
		metav1.CreateOptions{FieldManager: frontManager})
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("create Service %s: %w", f.name, err)
	}
	return nil
}

// updatePorts changes only the ports of the Service, so that everything stays that users have set.
func (w *IngressWriter) updatePorts(ctx context.Context, f front) error {
	services := w.cfg.Client.CoreV1().Services(f.name.Namespace)
	svc, err := services.Get(ctx, f.name.Name, metav1.GetOptions{})
	if err == nil && f.owns(svc) {
		if ports := f.shapePorts(svc.Spec.Ports); !reflect.DeepEqual(ports, svc.Spec.Ports) {
			svc.Spec.Ports = ports
			_, err = services.Update(ctx, svc, metav1.UpdateOptions{FieldManager: frontManager})
		}
	}
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) { // then another snapshot follows
		return fmt.Errorf("write the ports of Service %s: %w", f.name, err)
	}
	return nil
}

func (w *IngressWriter) applyEndpoints(ctx context.Context, f front, s frontSlice) error {
	slice := applydiscoveryv1.EndpointSlice(s.name, f.name.Namespace).
		WithLabels(map[string]string{discoveryv1.LabelServiceName: f.name.Name, discoveryv1.LabelManagedBy: frontManager}).
		WithAddressType(s.kind)
	for i, p := range f.ports {
		if len(f.nodes) > 0 {
			p.target = f.targetOn(f.nodes[0], i) // the same on all nodes, because only the one node of --host can have others
		}
		slice.WithPorts(applydiscoveryv1.EndpointPort().WithName(p.name).WithPort(int32(p.target)).
			WithProtocol(apiProtocol(p.protocol)))
	}
	for _, n := range f.nodes {
		if a := n.Addr(s.ipv6); a.IsValid() {
			slice.WithEndpoints(applydiscoveryv1.Endpoint().WithAddresses(a.String()).WithNodeName(n.Name).
				WithConditions(applydiscoveryv1.EndpointConditions().WithReady(true)))
		}
	}
	svc, err := w.cfg.Client.CoreV1().Services(f.name.Namespace).Get(ctx, f.name.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil // the next snapshot says so, and it is made anew
	}
	if err == nil && !f.owns(svc) {
		return nil
	}
	if err == nil {
		_, err = w.cfg.Client.DiscoveryV1().EndpointSlices(f.name.Namespace).Apply(ctx, slice,
			metav1.ApplyOptions{FieldManager: frontManager, Force: true})
	}
	if err != nil {
		return fmt.Errorf("write the endpoints of Service %s: %w", f.name, err)
	}
	return nil
}

// deleteFront deletes what createFront and applyEndpoints have made.
func (w *IngressWriter) deleteFront(ctx context.Context, name model.ServiceName) error {
	services := w.cfg.Client.CoreV1().Services(name.Namespace)
	svc, err := services.Get(ctx, name.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) || err == nil && svc.Labels[managedBy] != frontManager {
		return nil
	}
	if err == nil {
		err = services.Delete(ctx, name.Name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &svc.UID}})
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete Service %s: %w", name, err)
	}
	for _, f := range slicesOf(name) {
		err := w.cfg.Client.DiscoveryV1().EndpointSlices(name.Namespace).Delete(ctx, f.name, metav1.DeleteOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("delete the endpoints of Service %s: %w", name, err)
		}
	}
	return nil
}
