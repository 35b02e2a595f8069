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

// fieldErrors collects the reasons why the API server would reject an object.
type fieldErrors field.ErrorList

// validateObject applies a subset of the API server's validation: the rules for names, labels, selectors, ports and
// addresses.
func validateObject(o *object) fieldErrors {
	var f fieldErrors
	meta := field.NewPath("metadata")
	spec := field.NewPath("spec")

	isName := validation.IsDNS1123Subdomain
	if o.kind == "Service" || o.kind == "Namespace" {
		isName = validation.IsDNS1123Label
	}
	if f.require(meta.Child("name"), o.name != "", "") {
		f.checkRule(meta.Child("name"), o.name, isName)
	}
	if o.namespace != "" {
		f.checkRule(meta.Child("namespace"), o.namespace, validation.IsDNS1123Label)
	}
	f.checkLabels(meta.Child("labels"), o.meta.Labels)

	switch t := o.typed.(type) {
	case *corev1.Service:
		f.checkService(spec, &t.Spec)
		f.checkLoadBalancer(spec, &t.Spec)
	case *networkingv1.Ingress:
		f.checkIngress(spec, &t.Spec)
		class, annotated := t.Annotations[classAnnotation]
		f.forbid(meta.Child("annotations").Key(classAnnotation),
			annotated && class != ptr.Deref(t.Spec.IngressClassName, class), "it differs from spec.ingressClassName")
	case *networkingv1.NetworkPolicy:
		f.checkNetworkPolicy(spec, &t.Spec)
	case *corev1.Endpoints:
		for i, subset := range t.Subsets {
			f.checkSubset(field.NewPath("subsets").Index(i), subset)
		}
	case *discoveryv1.EndpointSlice:
		checkOneOf(&f, field.NewPath("addressType"), t.AddressType, "IPv4", "IPv6", "FQDN")
		f.checkEndpointSlice(t)
	}

	if o.apiGroup() == model.GatewayGroup {
		f.checkGatewayAPI(spec, o)
	}
	if o.workload != nil {
		f.checkWorkload(o.kind, o.workload)
	}
	return f
}

// checkRule validates value with rule and records the first error message, without its trailing examples and regular
// expressions.
func (f *fieldErrors) checkRule(path *field.Path, value string, rule func(string) []string) {
	if complaints := rule(value); len(complaints) > 0 {
		short, _, _ := strings.Cut(complaints[0], " (e.g.")
		*f = append(*f, field.Invalid(path, value, short))
	}
}

// require records a "required" error unless present is true. It returns present.
func (f *fieldErrors) require(path *field.Path, present bool, detail string) bool {
	if !present {
		*f = append(*f, field.Required(path, detail))
	}
	return present
}

func (f *fieldErrors) forbid(path *field.Path, present bool, detail string) {
	if present {
		*f = append(*f, field.Forbidden(path, detail))
	}
}

func (f *fieldErrors) checkUnique(path *field.Path, value string, seen map[string]bool) {
	if seen[value] {
		*f = append(*f, field.Duplicate(path, value))
	}
	seen[value] = true
}

func checkOneOf[T ~string](f *fieldErrors, path *field.Path, value T, allowed ...T) {
	if !slices.Contains(allowed, value) {
		*f = append(*f, field.NotSupported(path, value, allowed))
	}
}

func (f *fieldErrors) checkLabels(path *field.Path, set map[string]string) {
	for _, k := range sortedKeys(set) {
		f.checkRule(path.Key(k), k, validation.IsQualifiedName)
		f.checkRule(path.Key(k), set[k], validation.IsValidLabelValue)
	}
}

func (f *fieldErrors) checkSelector(path *field.Path, s *metav1.LabelSelector) {
	if s == nil {
		return
	}
	f.checkLabels(path.Child("matchLabels"), s.MatchLabels)
	for i, e := range s.MatchExpressions {
		*f = append(*f, metavalidation.ValidateLabelSelectorRequirement(e,
			metavalidation.LabelSelectorValidationOptions{}, path.Child("matchExpressions").Index(i))...)
	}
}

func (f *fieldErrors) checkPort(path *field.Path, port intstr.IntOrString) {
	switch {
	case port.Type == intstr.String && port.IntValue() > 0:
		*f = append(*f, field.Invalid(path, port.StrVal, "a number in quotes counts as a name; remove the quotes"))
	case port.Type == intstr.String:
		f.checkRule(path, port.StrVal, validation.IsValidPortName)
	case port.IntVal < 1 || port.IntVal > 65535:
		*f = append(*f, field.Invalid(path, port.IntVal, "must be between 1 and 65535"))
	}
}

func (f *fieldErrors) checkProtocol(path *field.Path, p corev1.Protocol) {
	checkOneOf(f, path.Child("protocol"), p, "TCP", "UDP", "SCTP")
}

