package source

import (
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source/annotation"
)

// proxyNameLabel leaves a Service to another proxy (KEP-2447).
const proxyNameLabel = "service.kubernetes.io/service-proxy-name"

// defaultAffinityTimeout is the API's default of sessionAffinityConfig.clientIP.timeoutSeconds.
const defaultAffinityTimeout = 10800 * time.Second

// ServiceObject is a Service object on its own: with every frontend that it asks for, even one that another Service
// holds. Its Slices do not count: if it has any, they are those of a snapshot that may be out of date.
type ServiceObject struct{ model.Service }

func (s *ServiceObject) objectName() model.ObjectName { return s.Name }

func (s *ServiceObject) equal(other *ServiceObject) bool {
	withSameSlices := *s
	withSameSlices.Slices = other.Slices
	return reflect.DeepEqual(&withSameSlices, other)
}

// ConvertService converts an API object. It is pure and never fails: it skips what cannot be used, and adds a Warning.
// The rules are kube-proxy's (k8s.io/kubernetes/pkg/proxy/serviceport.go, proxy/util).
func ConvertService(o *corev1.Service) *ServiceObject {
	var w model.Warnings
	spec := &o.Spec
	out := &ServiceObject{}
	s := &out.Service
	s.Created = o.CreationTimestamp.UTC() // UTC, so that equal times compare equal however they were read
	s.Name = model.NameOf(o)
	if owner := metav1.GetControllerOfNoCopy(o); owner != nil && owner.Kind == model.KindGateway {
		s.GatewayUID = string(owner.UID)
		s.GatewayAnnotations = o.Annotations
	}

	s.HasKongPlugins = strings.TrimSpace(o.Annotations[model.KongPluginsAnnotation]) != ""
	s.Type = convertServiceType(spec.Type)
	s.Headless = spec.ClusterIP == corev1.ClusterIPNone
	s.Selector = labels.Set(spec.Selector).String()
	s.PublishNotReady = spec.PublishNotReadyAddresses
	s.Ports = convertPorts(spec.Ports, &w)
	if s.Type == model.TypeExternalName {
		s.Headless = false
		s.ExternalName = spec.ExternalName
	} else if !s.Headless {
		s.ClusterIPs = parseClusterIPs(spec, &w)
	}

	setTrafficPolicies(s, spec)
	s.SessionAffinity = affinityTimeout(spec)
	s.SourceRanges = parseSourceRanges(spec.LoadBalancerSourceRanges, &w)
	own, ignored := annotation.Parse("Service", o.Annotations)
	s.LoadBalancer = parseAddressRequest(o, own, &w)
	if o.Labels[model.ManagedByLabel] == model.GatewayManager { // the leader also compares those of a ClusterIP
		s.LoadBalancer.Labels = o.Labels
	}

	balancers := parseLoadBalancerStatus(s, o.Status.LoadBalancer.Ingress, &w)
	_, other := o.Labels[proxyNameLabel]
	s.Proxied = len(s.ClusterIPs) > 0 && !other
	if s.Proxied {
		s.Frontends = buildFrontends(s, balancers, parseExternalIPs(s, spec.ExternalIPs, &w))
	}

	w.Add(ignored...)
	s.DrainTimeout = parseDrainTimeout(s, own, &w)
	s.DSR = useDSR(s, own, &w)
	s.Findings = w.All()
	return out
}

func convertServiceType(t corev1.ServiceType) model.ServiceType {
	switch t {
	case corev1.ServiceTypeNodePort:
		return model.TypeNodePort
	case corev1.ServiceTypeLoadBalancer:
		return model.TypeLoadBalancer
	case corev1.ServiceTypeExternalName:
		return model.TypeExternalName
	}
	return model.TypeClusterIP
}

