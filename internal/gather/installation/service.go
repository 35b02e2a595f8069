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

// Service describes a Kubernetes Service that selects the pods of a Controller.
type Service struct {
	Name      model.ServiceName
	Type      string
	Addresses []string // assigned or requested addresses, without ClusterIPs
	Ports     []Port

	// Annotations are the annotations that can be copied to a second Service. ExclusiveAnnotations are the keys of those
	// that cannot, because they claim an address, a DNS name or a load balancer.
	Annotations          map[string]string
	ExclusiveAnnotations []string
	LoadBalancerClass    string
	TrafficPolicy        string // externalTrafficPolicy
	SourceRanges         []string
}

// Port maps a Service port or a host port to a container port.
type Port struct {
	Number, Target int32
	UDP            bool
}

// servicesForWorkload returns the Services that send client requests to a workload, with the main one first. It leaves
// out Services for the webhook or for metrics.
func (c *Cluster) servicesForWorkload(w *workload, controller *Controller) (services []Service) {
	for _, svc := range c.services {
		if !selectsWorkload(svc, w) {
			continue
		}

		s := convertService(svc, w.Container)
		isExternal := s.Type != string(corev1.ServiceTypeClusterIP)
		carriesRequests := func(p Port) bool {
			return p.Target == controller.HTTPPort || p.Target == controller.HTTPSPort ||
				(isExternal && p.Target != controller.Flags.Port("healthz-port", 10254))
		}
		if slices.ContainsFunc(s.Ports, carriesRequests) {
			services = append(services, s)
		}
	}

	// The Service named by --publish-service comes first. The others follow from most to least exposed.
	rank := func(s Service) int {
		if s.Name.String() == controller.Flags.Value("publish-service") {
			return -1
		}
		return slices.Index([]string{"LoadBalancer", "NodePort", "ClusterIP"}, s.Type)
	}

	slices.SortFunc(services, func(a, b Service) int { return cmp.Or(rank(a)-rank(b), a.Name.Compare(b.Name)) })
	return services
}

func selectsWorkload(svc *corev1.Service, w *workload) bool {
	if svc.Namespace != w.name.Namespace || len(svc.Spec.Selector) == 0 {
		return false
	}
	return labels.ValidatedSetSelector(svc.Spec.Selector).Matches(labels.Set(w.template.Labels))
}

// AssumeService guesses the Service of a controller whose workload was not found, so that a migration keeps the
// Service's loadBalancerSourceRanges. It picks the Service with the same name as configMap or, if configMap is zero,
// ingress-nginx/ingress-nginx-controller.
func (c *Cluster) AssumeService(ctrl *Controller, configMap model.ObjectName) {
	name := cmp.Or(configMap, model.ObjectName{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"})
	for _, o := range c.services {
		if model.NameOf(o) == name {
			ctrl.Services = []Service{convertService(o, &corev1.Container{})}
		}
	}
}

var (
	// exclusiveAnnotation matches the annotations of MetalLB, Cilium, kube-vip, external-dns and the clouds that name an
	// address, a host or a load balancer.
	exclusiveAnnotation = regexp.MustCompile(
		`(?i)^external-dns\.|[/-](ips?|ipv[46]|address(es)?|loadBalancerIPs?|hostname|` +
			`eip-allocations|pip-name|dns-label-name|load-?balancer[-.](id|name))$|^load-balancer\.hetzner\.cloud/name$`)
	// droppedAnnotationPattern matches the annotations that a migration does not copy, because tools write them or they
	// concern only the ingress-nginx pods.
	droppedAnnotationPattern = regexp.MustCompile(`helm\.sh/|^kubectl\.|argoproj\.io/|fluxcd\.io/|cattle\.io/|^kapp\.|` +
		`^prometheus\.io/|ip-allocated-from-pool$|neg-status$|^kube-vip\.io/(vipHost|hwaddr)$`)
)

// convertService extracts the settings of a Service that matter for a migration. container resolves named target ports.
func convertService(svc *corev1.Service, container *corev1.Container) Service {
	s := Service{
		Name:              model.NameOf(svc),
		Type:              string(cmp.Or(svc.Spec.Type, corev1.ServiceTypeClusterIP)),
		LoadBalancerClass: ptr.Deref(svc.Spec.LoadBalancerClass, ""),
		TrafficPolicy:     string(svc.Spec.ExternalTrafficPolicy),
		SourceRanges:      svc.Spec.LoadBalancerSourceRanges,
		Annotations:       map[string]string{},
		Addresses:         append([]string{svc.Spec.LoadBalancerIP}, svc.Spec.ExternalIPs...),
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
		case droppedAnnotationPattern.MatchString(key): // dropped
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
		s.Ports = append(s.Ports, Port{
			Number: p.Port,
			Target: cmp.Or(TargetPort(container, p), p.Port),
			UDP:    p.Protocol == corev1.ProtocolUDP,
		})
	}
	return s
}

// isOptionAnnotation reports whether an annotation whose key looks like an address is really an option, such as
// "use-private-ip".
func isOptionAnnotation(key, value string) bool {
	return value == "true" || value == "false" || strings.HasSuffix(key, "/allow-shared-ip")
}

func isNotIPAddress(text string) bool {
	_, err := netip.ParseAddr(text)
	return err != nil
}

// TargetPort resolves the targetPort of a Service port to a number. It returns 0 if the container has no port with that
// name.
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