func (f *fieldErrors) checkService(path *field.Path, spec *corev1.ServiceSpec) {
	checkOneOf(f, path.Child("type"), spec.Type, "ClusterIP", "NodePort", "LoadBalancer", "ExternalName")
	checkOneOf(f, path.Child("sessionAffinity"), spec.SessionAffinity, "None", "ClientIP")
	f.checkLabels(path.Child("selector"), spec.Selector)

	switch {
	case spec.Type == corev1.ServiceTypeExternalName:
		f.checkRule(path.Child("externalName"), strings.TrimSuffix(spec.ExternalName, "."), validation.IsDNS1123Subdomain)
		f.forbid(path.Child("clusterIP"), spec.ClusterIP != "", "a Service of type ExternalName has none")
		f.forbid(path.Child("ipFamilies"), len(spec.IPFamilies) > 0, "a Service of type ExternalName has none")
		f.forbid(path.Child("ipFamilyPolicy"), spec.IPFamilyPolicy != nil, "a Service of type ExternalName has none")
	case spec.ClusterIP == corev1.ClusterIPNone:
		f.forbid(path.Child("clusterIP"), hasNodePorts(spec), "a Service of type "+string(spec.Type)+" cannot be headless")
	default:
		f.require(path.Child("ports"), len(spec.Ports) > 0, "only a headless Service may have no ports")
		for _, ip := range spec.ClusterIPs {
			f.checkRule(path.Child("clusterIP"), ip, validateIP)
		}
	}

	if p := spec.IPFamilyPolicy; p != nil {
		checkOneOf(f, path.Child("ipFamilyPolicy"), *p, "SingleStack", "PreferDualStack", "RequireDualStack")
	}

	for i, family := range spec.IPFamilies {
		checkOneOf(f, path.Child("ipFamilies").Index(i), family, "IPv4", "IPv6")
	}

	for i, ip := range spec.ExternalIPs {
		f.checkRule(path.Child("externalIPs").Index(i), ip, validateRoutableIP)
	}

	if p := spec.ExternalTrafficPolicy; p != "" {
		checkOneOf(f, path.Child("externalTrafficPolicy"), p, "Cluster", "Local")
		f.forbid(path.Child("externalTrafficPolicy"), !isExternal(spec), "the Service is not reachable from outside")
	}
	if p := spec.InternalTrafficPolicy; p != nil {
		checkOneOf(f, path.Child("internalTrafficPolicy"), *p, "Cluster", "Local")
	}

	names := map[string]bool{}
	numbers := map[string]bool{}
	nodePorts := map[string]bool{}
	for i, p := range spec.Ports {
		path := path.Child("ports").Index(i)
		f.require(path.Child("name"), p.Name != "" || len(spec.Ports) == 1, "each of several ports needs a name")
		if p.Name != "" {
			f.checkRule(path.Child("name"), p.Name, validation.IsDNS1123Label)
			f.checkUnique(path.Child("name"), p.Name, names)
		}

		f.checkPort(path.Child("port"), intstr.FromInt32(p.Port))
		if p.TargetPort != intstr.FromInt32(p.Port) {
			f.checkPort(path.Child("targetPort"), p.TargetPort)
		}

		f.checkProtocol(path, p.Protocol)
		f.checkUnique(path.Child("port"), fmt.Sprint(p.Port, "/", p.Protocol), numbers)
		if p.NodePort != 0 {
			f.checkPort(path.Child("nodePort"), intstr.FromInt32(p.NodePort))
			f.checkUnique(path.Child("nodePort"), fmt.Sprint(p.NodePort, "/", p.Protocol), nodePorts)
			f.forbid(path.Child("nodePort"), spec.Type == corev1.ServiceTypeClusterIP, "a Service of type ClusterIP has none")
		}
	}
}

func (f *fieldErrors) checkLoadBalancer(path *field.Path, spec *corev1.ServiceSpec) {
	const detail = "only a Service of type LoadBalancer may have it"
	notLoadBalancer := spec.Type != corev1.ServiceTypeLoadBalancer

	f.forbid(path.Child("loadBalancerSourceRanges"), notLoadBalancer && len(spec.LoadBalancerSourceRanges) > 0, detail)
	f.forbid(path.Child("loadBalancerClass"), notLoadBalancer && spec.LoadBalancerClass != nil, detail)
	f.forbid(path.Child("allocateLoadBalancerNodePorts"), notLoadBalancer && spec.AllocateLoadBalancerNodePorts != nil,
		detail)
	needsHealthCheck := !notLoadBalancer && spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	f.forbid(path.Child("healthCheckNodePort"), spec.HealthCheckNodePort != 0 && !needsHealthCheck,
		detail+", with externalTrafficPolicy: Local")

	for i, block := range spec.LoadBalancerSourceRanges {
		f.checkRule(path.Child("loadBalancerSourceRanges").Index(i), strings.TrimSpace(block), validateCIDR)
	}
}