func convertPorts(apiPorts []corev1.ServicePort, warnings *model.Warnings) []model.Port {
	var ports []model.Port
	for i := range apiPorts {
		p := &apiPorts[i]
		protocol, ok := ParseProtocol(p.Protocol)
		if !ok {
			warnings.Addf("port %q has an unknown protocol %q", p.Name, p.Protocol)
			continue
		}

		number, ok := model.PortNumber(p.Port)
		if !ok {
			warnings.Addf("port %q has an invalid number: %d", p.Name, p.Port)
			continue
		}

		port := model.Port{
			Name:        p.Name,
			Protocol:    protocol,
			Port:        number,
			TargetPort:  p.TargetPort.String(),
			AppProtocol: ptr.Deref(p.AppProtocol, ""),
		}
		if p.TargetPort == (intstr.IntOrString{}) {
			port.TargetPort = strconv.Itoa(int(p.Port))
		}

		if p.NodePort != 0 {
			if port.NodePort, ok = model.PortNumber(p.NodePort); !ok {
				port.NodePort = 0
				warnings.Addf("port %q has an invalid nodePort: %d", p.Name, p.NodePort)
			}
		}
		ports = append(ports, port)
	}
	return ports
}

func parseClusterIPs(spec *corev1.ServiceSpec, warnings *model.Warnings) []netip.Addr {
	ips := spec.ClusterIPs
	if len(ips) == 0 && spec.ClusterIP != "" {
		ips = []string{spec.ClusterIP}
	}
	if len(ips) == 0 {
		warnings.Addf("the Service has no clusterIP; the API sets one when it creates a Service")
	}

	var addrs []netip.Addr
	for _, s := range ips {
		if a, ok := parseAddr(s); ok {
			addrs = append(addrs, a)
		} else {
			warnings.Addf("clusterIP %q is not an address", s)
		}
	}
	return addrs
}

func setTrafficPolicies(svc *model.Service, spec *corev1.ServiceSpec) {
	if p := spec.InternalTrafficPolicy; p != nil && *p == corev1.ServiceInternalTrafficPolicyLocal {
		svc.InternalTrafficPolicy = model.Local
	}

	external := svc.Type == model.TypeNodePort || svc.Type == model.TypeLoadBalancer || len(spec.ExternalIPs) > 0
	if external && spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal {
		svc.ExternalTrafficPolicy = model.Local
		if n, ok := model.PortNumber(spec.HealthCheckNodePort); ok && svc.Type == model.TypeLoadBalancer {
			svc.HealthCheckNodePort = n
		}
	}

	switch ptr.Deref(spec.TrafficDistribution, "") {
	case corev1.ServiceTrafficDistributionPreferClose, corev1.ServiceTrafficDistributionPreferSameZone:
		svc.PreferSameZone = true
	case corev1.ServiceTrafficDistributionPreferSameNode:
		svc.PreferSameNode = true
	}
}

func affinityTimeout(spec *corev1.ServiceSpec) time.Duration {
	if spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}
	c := spec.SessionAffinityConfig
	if c == nil || c.ClientIP == nil || c.ClientIP.TimeoutSeconds == nil || *c.ClientIP.TimeoutSeconds <= 0 {
		return defaultAffinityTimeout
	}
	return time.Duration(*c.ClientIP.TimeoutSeconds) * time.Second
}

// parseSourceRanges reads loadBalancerSourceRanges. A range with all addresses of a family is the same as no range of it.
func parseSourceRanges(cidrs []string, warnings *model.Warnings) []netip.Prefix {
	var ranges []netip.Prefix
	var allowsAllIPv4, allowsAllIPv6 bool
	for _, s := range cidrs {
		if strings.TrimSpace(s) == "" {
			continue
		}

		p, masked, ok := parsePrefix(s)
		if !ok {
			warnings.Addf("loadBalancerSourceRanges: %q is not an address range", s)
			continue
		}
		if masked {
			warnings.Addf("loadBalancerSourceRanges: %q has address bits after its prefix length, so it is read as %s", s, p)
		}

		allowsAllIPv4 = allowsAllIPv4 || (p.Bits() == 0 && p.Addr().Is4())
		allowsAllIPv6 = allowsAllIPv6 || (p.Bits() == 0 && p.Addr().Is6())
		ranges = append(ranges, p)
	}

	return slices.DeleteFunc(ranges, func(p netip.Prefix) bool {
		return (allowsAllIPv4 && p.Addr().Is4()) || (allowsAllIPv6 && p.Addr().Is6())
	})
}
