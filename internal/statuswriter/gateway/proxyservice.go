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
	// fieldManager is also the value of the managed-by labels.
	fieldManager   = model.GatewayManager
	managedByLabel = model.ManagedByLabel
	// These annotations on the Service list the label keys and annotation keys that minato has set. They tell minato which
	// keys to remove when the Gateway changes.
	labelKeysAnnotation      = "minato.io/gateway-labels"
	annotationKeysAnnotation = "minato.io/gateway-annotations"

	addressesAnnotation = "metallb.io/loadBalancerIPs"
)

// serviceReconciler maintains the Service and the EndpointSlices of each Gateway, and evaluates whether they can carry
// traffic.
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

// serviceState is what the writer remembers about the Service of one Gateway between reconciles.
type serviceState struct {
	gatewayUID           string
	ports                []model.GatewayPort // the Gateway's ports, with the target ports of its Service
	targetsByPortName    map[string]uint16   // the Service's target ports; nil if unknown
	sourceRanges         []netip.Prefix      // of the Service, when it last was a LoadBalancer
	writtenAt            time.Time           // when the Service was last written
	problem              string              // why the Service cannot reach its desired state
	targetPortsExhausted bool                // a port got no target port, because none was free
	// writeFailure is the first error in a series of failed writes, and appears in the Gateway's status. Showing each new
	// error would change that status, which would trigger the next write at once, without backoff.
	writeFailure model.Condition
	listenerSets []*model.ListenerSet // remembered to reset their status after the Gateway is deleted
}

// reconcile creates, repairs or deletes the Service of a served Gateway, and its EndpointSlices.
func (sr *serviceReconciler) reconcile(
	ctx context.Context, s *model.Snapshot, g *model.Gateway, state *serviceState,
) error {
	name := model.GatewayService(g.Ref.ObjectName)
	have := s.Service(name)

	state.ports = slices.Clone(g.Ports)
	state.problem = ""
	state.targetPortsExhausted = false
	previousFailure := state.writeFailure
	state.writeFailure = model.Condition{}

	switch {
	case have == nil || g.IsInternal():
		state.sourceRanges = nil
	case have.Type == model.TypeLoadBalancer:
		state.sourceRanges = have.SourceRanges
	}

	switch {
	case have != nil && isForeignService(have, g):
		state.problem = nameTakenMessage(name)
		sr.recordTargetPorts(state, nil)
		return sr.writer.WriteSlices(ctx, have, nil)
	case g.IsInternal() && have != nil && slices.ContainsFunc(have.Frontends, isExternalIP):
		// Ask the user to remove them, because the admission policy in minato's Helm chart forbids minato to.
		state.problem = fmt.Sprintf("the Gateway is internal, but Service %s has externalIPs; remove them", name)
		return sr.writer.WriteSlices(ctx, have, nil)
	case len(g.Ports) == 0 && have == nil:
		return nil
	case len(g.Ports) == 0:
		// The cause may be just a typo. So keep the Service with its address and the user's additions, but without endpoints.
		return sr.writer.WriteSlices(ctx, have, nil)
	}

	if have != nil && isServiceUpToDate(have, g) {
		sr.recordTargetPorts(state, targetPortsByName(have))
	} else if err := sr.writeService(ctx, s, g, state); err != nil {
		if !proxyservice.IsWriteConflict(err) {
			state.recordWriteFailure(g, previousFailure, err)
		}
		state.ports = slices.Clone(g.Ports) // discard the target ports that the failed write has assigned
		sr.writeSlicesAfterFailure(ctx, s, g, state, err)
		return fmt.Errorf("write Service %s: %w", name, err)
	}

	if have == nil { // the Service is new; write its EndpointSlices once a snapshot shows it
		return nil
	}
	return sr.writer.WriteSlices(ctx, have, sr.desiredSlices(s, g, state, have))
}