func (f *fieldErrors) checkSubset(path *field.Path, subset corev1.EndpointSubset) {
	f.require(path.Child("addresses"), len(subset.Addresses)+len(subset.NotReadyAddresses) > 0, "")
	for i, a := range subset.Addresses {
		f.checkRule(path.Child("addresses").Index(i).Child("ip"), a.IP, validateRoutableIP)
	}
	for i, a := range subset.NotReadyAddresses {
		f.checkRule(path.Child("notReadyAddresses").Index(i).Child("ip"), a.IP, validateRoutableIP)
	}

	for i, p := range subset.Ports {
		path := path.Child("ports").Index(i)
		f.require(path.Child("name"), p.Name != "" || len(subset.Ports) == 1, "each of several ports needs a name")
		f.checkPort(path.Child("port"), intstr.FromInt32(p.Port))
		f.checkProtocol(path, p.Protocol)
	}
}

func (f *fieldErrors) checkEndpointSlice(s *discoveryv1.EndpointSlice) {
	for i, e := range s.Endpoints {
		path := field.NewPath("endpoints").Index(i).Child("addresses")
		f.require(path, len(e.Addresses) > 0, "")
		for j, ip := range e.Addresses {
			if s.AddressType == discoveryv1.AddressTypeIPv4 || s.AddressType == discoveryv1.AddressTypeIPv6 {
				f.checkRule(path.Index(j), ip, routableIPValidator(corev1.IPFamily(s.AddressType)))
			}
		}
	}

	names := map[string]bool{}
	for i, p := range s.Ports {
		path := field.NewPath("ports").Index(i)
		f.checkUnique(path.Child("name"), *p.Name, names)
		f.checkProtocol(path, *p.Protocol)
	}
}

func (f *fieldErrors) checkWorkload(kind string, w *workload) {
	root := field.NewPath("spec")
	spec := field.NewPath(w.templatePath + "spec")
	if kind != "Pod" {
		f.checkLabels(field.NewPath(w.templatePath+"metadata", "labels"), w.template.Labels)
	}

	needsSelector := slices.Contains([]string{"Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"}, kind)
	emptySelector := w.selector == nil || len(w.selector.MatchLabels)+len(w.selector.MatchExpressions) == 0
	f.require(root.Child("selector"), !needsSelector || !emptySelector, "")
	if !emptySelector {
		f.checkSelector(root.Child("selector"), w.selector)
		selector, err := metav1.LabelSelectorAsSelector(w.selector)
		isJob := kind == "Job" || kind == "CronJob"
		if err == nil && !isJob && !selector.Matches(labels.Set(w.template.Labels)) {
			*f = append(*f, field.Invalid(field.NewPath(w.templatePath+"metadata", "labels"),
				labels.Set(w.template.Labels).String(), "the labels do not match spec.selector, which is "+selector.String()))
		}
	}

	f.require(spec.Child("containers"), len(w.template.Spec.Containers) > 0, "")
	checkOneOf(f, spec.Child("dnsPolicy"), w.template.Spec.DNSPolicy, "ClusterFirst", "ClusterFirstWithHostNet", "Default",
		"None")
	dns := ptr.Deref(w.template.Spec.DNSConfig, corev1.PodDNSConfig{})
	hasNameservers := w.template.Spec.DNSPolicy != corev1.DNSNone || len(dns.Nameservers) > 0
	f.require(spec.Child("dnsConfig", "nameservers"), hasNameservers, "dnsPolicy is None")

	for i, c := range w.template.Spec.Containers {
		f.checkContainerPorts(spec.Child("containers").Index(i), c.Ports)
	}
	for i, c := range w.template.Spec.InitContainers {
		f.checkContainerPorts(spec.Child("initContainers").Index(i), c.Ports)
	}
}

func (f *fieldErrors) checkContainerPorts(container *field.Path, ports []corev1.ContainerPort) {
	names := map[string]bool{}
	for i, p := range ports {
		path := container.Child("ports").Index(i)
		if p.Name != "" {
			f.checkRule(path.Child("name"), p.Name, validation.IsValidPortName)
			f.checkUnique(path.Child("name"), p.Name, names)
		}
		f.checkPort(path.Child("containerPort"), intstr.FromInt32(p.ContainerPort))
		f.checkProtocol(path, p.Protocol)
	}
}

// invalidPathPattern matches sequences that are not allowed in Ingress paths of type Prefix or Exact.
var invalidPathPattern = regexp.MustCompile(`//|%2[fF]|/\.\.?(/|$)`)

