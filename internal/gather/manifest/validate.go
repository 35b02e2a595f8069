package manifest

//lint:file-ignore SA1019 manifests still have Endpoints

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

const classAnnotation = "kubernetes.io/ingress.class"

// faults collects the reasons why the API would reject an object.
type faults field.ErrorList

// validate applies the API's rules for names, labels, selectors, ports and addresses. The API has many more.
func validate(o *object) faults {
	var f faults
	meta := field.NewPath("metadata")
	spec := field.NewPath("spec")
	isName := validation.IsDNS1123Subdomain
	if o.kind == "Service" || o.kind == "Namespace" {
		isName = validation.IsDNS1123Label
	}
	if f.require(meta.Child("name"), o.name != "", "") {
		f.check(meta.Child("name"), o.name, isName)
	}
	if o.namespace != "" {
		f.check(meta.Child("namespace"), o.namespace, validation.IsDNS1123Label)
	}

	f.labels(meta.Child("labels"), o.meta.Labels)
	switch t := o.typed.(type) {
	case *corev1.Service:
		f.service(spec, &t.Spec)
		f.balancer(spec, &t.Spec)
	case *networkingv1.Ingress:
		f.ingress(spec, &t.Spec)
		class, annotated := t.Annotations[classAnnotation]
		f.forbid(meta.Child("annotations").Key(classAnnotation),
			annotated && class != ptr.Deref(t.Spec.IngressClassName, class), "it differs from spec.ingressClassName")
	case *networkingv1.NetworkPolicy:
		f.policy(spec, &t.Spec)
	case *corev1.Endpoints:
		for i, subset := range t.Subsets {
			f.subset(field.NewPath("subsets").Index(i), subset)
		}
	case *discoveryv1.EndpointSlice:
		oneOf(&f, field.NewPath("addressType"), t.AddressType, "IPv4", "IPv6", "FQDN")
		f.slice(t)
	}

	if o.group() == model.GatewayGroup {
		f.gatewayAPI(spec, o)
	}
	if o.workload != nil {
		f.workload(o.kind, o.workload)
	}
	return f
}

// check records the first complaint of a rule, without the examples and regular expressions that follow it.
func (f *faults) check(at *field.Path, value string, rule func(string) []string) {
	if complaints := rule(value); len(complaints) > 0 {
		short, _, _ := strings.Cut(complaints[0], " (e.g.")
		*f = append(*f, field.Invalid(at, value, short))
	}
}

func (f *faults) require(at *field.Path, present bool, detail string) bool {
	if !present {
		*f = append(*f, field.Required(at, detail))
	}
	return present
}

func (f *faults) forbid(at *field.Path, present bool, detail string) {
	if present {
		*f = append(*f, field.Forbidden(at, detail))
	}
}

func (f *faults) unique(at *field.Path, value string, seen map[string]bool) {
	if seen[value] {
		*f = append(*f, field.Duplicate(at, value))
	}
	seen[value] = true
}

func oneOf[T ~string](f *faults, at *field.Path, value T, allowed ...T) {
	if !slices.Contains(allowed, value) {
		*f = append(*f, field.NotSupported(at, value, allowed))
	}
}

func (f *faults) labels(at *field.Path, set map[string]string) {
	for _, k := range sortedKeys(set) {
		f.check(at.Key(k), k, validation.IsQualifiedName)
		f.check(at.Key(k), set[k], validation.IsValidLabelValue)
	}
}

func (f *faults) selector(at *field.Path, s *metav1.LabelSelector) {
	if s == nil {
		return
	}
	f.labels(at.Child("matchLabels"), s.MatchLabels)
	for i, e := range s.MatchExpressions {
		*f = append(*f, metavalidation.ValidateLabelSelectorRequirement(e,
			metavalidation.LabelSelectorValidationOptions{}, at.Child("matchExpressions").Index(i))...)
	}
}

func (f *faults) port(at *field.Path, port intstr.IntOrString) {
	switch {
	case port.Type == intstr.String && port.IntValue() > 0:
		*f = append(*f, field.Invalid(at, port.StrVal, "a number in quotes counts as a name; remove the quotes"))
	case port.Type == intstr.String:
		f.check(at, port.StrVal, validation.IsValidPortName)
	case port.IntVal < 1 || port.IntVal > 65535:
		*f = append(*f, field.Invalid(at, port.IntVal, "must be between 1 and 65535"))
	}
}