// recordWriteFailure reports a failed write of the Service as the Gateway's problem. It keeps the previous failure if
// the Gateway has not changed since then.
func (st *serviceState) recordWriteFailure(g *model.Gateway, previous model.Condition, err error) {
	st.writeFailure = previous
	if previous.Generation != g.Generation {
		name := model.GatewayService(g.Ref.ObjectName)
		st.writeFailure = model.Condition{
			Generation: g.Generation,
			Message:    fmt.Sprintf("Service %s cannot be written: %v", name, err),
		}
	}
	st.problem = st.writeFailure.Message
}

// writeSlicesAfterFailure updates the EndpointSlices of a Service that could not be written, so that its existing ports
// keep working. It ignores errors, because the slices are retried together with the Service.
func (sr *serviceReconciler) writeSlicesAfterFailure(
	ctx context.Context, s *model.Snapshot, g *model.Gateway, state *serviceState, writeErr error,
) {
	have := s.Service(model.GatewayService(g.Ref.ObjectName))
	if have == nil {
		return
	}

	if g.IsInternal() && have.Type != model.TypeClusterIP {
		// The Gateway is now internal, but its Service is still exposed. Remove the endpoints to stop external traffic.
		if !proxyservice.IsWriteConflict(writeErr) {
			_ = sr.writer.WriteSlices(ctx, have, nil)
		}
		return
	}
	_ = sr.writer.WriteSlices(ctx, have, sr.desiredSlices(s, g, state, have))
}

// isForeignService reports whether svc neither belongs to the Gateway nor can be adopted by it.
func isForeignService(svc *model.Service, g *model.Gateway) bool {
	if svc.GatewayUID == g.UID {
		return false
	}
	return svc.GatewayUID != "" || !hasGatewayLabels(g, svc.LoadBalancer.Labels)
}

func isExternalIP(f model.Frontend) bool { return f.Kind == model.ExternalIP }

// hasGatewayLabels reports whether labels mark a Service as created by minato for this Gateway. If such a Service has
// no owner, it was restored from a backup, and the Gateway adopts it.
func hasGatewayLabels(g *model.Gateway, labels map[string]string) bool {
	return labels[managedByLabel] == fieldManager && labels[gatewayv1.GatewayNameLabelKey] == shortenForLabel(g.Ref.Name)
}

func nameTakenMessage(n model.ServiceName) string {
	return fmt.Sprintf("Service %s exists, but does not belong to this Gateway; delete that Service", n)
}

// isServiceUpToDate reports whether applyGatewayToService would leave a Service unchanged.
func isServiceUpToDate(have *model.Service, g *model.Gateway) bool {
	if slices.ContainsFunc(g.Ports, lacksTargetPort) {
		return false
	}

	// Rebuild the relevant fields of the API object from the snapshot, apply the Gateway to it, and compare.
	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{
		Labels:      maps.Clone(have.LoadBalancer.Labels),
		Annotations: maps.Clone(have.GatewayAnnotations),
	}}
	svc.Spec.ClusterIPs = model.Strings(have.ClusterIPs)
	svc.Spec.LoadBalancerSourceRanges = model.Strings(have.SpecSourceRanges())
	applyGatewayToService(svc, g, g.Ports)
	want := source.ConvertService(svc)

	samePort := func(a, b model.Port) bool {
		a.NodePort = 0 // allocated by the API server
		return a == b
	}
	return have.Type == want.Type &&
		have.Selector == "" &&
		have.ExternalTrafficPolicy == want.ExternalTrafficPolicy &&
		maps.Equal(have.LoadBalancer.Labels, svc.Labels) &&
		maps.Equal(have.GatewayAnnotations, svc.Annotations) &&
		slices.Equal(have.SpecSourceRanges(), want.SpecSourceRanges()) &&
		slices.EqualFunc(have.Ports, want.Ports, samePort)
}

func lacksTargetPort(p model.GatewayPort) bool { return p.Proxied && p.TargetPort == 0 }

