package installation

import (
	"cmp"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// Service leads to the pods of a Controller.
type Service struct {
	Name      model.ServiceName
	Type      string
	Addresses []string // that it has or asks for, except its ClusterIPs
	Ports     []Port

	// Annotations are those that another Service can have at the same time. Exclusive names the ones that claim an
	// address, a name in DNS or a load balancer.
	Annotations          map[string]string
	ExclusiveAnnotations []string
	Class                string // loadBalancerClass
	TrafficPolicy        string // externalTrafficPolicy
	SourceRanges         []string
}

// Port maps a Service port or a host port to a container port.
type Port struct {
	Number, Target int32
	UDP            bool
}

// servicesForWorkload returns the Services that bring requests to a workload, and not those for its webhook or its metrics.
func (c *Cluster) servicesForWorkload(w *workload, controller *Controller) (services []Service) {
	for _, o := range c.services {
		if o.Namespace != w.name.Namespace || len(o.Spec.Selector) == 0 ||
			!labels.ValidatedSetSelector(o.Spec.Selector).Matches(labels.Set(w.template.Labels)) {
			continue
		}
		s := convertService(o, w.Container)
		if slices.ContainsFunc(s.Ports, func(p Port) bool {
			return p.Target == controller.HTTPPort || p.Target == controller.HTTPSPort ||
				(s.Type != string(corev1.ServiceTypeClusterIP) && p.Target != controller.Flags.Port("healthz-port", 10254))
		}) {
			services = append(services, s)
		}
	}

	rank := func(s Service) int {
		if s.Name.String() == controller.Flags.Value("publish-service") {
			return -1
		}
		return slices.Index([]string{"LoadBalancer", "NodePort", "ClusterIP"}, s.Type)
	}

	slices.SortFunc(services, func(a, b Service) int { return cmp.Or(rank(a)-rank(b), a.Name.Compare(b.Name)) })
	return services
}

// AssumeService gives an assumed controller the Service that is named like its ConfigMap, or else that of the usual
// installation. So its source ranges are not lost.
func (c *Cluster) AssumeService(ctrl *Controller, configMap model.ObjectName) {
	name := cmp.Or(configMap, model.ObjectName{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"})
	for _, o := range c.services {
		if model.NameOf(o) == name {
			ctrl.Services = []Service{convertService(o, &corev1.Container{})}
		}
	}
}

var (
	// exclusiveAnnotation matches the annotations of MetalLB, Cilium, kube-vip, external-dns and the clouds that name an address,
	// a host or a load balancer.
	exclusiveAnnotation = regexp.MustCompile(`(?i)^external-dns\.|[/-](ips?|ipv[46]|address(es)?|loadBalancerIPs?|hostname|` +
		`eip-allocations|pip-name|dns-label-name|load-?balancer[-.](id|name))$|^load-balancer\.hetzner\.cloud/name$`)
	// bookkeepingAnnotation matches the annotations that tools write, or that concern only the old pods.
	bookkeepingAnnotation = regexp.MustCompile(`helm\.sh/|^kubectl\.|argoproj\.io/|fluxcd\.io/|cattle\.io/|^kapp\.|` +
		`^prometheus\.io/|ip-allocated-from-pool$|neg-status$|^kube-vip\.io/(vipHost|hwaddr)$`)
)

func convertService(svc *corev1.Service, container *corev1.Container) Service {
	s := Service{
		Name:          model.NameOf(svc),
		Type:          string(cmp.Or(svc.Spec.Type, corev1.ServiceTypeClusterIP)),
		Class:         ptr.Deref(svc.Spec.LoadBalancerClass, ""),
		TrafficPolicy: string(svc.Spec.ExternalTrafficPolicy),
		SourceRanges:  svc.Spec.LoadBalancerSourceRanges,
		Annotations:   map[string]string{},
		Addresses:     append([]string{svc.Spec.LoadBalancerIP}, svc.Spec.ExternalIPs...),
	}

	for _, in := range svc.Status.LoadBalancer.Ingress {
		s.Addresses = append(s.Addresses, cmp.Or(in.IP, in.Hostname))
	}

	for _, key := range slices.Sorted(maps.Keys(svc.Annotations)) {
		list := strings.Fields(strings.ReplaceAll(svc.Annotations[key], ",", " "))
		switch {
		case key == corev1.AnnotationLoadBalancerSourceRangesKey:
			if len(s.SourceRanges) == 0 && svc.Spec.Type == corev1.ServiceTypeLoadBalancer {
				s.SourceRanges = list
			}
		case bookkeepingAnnotation.MatchString(key):
		case exclusiveAnnotation.MatchString(key) && !isOptionAnnotation(key, svc.Annotations[key]):
			s.ExclusiveAnnotations = append(s.ExclusiveAnnotations, key)
			if !strings.HasPrefix(key, "external-dns.") {
				s.Addresses = append(s.Addresses, slices.DeleteFunc(list, isNotIPAddress)...)
			}
		default:
			s.Annotations[key] = svc.Annotations[key]
		}
	}

	s.Addresses = slices.DeleteFunc(s.Addresses, func(a string) bool { return a == "" })
	s.Addresses = slices.Compact(slices.Sorted(slices.Values(s.Addresses)))
	for _, p := range svc.Spec.Ports {
		port := Port{p.Port, cmp.Or(TargetPort(container, p), p.Port), p.Protocol == corev1.ProtocolUDP}
		s.Ports = append(s.Ports, port)
	}
	return s
}

// isOptionAnnotation reports whether an annotation that ends like one for an address is none, such as "use-private-ip".
func isOptionAnnotation(key, value string) bool {
	return value == "true" || value == "false" || strings.HasSuffix(key, "/allow-shared-ip")
}

func isNotIPAddress(text string) bool {
	_, err := netip.ParseAddr(text)
	return err != nil
}

// TargetPort returns the number of a Service's targetPort in a container; 0 if the container lacks that named port.
func TargetPort(container *corev1.Container, p corev1.ServicePort) int32 {
	if p.TargetPort.StrVal == "" {
		return cmp.Or(p.TargetPort.IntVal, p.Port)
	}
	for _, port := range container.Ports {
		if port.Name == p.TargetPort.StrVal {
			return port.ContainerPort
		}
	}
	return 0
}