func (f *faults) protocol(at *field.Path, p corev1.Protocol) {
	oneOf(f, at.Child("protocol"), p, "TCP", "UDP", "SCTP")
}

func (f *faults) service(at *field.Path, spec *corev1.ServiceSpec) {
	oneOf(f, at.Child("type"), spec.Type, "ClusterIP", "NodePort", "LoadBalancer", "ExternalName")
	oneOf(f, at.Child("sessionAffinity"), spec.SessionAffinity, "None", "ClientIP")
	f.labels(at.Child("selector"), spec.Selector)
	switch {
	case spec.Type == corev1.ServiceTypeExternalName:
		f.check(at.Child("externalName"), strings.TrimSuffix(spec.ExternalName, "."), validation.IsDNS1123Subdomain)
		f.forbid(at.Child("clusterIP"), spec.ClusterIP != "", "a Service of type ExternalName has none")
		f.forbid(at.Child("ipFamilies"), len(spec.IPFamilies) > 0, "a Service of type ExternalName has none")
		f.forbid(at.Child("ipFamilyPolicy"), spec.IPFamilyPolicy != nil, "a Service of type ExternalName has none")
	case spec.ClusterIP == corev1.ClusterIPNone:
		f.forbid(at.Child("clusterIP"), hasNodePorts(spec), "a Service of type "+string(spec.Type)+" cannot be headless")
	default:
		f.require(at.Child("ports"), len(spec.Ports) > 0, "only a headless Service may have no ports")
		for _, ip := range spec.ClusterIPs {
			f.check(at.Child("clusterIP"), ip, isAddress)
		}
	}

	if p := spec.IPFamilyPolicy; p != nil {
		oneOf(f, at.Child("ipFamilyPolicy"), *p, "SingleStack", "PreferDualStack", "RequireDualStack")
	}

	for i, family := range spec.IPFamilies {
		oneOf(f, at.Child("ipFamilies").Index(i), family, "IPv4", "IPv6")
	}

	for i, ip := range spec.ExternalIPs {
		f.check(at.Child("externalIPs").Index(i), ip, isRoutable)
	}

	if p := spec.ExternalTrafficPolicy; p != "" {
		oneOf(f, at.Child("externalTrafficPolicy"), p, "Cluster", "Local")
		f.forbid(at.Child("externalTrafficPolicy"), !isExternal(spec), "the Service is not reachable from outside")
	}
	if p := spec.InternalTrafficPolicy; p != nil {
		oneOf(f, at.Child("internalTrafficPolicy"), *p, "Cluster", "Local")
	}

	names := map[string]bool{}
	numbers := map[string]bool{}
	nodePorts := map[string]bool{}
	for i, p := range spec.Ports {
		at := at.Child("ports").Index(i)
		f.require(at.Child("name"), p.Name != "" || len(spec.Ports) == 1, "each of several ports needs a name")
		if p.Name != "" {
			f.check(at.Child("name"), p.Name, validation.IsDNS1123Label)
			f.unique(at.Child("name"), p.Name, names)
		}

		f.port(at.Child("port"), intstr.FromInt32(p.Port))
		if p.TargetPort != intstr.FromInt32(p.Port) {
			f.port(at.Child("targetPort"), p.TargetPort)
		}

		f.protocol(at, p.Protocol)
		f.unique(at.Child("port"), fmt.Sprint(p.Port, "/", p.Protocol), numbers)
		if p.NodePort != 0 {
			f.port(at.Child("nodePort"), intstr.FromInt32(p.NodePort))
			f.unique(at.Child("nodePort"), fmt.Sprint(p.NodePort, "/", p.Protocol), nodePorts)
			f.forbid(at.Child("nodePort"), spec.Type == corev1.ServiceTypeClusterIP, "a Service of type ClusterIP has none")
		}
	}
}

// balancer checks the fields that only a Service of type LoadBalancer may have.
func (f *faults) balancer(at *field.Path, spec *corev1.ServiceSpec) {
	const only = "only a Service of type LoadBalancer may have it"
	other := spec.Type != corev1.ServiceTypeLoadBalancer
	f.forbid(at.Child("loadBalancerSourceRanges"), other && len(spec.LoadBalancerSourceRanges) > 0, only)
	f.forbid(at.Child("loadBalancerClass"), other && spec.LoadBalancerClass != nil, only)
	f.forbid(at.Child("allocateLoadBalancerNodePorts"), other && spec.AllocateLoadBalancerNodePorts != nil, only)
	f.forbid(at.Child("healthCheckNodePort"), spec.HealthCheckNodePort != 0 &&
		(other || spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal),
		only+", with externalTrafficPolicy: Local")
	for i, block := range spec.LoadBalancerSourceRanges {
		f.check(at.Child("loadBalancerSourceRanges").Index(i), strings.TrimSpace(block), isRange)
	}
}

