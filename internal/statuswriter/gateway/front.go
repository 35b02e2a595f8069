package gateway

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/source"
)

const (
	// manager is the field manager, and the value of the labels managed-by.
	manager = model.GatewayManager
	// These annotations list the keys that were set for the Gateway, so that they can be removed again.
	labelsAnnotation      = "minato.io/gateway-labels"
	annotationsAnnotation = "minato.io/gateway-annotations"

	addressesAnnotation = "metallb.io/loadBalancerIPs"
)

// front is what the writer remembers of the Service in front of a Gateway.
type front struct {
	uid     string              // of the Gateway
	ports   []model.GatewayPort // with the targets that the Service has now
	targets map[string]uint16   // of the Service, by the names of its ports; nil: unknown
	written time.Time           // when the Service was last written
	problem string              // why the Service cannot be as it should
	// exhausted says that a port got no target, because none was free.
	exhausted bool
	// refusal is the first error of the writes that are failing. If each attempt put its own text into the status, that
	// change would cause the next attempt.
	refusal model.Condition
	sets    []*model.ListenerSet // whose status says that the Gateway exists
}

// reconcileFront creates, repairs or deletes the Service of a served Gateway, and its EndpointSlices.
func (w *Writer) reconcileFront(ctx context.Context, s *model.Snapshot, g *model.Gateway, f *front) error {
	name := model.FrontOf(g.Ref.ObjectName)
	have := s.Service(name)
	f.ports, f.problem, f.exhausted = slices.Clone(g.Ports), "", false
	refusal := f.refusal
	f.refusal = model.Condition{}
	accepted, _ := g.Conditions.Get(model.Accepted)
	switch {
	case have != nil && have.GatewayUID != g.UID:
		f.problem = nameTaken(name)
		w.hold(f, nil)
		return w.reconcileSlices(ctx, have, nil)
	case len(g.Ports) > 0:
	case have == nil:
		return nil
	case accepted.True, accepted.Reason == string(gatewayv1.GatewayReasonListenersNotValid), len(have.SourceRanges) > 0:
		// The Service keeps its address and what the user has added, but leads nowhere.
		return w.reconcileSlices(ctx, have, nil)
	default:
		w.hold(f, nil)
		return w.deleteFront(ctx, have, name, g.UID)
	}
	if have != nil && frontCurrent(have, g) {
		w.hold(f, targetsOf(have))
	} else if err := w.writeFront(ctx, s, g, f); err != nil {
		if !apierrors.IsConflict(err) && !apierrors.IsAlreadyExists(err) {
			if f.refusal = refusal; refusal.Generation != g.Generation {
				f.refusal = model.Condition{Generation: g.Generation,
					Message: fmt.Sprintf("Service %s cannot be written: %v", name, err)}
			}
			f.problem = f.refusal.Message
		}
		if f.ports = slices.Clone(g.Ports); have != nil { // the ports that it has go on working
			_ = w.reconcileSlices(ctx, have, w.slicesOf(s, g, f, have)) // tried again with the Service
		}
		return fmt.Errorf("write Service %s: %w", name, err)
	}
	if have == nil { // only a snapshot with the Service shows which slices it has
		return nil
	}
	return w.reconcileSlices(ctx, have, w.slicesOf(s, g, f, have))
}

func nameTaken(n model.ServiceName) string {
	return fmt.Sprintf("Service %s exists, but does not belong to this Gateway; delete that Service", n)
}

// frontCurrent reports whether a Service is as shapeFront would make it.
func frontCurrent(have *model.Service, g *model.Gateway) bool {
	if slices.ContainsFunc(g.Ports, lacksTarget) {
		return false
	}
	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Labels: maps.Clone(have.LoadBalancer.Labels),
		Annotations: maps.Clone(have.GatewayAnnotations)}}
	svc.Spec.ClusterIPs, svc.Spec.LoadBalancerSourceRanges = texts(have.ClusterIPs), texts(have.SourceRanges)
	shapeFront(svc, g, g.Ports)
	want := source.Service(svc)
	return have.Type == want.Type && have.Selector == "" && have.ExternalTrafficPolicy == want.ExternalTrafficPolicy &&
		maps.Equal(have.LoadBalancer.Labels, svc.Labels) && maps.Equal(have.GatewayAnnotations, svc.Annotations) &&
		slices.Equal(have.SourceRanges, want.SourceRanges) &&
		slices.EqualFunc(have.Ports, want.Ports, func(a, b model.Port) bool { a.NodePort = 0; return a == b })
}