// writeService assigns target ports and creates or updates the Service of a Gateway.
func (sr *serviceReconciler) writeService(
	ctx context.Context, s *model.Snapshot, g *model.Gateway, state *serviceState,
) error {
	var desired *corev1.Service
	initial := sr.initialService(s, g)
	sent, err := sr.writer.Write(ctx, initial, func(svc *corev1.Service) bool {
		// Adopt a Service that was restored from a backup: it has minato's labels, but no owner.
		if metav1.GetControllerOfNoCopy(svc) == nil && hasGatewayLabels(g, svc.Labels) {
			svc.OwnerReferences = append(svc.OwnerReferences, ownerReferences(g)...)
		}

		live := source.ConvertService(svc)
		if live.GatewayUID != g.UID {
			state.problem = nameTakenMessage(live.Name)
			return false
		}

		sr.assignTargetPorts(s, g, state, targetPortsByName(&live.Service))
		if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
			restoreLoadBalancerFields(&svc.Spec, &initial.Spec)
			// The API allows source ranges only on a LoadBalancer, so whoever changed the type had to remove them.
			svc.Spec.LoadBalancerSourceRanges = model.Strings(state.sourceRanges)
		}

		applyGatewayToService(svc, g, slices.DeleteFunc(slices.Clone(state.ports), lacksTargetPort))
		if len(svc.Spec.Ports) == 0 { // all target ports are taken, and the API rejects a Service without ports
			return false
		}

		desired = svc
		return true
	})
	if sent {
		state.writtenAt = time.Now()
	}

	if err == nil && desired != nil {
		sr.recordTargetPorts(state, targetPortsByName(&source.ConvertService(desired).Service))
	}
	return err
}