func (f *faults) subset(at *field.Path, subset corev1.EndpointSubset) {
	f.require(at.Child("addresses"), len(subset.Addresses)+len(subset.NotReadyAddresses) > 0, "")
	for i, a := range subset.Addresses {
		f.check(at.Child("addresses").Index(i).Child("ip"), a.IP, isRoutable)
	}
	for i, a := range subset.NotReadyAddresses {
		f.check(at.Child("notReadyAddresses").Index(i).Child("ip"), a.IP, isRoutable)
	}
	for i, p := range subset.Ports {
		at := at.Child("ports").Index(i)
		f.require(at.Child("name"), p.Name != "" || len(subset.Ports) == 1, "each of several ports needs a name")
		f.port(at.Child("port"), intstr.FromInt32(p.Port))
		f.protocol(at, p.Protocol)
	}
}

func (f *faults) slice(s *discoveryv1.EndpointSlice) {
	for i, e := range s.Endpoints {
		at := field.NewPath("endpoints").Index(i).Child("addresses")
		f.require(at, len(e.Addresses) > 0, "")
		for j, ip := range e.Addresses {
			if s.AddressType == discoveryv1.AddressTypeIPv4 || s.AddressType == discoveryv1.AddressTypeIPv6 {
				f.check(at.Index(j), ip, isRoutableIn(corev1.IPFamily(s.AddressType)))
			}
		}
	}

	names := map[string]bool{}
	for i, p := range s.Ports {
		at := field.NewPath("ports").Index(i)
		f.unique(at.Child("name"), *p.Name, names)
		f.protocol(at, *p.Protocol)
	}
}

func (f *faults) workload(kind string, w *workload) {
	root := field.NewPath("spec")
	spec := field.NewPath(w.path + "spec")
	if kind != "Pod" {
		f.labels(field.NewPath(w.path+"metadata", "labels"), w.template.Labels)
	}

	needsSelector := slices.Contains([]string{"Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"}, kind)
	empty := w.selector == nil || len(w.selector.MatchLabels)+len(w.selector.MatchExpressions) == 0
	f.require(root.Child("selector"), !needsSelector || !empty, "")
	if !empty {
		f.selector(root.Child("selector"), w.selector)
		if s, err := metav1.LabelSelectorAsSelector(w.selector); err == nil && kind != "Job" && kind != "CronJob" &&
			!s.Matches(labels.Set(w.template.Labels)) {
			*f = append(*f, field.Invalid(field.NewPath(w.path+"metadata", "labels"),
				labels.Set(w.template.Labels).String(), "the labels do not match spec.selector, which is "+s.String()))
		}
	}

	f.require(spec.Child("containers"), len(w.template.Spec.Containers) > 0, "")
	oneOf(f, spec.Child("dnsPolicy"), w.template.Spec.DNSPolicy, "ClusterFirst", "ClusterFirstWithHostNet", "Default",
		"None")
	dns := ptr.Deref(w.template.Spec.DNSConfig, corev1.PodDNSConfig{})
	f.require(spec.Child("dnsConfig", "nameservers"), w.template.Spec.DNSPolicy != corev1.DNSNone ||
		len(dns.Nameservers) > 0, "dnsPolicy is None")
	for i, c := range w.template.Spec.Containers {
		f.containerPorts(spec.Child("containers").Index(i), c.Ports)
	}

	for i, c := range w.template.Spec.InitContainers {
		f.containerPorts(spec.Child("initContainers").Index(i), c.Ports)
	}
}

func (f *faults) containerPorts(container *field.Path, ports []corev1.ContainerPort) {
	names := map[string]bool{}
	for i, p := range ports {
		at := container.Child("ports").Index(i)
		if p.Name != "" {
			f.check(at.Child("name"), p.Name, validation.IsValidPortName)
			f.unique(at.Child("name"), p.Name, names)
		}
		f.port(at.Child("containerPort"), intstr.FromInt32(p.ContainerPort))
		f.protocol(at, p.Protocol)
	}
}

