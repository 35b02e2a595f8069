package gateway

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/util/flowcontrol"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter/proxyservice"
)

const (
	// fieldManager is the field manager, and the value of the labels managed-by.
	fieldManager   = model.GatewayManager
	managedByLabel = model.ManagedByLabel
	// These annotations list the keys that were set for the Gateway, so that they can be removed again.
	labelsAnnotation      = "minato.io/gateway-labels"
	annotationsAnnotation = "minato.io/gateway-annotations"

	addressesAnnotation = "metallb.io/loadBalancerIPs"
)

// serviceReconciler decides what the fronts of all Gateways contain, and whether they work.
type serviceReconciler struct {
	cfg         Config
	writer      proxyservice.Writer
	states      map[model.ObjectName]*serviceState // by Gateway
	targetPorts targetPortAllocator
}

func newServiceReconciler(cfg Config, limit flowcontrol.RateLimiter) *serviceReconciler {
	return &serviceReconciler{
		cfg:    cfg,
		writer: proxyservice.Writer{Client: cfg.Client, FieldManager: fieldManager, RateLimiter: limit},
		states: map[model.ObjectName]*serviceState{},
	}
}

// serviceState is what the writer remembers of the front of a Gateway.
type serviceState struct {
	gatewayUID        string              // of the Gateway
	ports             []model.GatewayPort // with the targets that the Service has now
	targetsByPortName map[string]uint16   // of the Service, by the names of its ports; nil: unknown
	writtenAt         time.Time           // when the Service was last written
	problem           string              // why the Service cannot be as it should
	// targetsExhausted says that a port got no target, because none was free.
	targetsExhausted bool
	// writeFailure is the first error of the writes that are failing. If each attempt put its own text into the status, that
	// change would cause the next attempt.
	writeFailure model.Condition
	listenerSets []*model.ListenerSet // whose status says that the Gateway exists
}

// reconcile creates, repairs or deletes the Service of a served Gateway, and its EndpointSlices.
func (fs *serviceReconciler) reconcile(ctx context.Context, s *model.Snapshot, g *model.Gateway, state *serviceState) error {
	name := model.GatewayService(g.Ref.ObjectName)
	have := s.Service(name)
	state.ports = slices.Clone(g.Ports)
	state.problem = ""
	state.targetsExhausted = false
	previousFailure := state.writeFailure
	state.writeFailure = model.Condition{}
	accepted, _ := g.Conditions.Get(model.Accepted)
	switch {
	case have != nil && have.GatewayUID != g.UID && !(have.GatewayUID == "" && hasGatewayLabels(g, have.LoadBalancer.Labels)):
		state.problem = nameTakenMessage(name)
		fs.recordTargets(state, nil)
		return fs.writer.WriteSlices(ctx, have, nil)
	case g.IsInternal() && have != nil && slices.ContainsFunc(have.Frontends, isExternalIP):
		// The chart's admission policy does not let minato remove them.
		state.problem = fmt.Sprintf("the Gateway is internal, but Service %s has externalIPs; remove them", name)
		return fs.writer.WriteSlices(ctx, have, nil)
	case len(g.Ports) > 0:
	case have == nil:
		return nil
	case accepted.True, accepted.Reason == string(gatewayv1.GatewayReasonListenersNotValid), len(have.SourceRanges) > 0,
		g.Parameters != nil: // a typo in a ConfigMap must not cost the address
		// The Service keeps its address and what the user has added, but leads nowhere.
		return fs.writer.WriteSlices(ctx, have, nil)
	default:
		fs.recordTargets(state, nil)
		return fs.deleteService(ctx, have, name, g.UID)
	}

	if have != nil && isServiceUpToDate(have, g) {
		fs.recordTargets(state, targetPortsByName(have))
	} else if err := fs.writeService(ctx, s, g, state); err != nil {
		if !proxyservice.IsWriteConflict(err) {
			state.writeFailure = previousFailure
			if previousFailure.Generation != g.Generation {
				state.writeFailure = model.Condition{
					Generation: g.Generation,
					Message:    fmt.Sprintf("Service %s cannot be written: %v", name, err),
				}
			}
			state.problem = state.writeFailure.Message
		}

		state.ports = slices.Clone(g.Ports)
		switch {
		case have == nil:
		case g.IsInternal() && have.Type != model.TypeClusterIP: // its external address must lead nowhere
			if !proxyservice.IsWriteConflict(err) {
				_ = fs.writer.WriteSlices(ctx, have, nil) // tried again with the Service
			}
		default: // the ports that it has go on working
			_ = fs.writer.WriteSlices(ctx, have, fs.desiredSlices(s, g, state, have)) // tried again with the Service
		}
		return fmt.Errorf("write Service %s: %w", name, err)
	}

	if have == nil { // only a snapshot with the Service shows which slices it has
		return nil
	}
	return fs.writer.WriteSlices(ctx, have, fs.desiredSlices(s, g, state, have))
}