func (f *fieldErrors) checkIngress(path *field.Path, spec *networkingv1.IngressSpec) {
	f.require(path.Child("rules"), len(spec.Rules) > 0 || spec.DefaultBackend != nil, "there is no defaultBackend either")
	if spec.DefaultBackend != nil {
		f.checkIngressBackend(path.Child("defaultBackend"), spec.DefaultBackend)
	}

	for i, rule := range spec.Rules {
		path := path.Child("rules").Index(i)
		if rule.Host != "" {
			f.checkRule(path.Child("host"), rule.Host, validateHostname)
			f.forbid(path.Child("host"), validateIP(rule.Host) == nil, "it must be a name; for an address, leave it out")
		}
		if rule.HTTP == nil {
			continue
		}

		f.require(path.Child("http", "paths"), len(rule.HTTP.Paths) > 0, "")
		for j, p := range rule.HTTP.Paths {
			path := path.Child("http", "paths").Index(j)
			if f.require(path.Child("pathType"), p.PathType != nil, "write Prefix, Exact or ImplementationSpecific") {
				checkOneOf(f, path.Child("pathType"), *p.PathType, "Prefix", "Exact", "ImplementationSpecific")
				if !strings.HasPrefix(p.Path, "/") && (p.Path != "" || *p.PathType != "ImplementationSpecific") {
					*f = append(*f, field.Invalid(path.Child("path"), p.Path, "must start with /"))
				}
				f.forbid(path.Child("path"),
					*p.PathType != "ImplementationSpecific" && invalidPathPattern.MatchString(p.Path),
					`it may not have "//", "%2F", or the segments "." and ".."`)
			}
			f.checkIngressBackend(path.Child("backend"), &p.Backend)
		}
	}
}

func (f *fieldErrors) checkIngressBackend(path *field.Path, b *networkingv1.IngressBackend) {
	f.require(path.Child("service"), b.Service != nil || b.Resource != nil, "")
	if b.Service == nil {
		return
	}
	f.checkRule(path.Child("service", "name"), b.Service.Name, validation.IsDNS1123Label)

	path = path.Child("service", "port")
	port := b.Service.Port
	f.forbid(path, port.Name != "" && port.Number != 0, "a port has either a name or a number")
	if port.Name != "" {
		f.checkRule(path.Child("name"), port.Name, validation.IsValidPortName)
	} else {
		f.checkPort(path.Child("number"), intstr.FromInt32(port.Number))
	}
}

func (f *fieldErrors) checkNetworkPolicy(path *field.Path, spec *networkingv1.NetworkPolicySpec) {
	f.checkSelector(path.Child("podSelector"), &spec.PodSelector)
	for i, t := range spec.PolicyTypes {
		checkOneOf(f, path.Child("policyTypes").Index(i), t, "Ingress", "Egress")
	}
	for i, rule := range spec.Ingress {
		f.checkPolicyRule(path.Child("ingress").Index(i), "from", rule.From, rule.Ports)
	}
	for i, rule := range spec.Egress {
		f.checkPolicyRule(path.Child("egress").Index(i), "to", rule.To, rule.Ports)
	}
}

// checkPolicyRule validates one NetworkPolicy rule. side is the name of the field that holds the peers: "from" or "to".
func (f *fieldErrors) checkPolicyRule(rule *field.Path, side string, peers []networkingv1.NetworkPolicyPeer,
	ports []networkingv1.NetworkPolicyPort) {
	for i, p := range ports {
		path := rule.Child("ports").Index(i)
		f.checkProtocol(path, *p.Protocol)
		if p.Port != nil {
			f.checkPort(path.Child("port"), *p.Port)
		}
		if p.EndPort != nil {
			isValidRange := p.Port != nil && p.Port.Type != intstr.String && p.Port.IntVal <= *p.EndPort
			f.forbid(path.Child("endPort"), !isValidRange, "it needs a port with a number that is not greater")
		}
	}

	for i, p := range peers {
		path := rule.Child(side).Index(i)
		hasSelector := p.PodSelector != nil || p.NamespaceSelector != nil
		f.checkSelector(path.Child("podSelector"), p.PodSelector)
		f.checkSelector(path.Child("namespaceSelector"), p.NamespaceSelector)
		f.require(path, hasSelector || p.IPBlock != nil, "write podSelector, namespaceSelector or ipBlock")
		if p.IPBlock != nil {
			f.forbid(path, hasSelector, "a peer with an ipBlock cannot have selectors")
			f.checkRule(path.Child("ipBlock", "cidr"), p.IPBlock.CIDR, validateCIDR)
			for j, except := range p.IPBlock.Except {
				f.checkRule(path.Child("ipBlock", "except").Index(j), except, subnetValidator(p.IPBlock.CIDR))
			}
		}
	}
}