func lacksTarget(p model.GatewayPort) bool { return p.Proxied && p.Target == 0 }

func (w *Writer) writeFront(ctx context.Context, s *model.Snapshot, g *model.Gateway, f *front) error {
	if err := w.gateways.limit.Wait(ctx); err != nil {
		return err
	}
	name := model.FrontOf(g.Ref.ObjectName)
	services := w.cfg.Client.CoreV1().Services(name.Namespace)
	live, err := services.Get(ctx, name.Name, metav1.GetOptions{})
	missing := apierrors.IsNotFound(err)
	if missing {
		live = w.newFront(s, g)
	} else if err != nil {
		return err
	}
	has := source.Service(live)
	if has.GatewayUID != g.UID {
		f.problem = nameTaken(name)
		return nil
	}
	w.assignTargets(s, g, f, targetsOf(&has.Service))
	svc := live.DeepCopy()
	shapeFront(svc, g, slices.DeleteFunc(slices.Clone(f.ports), lacksTarget))
	switch {
	case len(svc.Spec.Ports) == 0: // no target is free, and a Service needs a port
		return nil
	case missing:
		_, err = services.Create(ctx, svc, metav1.CreateOptions{FieldManager: manager})
		f.written = time.Now()
	case !reflect.DeepEqual(svc, live):
		_, err = services.Update(ctx, svc, metav1.UpdateOptions{FieldManager: manager})
		f.written = time.Now()
	}
	if err == nil {
		w.hold(f, targetsOf(&source.Service(svc).Service))
	}
	return err
}

// newFront returns a Service with the fields that are set only once. On a cluster, it asks for the same load balancer
// as the Service of the proxies. Only minato and MetalLB are known to need no NodePorts.
func (w *Writer) newFront(s *model.Snapshot, g *model.Gateway) *corev1.Service {
	name := model.FrontOf(g.Ref.ObjectName)
	nodePorts, class := w.cfg.Proxies != model.ServiceName{}, ""
	if s.LoadBalancing != nil {
		class = s.LoadBalancing.Class
	}
	if own := s.Service(w.cfg.Proxies); own != nil && own.Type == model.TypeLoadBalancer {
		author := own.LoadBalancer.Author
		nodePorts = len(own.LoadBalancerAddrs) == 0 || author != model.ByMinato && author != model.ByMetalLB
		class = own.LoadBalancer.Class
	}
	svc := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name, OwnerReferences: ownedBy(g)},
		Spec: corev1.ServiceSpec{AllocateLoadBalancerNodePorts: &nodePorts,
			IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack)},
	}
	if class != "" {
		svc.Spec.LoadBalancerClass = &class
	}
	return svc
}

func ownedBy(g *model.Gateway) []metav1.OwnerReference {
	return []metav1.OwnerReference{{APIVersion: gatewayv1.GroupVersion.String(), Kind: model.KindGateway,
		Name: g.Ref.Name, UID: types.UID(g.UID), Controller: new(true)}}
}