func isExternalIP(f model.Frontend) bool { return f.Kind == model.ExternalIP }

// hasGatewayLabels reports whether the labels of a Service are those that minato gives the front of a Gateway. If such a Service
// has no owner, a backup has brought it back, and the Gateway adopts it.
func hasGatewayLabels(g *model.Gateway, labels map[string]string) bool {
	return labels[managedByLabel] == fieldManager && labels[gatewayv1.GatewayNameLabelKey] == labelValue(g.Ref.Name)
}

func nameTakenMessage(n model.ServiceName) string {
	return fmt.Sprintf("Service %s exists, but does not belong to this Gateway; delete that Service", n)
}

// isServiceUpToDate reports whether a Service is as applyGatewayToService would make it.
func isServiceUpToDate(have *model.Service, g *model.Gateway) bool {
	if slices.ContainsFunc(g.Ports, lacksTarget) {
		return false
	}

	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{
		Labels:      maps.Clone(have.LoadBalancer.Labels),
		Annotations: maps.Clone(have.GatewayAnnotations),
	}}

	svc.Spec.ClusterIPs = model.Strings(have.ClusterIPs)
	svc.Spec.LoadBalancerSourceRanges = model.Strings(have.SourceRanges)
	applyGatewayToService(svc, g, g.Ports)
	want := source.ConvertService(svc)
	return have.Type == want.Type && have.Selector == "" && have.ExternalTrafficPolicy == want.ExternalTrafficPolicy &&
		maps.Equal(have.LoadBalancer.Labels, svc.Labels) && maps.Equal(have.GatewayAnnotations, svc.Annotations) &&
		slices.Equal(have.SourceRanges, want.SourceRanges) &&
		slices.EqualFunc(have.Ports, want.Ports, func(a, b model.Port) bool { a.NodePort = 0; return a == b })
}

func lacksTarget(p model.GatewayPort) bool { return p.Proxied && p.TargetPort == 0 }

func (fs *serviceReconciler) writeService(ctx context.Context, s *model.Snapshot, g *model.Gateway, state *serviceState) error {
	var shaped *corev1.Service
	initial := fs.initialService(s, g)
	sent, err := fs.writer.Write(ctx, initial, func(svc *corev1.Service) bool {
		if metav1.GetControllerOfNoCopy(svc) == nil && hasGatewayLabels(g, svc.Labels) {
			svc.OwnerReferences = append(svc.OwnerReferences, ownerReferences(g)...)
		}

		live := source.ConvertService(svc)
		if live.GatewayUID != g.UID {
			state.problem = nameTakenMessage(live.Name)
			return false
		}

		fs.assignTargets(s, g, state, targetPortsByName(&live.Service))
		if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
			restoreLoadBalancerFields(&svc.Spec, &initial.Spec)
		}

		applyGatewayToService(svc, g, slices.DeleteFunc(slices.Clone(state.ports), lacksTarget))
		if len(svc.Spec.Ports) == 0 { // no target is free, and a Service needs a port
			return false
		}

		shaped = svc
		return true
	})
	if sent {
		state.writtenAt = time.Now()
	}

	if err == nil && shaped != nil {
		fs.recordTargets(state, targetPortsByName(&source.ConvertService(shaped).Service))
	}
	return err
}