// initialService returns a Service with the fields that are set only at creation. If Config.ProxyService is a load
// balancer, the new Service gets the same class.
func (sr *serviceReconciler) initialService(s *model.Snapshot, g *model.Gateway) *corev1.Service {
	name := model.GatewayService(g.Ref.ObjectName)
	needsNodePorts := sr.cfg.ProxyService != model.ServiceName{}
	class := sr.cfg.LoadBalancerClass
	if class == "" && s.LoadBalancing != nil {
		class = s.LoadBalancing.Class
	}

	if proxySvc := s.Service(sr.cfg.ProxyService); proxySvc != nil && proxySvc.Type == model.TypeLoadBalancer {
		// Only minato and MetalLB are known to work without NodePorts.
		author := proxySvc.LoadBalancer.StatusAuthor
		needsNodePorts = len(proxySvc.LoadBalancerAddrs) == 0 ||
			(author != model.AuthorMinato && author != model.AuthorMetalLB)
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

// restoreLoadBalancerFields prepares a Service of another type for becoming a LoadBalancer again. It copies from
// initial the fields that the API server dropped with the type. By default the Service would get NodePorts, which
// bypass loadBalancerSourceRanges.
func restoreLoadBalancerFields(spec, initial *corev1.ServiceSpec) {
	spec.LoadBalancerClass = initial.LoadBalancerClass
	spec.AllocateLoadBalancerNodePorts = initial.AllocateLoadBalancerNodePorts
	if spec.IPFamilyPolicy == nil { // only an ExternalName Service lacks this field
		spec.IPFamilyPolicy = initial.IPFamilyPolicy
	}
	if !*spec.AllocateLoadBalancerNodePorts {
		spec.Ports = nil // drop the node ports left over from type NodePort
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

// applyGatewayToService sets the fields of a Service that are derived from its Gateway, and leaves all others
// unchanged.
func applyGatewayToService(svc *corev1.Service, g *model.Gateway, ports []model.GatewayPort) {
	applyMetadataAndSourceRanges(svc, g)
	applyTypeAndPorts(svc, ports)
	if g.IsInternal() {
		convertToClusterIP(svc)
	}
}

// applyMetadataAndSourceRanges copies the labels, annotations and source ranges of a Gateway to its Service. It removes
// the values that an earlier call set and that the Gateway no longer has.
func applyMetadataAndSourceRanges(svc *corev1.Service, g *model.Gateway) {
	labels := map[string]string{}
	annotations := map[string]string{model.LastAddressAnnotation: "true", model.LastResortAnnotation: "true"}
	maps.Copy(labels, g.Labels)
	maps.Copy(annotations, g.Annotations)
	if len(g.Addresses) > 0 {
		annotations[addressesAnnotation] = strings.Join(model.Strings(g.Addresses), ",")
	}

	// Write the source ranges to both the annotation and the spec. If the Gateway has none, clear the spec only if minato,
	// not the user, had set it.
	const rangesKey = corev1.AnnotationLoadBalancerSourceRangesKey
	delete(annotations, rangesKey)
	if len(g.SourceRanges) > 0 && !g.IsInternal() {
		annotations[rangesKey] = strings.Join(model.Strings(g.SourceRanges), ",")
		svc.Spec.LoadBalancerSourceRanges = model.Strings(denyFamiliesWithoutRange(g.SourceRanges, svc.Spec.ClusterIPs))
	} else if slices.Contains(strings.Split(svc.Annotations[annotationKeysAnnotation], ","), rangesKey) {
		svc.Spec.LoadBalancerSourceRanges = nil
	}

	// Store the keys set here in two annotations, so that the next call can remove the outdated ones.
	maps.Copy(labels, gatewayLabels(g))
	joinKeys := func(m map[string]string) string { return strings.Join(slices.Sorted(maps.Keys(m)), ",") }
	oldLabels := svc.Annotations[labelKeysAnnotation]
	oldAnnotations := svc.Annotations[annotationKeysAnnotation]
	annotationKeys := joinKeys(annotations) // excludes the two annotations added below
	annotations[labelKeysAnnotation] = joinKeys(labels)
	annotations[annotationKeysAnnotation] = annotationKeys

	svc.Labels = replaceKeys(svc.Labels, oldLabels, labels)
	svc.Annotations = replaceKeys(svc.Annotations, oldAnnotations, annotations)
}

// applyTypeAndPorts makes svc a selectorless LoadBalancer Service with the given ports. Existing ports keep their node
// ports.
func applyTypeAndPorts(svc *corev1.Service, ports []model.GatewayPort) {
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
		if p.Proxied { // the Local policy preserves the client's IP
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

// denyFamiliesWithoutRange adds 0.0.0.0/32 or ::/128, which match no client, if the Service has that IP family but no
// source range for it. Otherwise kube-proxy would leave the family open to everyone.
func denyFamiliesWithoutRange(ranges []netip.Prefix, clusterIPs []string) []netip.Prefix {
	for _, ip := range clusterIPs {
		matchesNoClient := model.NoClientRange(strings.Contains(ip, ":"))
		if !slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Addr().Is6() == matchesNoClient.Addr().Is6() }) {
			ranges = append(slices.Clip(ranges), matchesNoClient)
		}
	}
	return ranges
}

// replaceKeys deletes the comma-separated oldKeys from have, adds the entries of want, and returns the map.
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

// gatewayLabels returns the labels of every object that is created for a Gateway.
func gatewayLabels(g *model.Gateway) map[string]string {
	return map[string]string{
		managedByLabel:                     fieldManager,
		gatewayv1.GatewayNameLabelKey:      shortenForLabel(g.Ref.Name),
		gatewayv1.GatewayClassNameLabelKey: shortenForLabel(g.Class),
	}
}

// shortenForLabel shortens a name that is too long for a label. The last 9 characters become a dash and the name's
// checksum.
func shortenForLabel(name string) string {
	if len(name) <= validation.LabelValueMaxLength {
		return name
	}
	return fmt.Sprintf("%s-%08x", name[:validation.LabelValueMaxLength-9], crc32.ChecksumIEEE([]byte(name)))
}

// deleteService deletes a Service and its EndpointSlices if it belongs to the Gateway with the given UID. have is the
// Service in the snapshot, and may be nil.
func (sr *serviceReconciler) deleteService(
	ctx context.Context, have *model.Service, name model.ServiceName, uid string,
) error {
	sliceNames := slices.Collect(maps.Keys(sr.writer.ManagedSlices(have)))
	isOwned := func(svc *corev1.Service) bool { return source.ConvertService(svc).GatewayUID == uid }
	return sr.writer.Delete(ctx, name, sliceNames, isOwned)
}
