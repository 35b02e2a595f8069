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

// labelProxyName leaves a Service to another proxy (KEP-2447).
const labelProxyName = "service.kubernetes.io/service-proxy-name"

// defaultAffinity is the API's default of sessionAffinityConfig.clientIP.timeoutSeconds.
const defaultAffinity = 10800 * time.Second

// ServiceObject is a Service object on its own: with every frontend that it asks for, even one that another Service
// holds. Its Slices do not count: if it has any, they are those of a snapshot that may be out of date.
type ServiceObject struct{ model.Service }

func (o *ServiceObject) name() model.ObjectName { return o.Name }

func (o *ServiceObject) equal(p *ServiceObject) bool {
	own := *o
	own.Slices = p.Slices
	return reflect.DeepEqual(&own, p)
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
	s.Type = serviceType(spec.Type)
	s.Headless = spec.ClusterIP == corev1.ClusterIPNone
	s.Selector = labels.Set(spec.Selector).String()
	s.PublishNotReady = spec.PublishNotReadyAddresses
	s.Ports = ports(spec.Ports, &w)
	if s.Type == model.TypeExternalName {
		s.Headless = false
		s.ExternalName = spec.ExternalName
	} else if !s.Headless {
		s.ClusterIPs = clusterIPs(spec, &w)
	}

	policies(s, spec)
	s.SessionAffinity = affinity(spec)
	s.SourceRanges = sourceRanges(spec.LoadBalancerSourceRanges, &w)
	own, ignored := annotation.Parse("Service", o.Annotations)
	s.LoadBalancer = addressRequest(o, own, &w)
	if o.Labels[model.ManagedByLabel] == model.GatewayManager { // the leader also compares those of a ClusterIP
		s.LoadBalancer.Labels = o.Labels
	}

	balancers := loadBalancers(s, o.Status.LoadBalancer.Ingress, &w)
	_, other := o.Labels[labelProxyName]
	s.Proxied = len(s.ClusterIPs) > 0 && !other
	if s.Proxied {
		s.Frontends = frontends(s, balancers, externalIPs(s, spec.ExternalIPs, &w))
	}

	w.Add(ignored...)
	s.DrainTimeout = drainTimeout(s, own, &w)
	s.DSR = directReturn(s, own, &w)
	s.Findings = w.All()
	return out
}

func serviceType(t corev1.ServiceType) model.ServiceType {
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

func ports(all []corev1.ServicePort, w *model.Warnings) []model.Port {
	var out []model.Port
	for i := range all {
		p := &all[i]
		protocol, ok := ParseProtocol(p.Protocol)
		if !ok {
			w.Addf("port %q has an unknown protocol %q", p.Name, p.Protocol)
			continue
		}

		number, ok := model.PortNumber(p.Port)
		if !ok {
			w.Addf("port %q has an invalid number: %d", p.Name, p.Port)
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
				w.Addf("port %q has an invalid nodePort: %d", p.Name, p.NodePort)
			}
		}
		out = append(out, port)
	}
	return out
}

func clusterIPs(spec *corev1.ServiceSpec, w *model.Warnings) []netip.Addr {
	given := spec.ClusterIPs
	if len(given) == 0 && spec.ClusterIP != "" {
		given = []string{spec.ClusterIP}
	}
	if len(given) == 0 {
		w.Addf("the Service has no clusterIP; the API sets one when it creates a Service")
	}

	var out []netip.Addr
	for _, s := range given {
		if a, ok := parseAddr(s); ok {
			out = append(out, a)
		} else {
			w.Addf("clusterIP %q is not an address", s)
		}
	}
	return out
}

func policies(s *model.Service, spec *corev1.ServiceSpec) {
	if p := spec.InternalTrafficPolicy; p != nil && *p == corev1.ServiceInternalTrafficPolicyLocal {
		s.InternalTrafficPolicy = model.Local
	}

	external := s.Type == model.TypeNodePort || s.Type == model.TypeLoadBalancer || len(spec.ExternalIPs) > 0
	if external && spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal {
		s.ExternalTrafficPolicy = model.Local
		if n, ok := model.PortNumber(spec.HealthCheckNodePort); ok && s.Type == model.TypeLoadBalancer {
			s.HealthCheckNodePort = n
		}
	}

	switch ptr.Deref(spec.TrafficDistribution, "") {
	case corev1.ServiceTrafficDistributionPreferClose, corev1.ServiceTrafficDistributionPreferSameZone:
		s.PreferSameZone = true
	case corev1.ServiceTrafficDistributionPreferSameNode:
		s.PreferSameNode = true
	}
}

func affinity(spec *corev1.ServiceSpec) time.Duration {
	if spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}
	c := spec.SessionAffinityConfig
	if c == nil || c.ClientIP == nil || c.ClientIP.TimeoutSeconds == nil || *c.ClientIP.TimeoutSeconds <= 0 {
		return defaultAffinity
	}
	return time.Duration(*c.ClientIP.TimeoutSeconds) * time.Second
}

// sourceRanges reads loadBalancerSourceRanges. A range with all addresses of a family is the same as no range of it.
func sourceRanges(given []string, w *model.Warnings) []netip.Prefix {
	var out []netip.Prefix
	var all4, all6 bool
	for _, s := range given {
		if strings.TrimSpace(s) == "" {
			continue
		}

		p, masked, ok := parsePrefix(s)
		if !ok {
			w.Addf("loadBalancerSourceRanges: %q is not an address range", s)
			continue
		}
		if masked {
			w.Addf("loadBalancerSourceRanges: %q has address bits after its prefix length, so it is read as %s", s, p)
		}

		all4 = all4 || (p.Bits() == 0 && p.Addr().Is4())
		all6 = all6 || (p.Bits() == 0 && p.Addr().Is6())
		out = append(out, p)
	}

	return slices.DeleteFunc(out, func(p netip.Prefix) bool {
		return (all4 && p.Addr().Is4()) || (all6 && p.Addr().Is6())
	})
}