// initialService returns a Service with the fields that are set only once. On a cluster, it asks for the same load balancer
// as the Service of the proxies. Only minato and MetalLB are known to need no NodePorts.
func (fs *serviceReconciler) initialService(s *model.Snapshot, g *model.Gateway) *corev1.Service {
	name := model.GatewayService(g.Ref.ObjectName)
	needsNodePorts := fs.cfg.ProxyService != model.ServiceName{}
	class := fs.cfg.LoadBalancerClass
	if class == "" && s.LoadBalancing != nil {
		class = s.LoadBalancing.Class
	}

	if proxySvc := s.Service(fs.cfg.ProxyService); proxySvc != nil && proxySvc.Type == model.TypeLoadBalancer {
		author := proxySvc.LoadBalancer.StatusAuthor
		needsNodePorts = len(proxySvc.LoadBalancerAddrs) == 0 || (author != model.AuthorMinato && author != model.AuthorMetalLB)
		class = proxySvc.LoadBalancer.Class
	}

	svc := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name, OwnerReferences: ownerReferences(g)},
		Spec: corev1.ServiceSpec{
			AllocateLoadBalancerNodePorts: &needsNodePorts,
			IPFamilyPolicy:                new(corev1.IPFamilyPolicyPreferDualStack),
		},
	}
	if class != "" {
		svc.Spec.LoadBalancerClass = &class
	}
	return svc
}

// restoreLoadBalancerFields sets the fields again that the API has dropped with the type LoadBalancer. Their defaults would open
// NodePorts, to which no source ranges apply.
func restoreLoadBalancerFields(spec, initial *corev1.ServiceSpec) {
	spec.LoadBalancerClass = initial.LoadBalancerClass
	spec.AllocateLoadBalancerNodePorts = initial.AllocateLoadBalancerNodePorts
	if spec.IPFamilyPolicy == nil { // after the type ExternalName
		spec.IPFamilyPolicy = initial.IPFamilyPolicy
	}
	if !*spec.AllocateLoadBalancerNodePorts {
		spec.Ports = nil // with the NodePorts of the type NodePort
	}
}

func ownerReferences(g *model.Gateway) []metav1.OwnerReference {
	return []metav1.OwnerReference{{
		APIVersion: gatewayv1.GroupVersion.String(),
		Kind:       model.KindGateway,
		Name:       g.Ref.Name,
		UID:        types.UID(g.UID),
		Controller: new(true),
	}}
}

// applyGatewayToService sets the fields of a Service that follow from its Gateway, and leaves all others as they are.
func applyGatewayToService(svc *corev1.Service, g *model.Gateway, ports []model.GatewayPort) {
	labels := map[string]string{}
	annotations := map[string]string{model.LastAddressAnnotation: "true", model.LastResortAnnotation: "true"}
	maps.Copy(labels, g.Labels)
	maps.Copy(annotations, g.Annotations)
	if len(g.Addresses) > 0 {
		annotations[addressesAnnotation] = strings.Join(model.Strings(g.Addresses), ",")
	}

	const rangesKey = corev1.AnnotationLoadBalancerSourceRangesKey
	delete(annotations, rangesKey)
	if len(g.SourceRanges) > 0 && !g.IsInternal() {
		annotations[rangesKey] = strings.Join(model.Strings(g.SourceRanges), ",")
		svc.Spec.LoadBalancerSourceRanges = model.Strings(coverAllFamilies(g.SourceRanges, svc.Spec.ClusterIPs))
	} else if slices.Contains(strings.Split(svc.Annotations[annotationsAnnotation], ","), rangesKey) {
		svc.Spec.LoadBalancerSourceRanges = nil
	}

	maps.Copy(labels, gatewayLabels(g))
	joinKeys := func(m map[string]string) string { return strings.Join(slices.Sorted(maps.Keys(m)), ",") }
	oldLabels := svc.Annotations[labelsAnnotation]
	oldAnnotations := svc.Annotations[annotationsAnnotation]
	annotations[labelsAnnotation], annotations[annotationsAnnotation] = joinKeys(labels), joinKeys(annotations)
	svc.Labels = replaceKeys(svc.Labels, oldLabels, labels)
	svc.Annotations = replaceKeys(svc.Annotations, oldAnnotations, annotations)

	spec := &svc.Spec
	oldPorts := svc.Spec.Ports
	spec.Type = corev1.ServiceTypeLoadBalancer
	spec.Selector = nil
	spec.ExternalName = ""
	spec.Ports = nil
	spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyCluster
	var withHTTP3 []model.GatewayPort
	for _, p := range ports {
		withHTTP3 = append(withHTTP3, p.WithHTTP3Port()...)
	}

	for _, p := range withHTTP3 {
		port := corev1.ServicePort{
			Name:       p.Name(),
			Port:       int32(p.Number),
			TargetPort: intstr.FromInt32(int32(p.Number)),
			Protocol:   proxyservice.APIProtocol(p.Protocol),
		}
		if p.Proxied { // Local keeps the client's address
			port.TargetPort = intstr.FromInt32(int32(p.TargetPort))
			spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
		}
		if i := slices.IndexFunc(oldPorts, func(o corev1.ServicePort) bool { return o.Name == port.Name }); i >= 0 {
			port.NodePort = oldPorts[i].NodePort
		}
		spec.Ports = append(spec.Ports, port)
	}

	if spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyCluster {
		spec.HealthCheckNodePort = 0
	}
	if g.IsInternal() {
		convertToClusterIP(svc)
	}
}