// shapeFront sets the fields of a Service that follow from its Gateway, and leaves all others as they are.
func shapeFront(svc *corev1.Service, g *model.Gateway, ports []model.GatewayPort) {
	labels, annotations := map[string]string{}, map[string]string{source.LastAddressAnnotation: "true"}
	maps.Copy(labels, g.Labels)
	maps.Copy(annotations, g.Annotations)
	if len(g.Addresses) > 0 {
		annotations[addressesAnnotation] = strings.Join(texts(g.Addresses), ",")
	}
	const ranges = corev1.AnnotationLoadBalancerSourceRangesKey
	if delete(annotations, ranges); len(g.SourceRanges) > 0 {
		annotations[ranges] = strings.Join(texts(g.SourceRanges), ",")
		svc.Spec.LoadBalancerSourceRanges = texts(forAllFamilies(g.SourceRanges, svc.Spec.ClusterIPs))
	} else if slices.Contains(strings.Split(svc.Annotations[annotationsAnnotation], ","), ranges) {
		svc.Spec.LoadBalancerSourceRanges = nil
	}
	maps.Copy(labels, labelsOf(g))
	keys := func(m map[string]string) string { return strings.Join(slices.Sorted(maps.Keys(m)), ",") }
	oldLabels, oldAnnotations := svc.Annotations[labelsAnnotation], svc.Annotations[annotationsAnnotation]
	annotations[labelsAnnotation], annotations[annotationsAnnotation] = keys(labels), keys(annotations)
	svc.Labels = replaceKeys(svc.Labels, oldLabels, labels)
	svc.Annotations = replaceKeys(svc.Annotations, oldAnnotations, annotations)

	spec, old := &svc.Spec, svc.Spec.Ports
	spec.Type, spec.Selector, spec.ExternalName, spec.Ports = corev1.ServiceTypeLoadBalancer, nil, "", nil
	spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyCluster
	for _, p := range ports {
		port := corev1.ServicePort{Name: p.Name(), Port: int32(p.Number), TargetPort: intstr.FromInt32(int32(p.Number)),
			Protocol: corev1.Protocol(strings.ToUpper(p.Protocol.String()))}
		if p.Proxied { // Local keeps the client's address
			port.TargetPort = intstr.FromInt32(int32(p.Target))
			spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
		}
		if i := slices.IndexFunc(old, func(o corev1.ServicePort) bool { return o.Name == port.Name }); i >= 0 {
			port.NodePort = old[i].NodePort
		}
		spec.Ports = append(spec.Ports, port)
	}
	if spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyCluster {
		spec.HealthCheckNodePort = 0
	}
}

// forAllFamilies adds a range without clients for each IP family of a Service that has none, and would be open.
func forAllFamilies(ranges []netip.Prefix, clusterIPs []string) []netip.Prefix {
	for _, ip := range clusterIPs {
		nobody := netip.PrefixFrom(netip.IPv4Unspecified(), 32)
		if strings.Contains(ip, ":") {
			nobody = netip.PrefixFrom(netip.IPv6Unspecified(), 128)
		}
		if !slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Addr().Is6() == nobody.Addr().Is6() }) {
			ranges = append(slices.Clip(ranges), nobody)
		}
	}
	return ranges
}

// replaceKeys removes the keys in the list old from a map, and adds those of want.
func replaceKeys(have map[string]string, old string, want map[string]string) map[string]string {
	if have == nil {
		return want
	}
	for key := range strings.SplitSeq(old, ",") {
		delete(have, key)
	}
	maps.Copy(have, want)
	return have
}

// labelsOf returns the labels of every object that is made for a Gateway.
func labelsOf(g *model.Gateway) map[string]string {
	return map[string]string{"app.kubernetes.io/managed-by": manager,
		gatewayv1.GatewayNameLabelKey: labelValue(g.Ref.Name), gatewayv1.GatewayClassNameLabelKey: labelValue(g.Class)}
}

// labelValue shortens a name that is too long for a label.
func labelValue(name string) string {
	if len(name) <= validation.LabelValueMaxLength {
		return name
	}
	return fmt.Sprintf("%s-%08x", name[:validation.LabelValueMaxLength-9], crc32.ChecksumIEEE([]byte(name)))
}

// deleteFront deletes the Service of the Gateway with a UID, and its slices. have is the Service in the snapshot, and
// may be nil.
func (w *Writer) deleteFront(ctx context.Context, have *model.Service, name model.ServiceName, uid string) error {
	if err := w.gateways.limit.Wait(ctx); err != nil {
		return err
	}
	services := w.cfg.Client.CoreV1().Services(name.Namespace)
	live, err := services.Get(ctx, name.Name, metav1.GetOptions{})
	if err == nil && source.Service(live).GatewayUID != uid {
		return nil
	}
	if err == nil && have != nil {
		err = w.reconcileSlices(ctx, have, nil)
	}
	if err == nil {
		err = services.Delete(ctx, name.Name, metav1.DeleteOptions{
			Preconditions: &metav1.Preconditions{UID: &live.UID, ResourceVersion: &live.ResourceVersion}})
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete Service %s: %w", name, err)
	}
	return nil
}