var uncleanPath = regexp.MustCompile(`//|%2[fF]|/\.\.?(/|$)`)

func (f *faults) ingress(at *field.Path, spec *networkingv1.IngressSpec) {
	f.require(at.Child("rules"), len(spec.Rules) > 0 || spec.DefaultBackend != nil, "there is no defaultBackend either")
	if spec.DefaultBackend != nil {
		f.backend(at.Child("defaultBackend"), spec.DefaultBackend)
	}

	for i, rule := range spec.Rules {
		at := at.Child("rules").Index(i)
		if rule.Host != "" {
			f.check(at.Child("host"), rule.Host, isHostname)
			f.forbid(at.Child("host"), isAddress(rule.Host) == nil, "it must be a name; for an address, leave it out")
		}
		if rule.HTTP == nil {
			continue
		}

		f.require(at.Child("http", "paths"), len(rule.HTTP.Paths) > 0, "")
		for j, p := range rule.HTTP.Paths {
			at := at.Child("http", "paths").Index(j)
			if f.require(at.Child("pathType"), p.PathType != nil, "write Prefix, Exact or ImplementationSpecific") {
				oneOf(f, at.Child("pathType"), *p.PathType, "Prefix", "Exact", "ImplementationSpecific")
				if !strings.HasPrefix(p.Path, "/") && (p.Path != "" || *p.PathType != "ImplementationSpecific") {
					*f = append(*f, field.Invalid(at.Child("path"), p.Path, "must start with /"))
				}
				f.forbid(at.Child("path"), *p.PathType != "ImplementationSpecific" && uncleanPath.MatchString(p.Path),
					`it may not have "//", "%2F", or the segments "." and ".."`)
			}
			f.backend(at.Child("backend"), &p.Backend)
		}
	}
}

func (f *faults) backend(at *field.Path, b *networkingv1.IngressBackend) {
	f.require(at.Child("service"), b.Service != nil || b.Resource != nil, "")
	if b.Service == nil {
		return
	}
	f.check(at.Child("service", "name"), b.Service.Name, validation.IsDNS1123Label)
	at = at.Child("service", "port")
	port := b.Service.Port
	f.forbid(at, port.Name != "" && port.Number != 0, "a port has either a name or a number")
	if port.Name != "" {
		f.check(at.Child("name"), port.Name, validation.IsValidPortName)
	} else {
		f.port(at.Child("number"), intstr.FromInt32(port.Number))
	}
}

func (f *faults) policy(at *field.Path, spec *networkingv1.NetworkPolicySpec) {
	f.selector(at.Child("podSelector"), &spec.PodSelector)
	for i, t := range spec.PolicyTypes {
		oneOf(f, at.Child("policyTypes").Index(i), t, "Ingress", "Egress")
	}
	for i, rule := range spec.Ingress {
		f.policyRule(at.Child("ingress").Index(i), "from", rule.From, rule.Ports)
	}
	for i, rule := range spec.Egress {
		f.policyRule(at.Child("egress").Index(i), "to", rule.To, rule.Ports)
	}
}

func (f *faults) policyRule(rule *field.Path, side string, peers []networkingv1.NetworkPolicyPeer,
	ports []networkingv1.NetworkPolicyPort) {
	for i, p := range ports {
		at := rule.Child("ports").Index(i)
		f.protocol(at, *p.Protocol)
		if p.Port != nil {
			f.port(at.Child("port"), *p.Port)
		}
		f.forbid(at.Child("endPort"), p.EndPort != nil &&
			(p.Port == nil || p.Port.Type == intstr.String || p.Port.IntVal > *p.EndPort),
			"it needs a port with a number that is not greater")
	}

	for i, p := range peers {
		at := rule.Child(side).Index(i)
		selects := p.PodSelector != nil || p.NamespaceSelector != nil
		f.selector(at.Child("podSelector"), p.PodSelector)
		f.selector(at.Child("namespaceSelector"), p.NamespaceSelector)
		f.require(at, selects || p.IPBlock != nil, "write podSelector, namespaceSelector or ipBlock")
		if p.IPBlock != nil {
			f.forbid(at, selects, "a peer with an ipBlock cannot have selectors")
			f.check(at.Child("ipBlock", "cidr"), p.IPBlock.CIDR, isRange)
			for j, except := range p.IPBlock.Except {
				f.check(at.Child("ipBlock", "except").Index(j), except, isRangeIn(p.IPBlock.CIDR))
			}
		}
	}
}