// convertToClusterIP gives a Service the type ClusterIP, and clears the fields that the API forbids for that type.
func convertToClusterIP(svc *corev1.Service) {
	spec := &svc.Spec
	spec.Type = corev1.ServiceTypeClusterIP
	spec.ExternalTrafficPolicy = ""
	spec.HealthCheckNodePort = 0
	spec.LoadBalancerClass = nil
	spec.AllocateLoadBalancerNodePorts = nil
	spec.LoadBalancerSourceRanges = nil
	delete(svc.Annotations, corev1.AnnotationLoadBalancerSourceRangesKey)
	for i := range spec.Ports {
		spec.Ports[i].NodePort = 0
	}
}

// coverAllFamilies adds a range without clients for each IP family of a Service that has none, and would be open.
func coverAllFamilies(ranges []netip.Prefix, clusterIPs []string) []netip.Prefix {
	for _, ip := range clusterIPs {
		matchesNoClient := netip.PrefixFrom(netip.IPv4Unspecified(), 32)
		if strings.Contains(ip, ":") {
			matchesNoClient = netip.PrefixFrom(netip.IPv6Unspecified(), 128)
		}
		if !slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Addr().Is6() == matchesNoClient.Addr().Is6() }) {
			ranges = append(slices.Clip(ranges), matchesNoClient)
		}
	}
	return ranges
}

// replaceKeys removes the keys in the list old from a map, and adds those of want.
func replaceKeys(have map[string]string, oldKeys string, want map[string]string) map[string]string {
	if have == nil {
		return want
	}
	for key := range strings.SplitSeq(oldKeys, ",") {
		delete(have, key)
	}
	maps.Copy(have, want)
	return have
}

// gatewayLabels returns the labels of every object that is made for a Gateway.
func gatewayLabels(g *model.Gateway) map[string]string {
	return map[string]string{
		managedByLabel:                     fieldManager,
		gatewayv1.GatewayNameLabelKey:      labelValue(g.Ref.Name),
		gatewayv1.GatewayClassNameLabelKey: labelValue(g.Class),
	}
}

// labelValue shortens a name that is too long for a label.
func labelValue(name string) string {
	if len(name) <= validation.LabelValueMaxLength {
		return name
	}
	return fmt.Sprintf("%s-%08x", name[:validation.LabelValueMaxLength-9], crc32.ChecksumIEEE([]byte(name)))
}

// deleteService deletes the Service of the Gateway with a UID, and its slices. have is the Service in the snapshot, and
// may be nil.
func (fs *serviceReconciler) deleteService(ctx context.Context, have *model.Service, name model.ServiceName, uid string) error {
	return fs.writer.Delete(ctx, name, slices.Collect(maps.Keys(fs.writer.ManagedSlices(have))),
		func(svc *corev1.Service) bool { return source.ConvertService(svc).GatewayUID == uid })
}
