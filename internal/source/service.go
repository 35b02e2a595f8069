package source

import (
	"net/netip"
	"reflect"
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

// proxyNameLabel marks a Service that another proxy handles (KEP-2447).
const proxyNameLabel = "service.kubernetes.io/service-proxy-name"

// defaultAffinityTimeout is the API's default for sessionAffinityConfig.clientIP.timeoutSeconds.
const defaultAffinityTimeout = 10800 * time.Second

// ServiceObject is a converted Service, before conflicts are resolved and EndpointSlices are attached. Its Frontends
// include addresses that another Service may win. Do not use its Slices, which may be outdated.
type ServiceObject struct{ model.Service }

func (s *ServiceObject) objectName() model.ObjectName { return s.Name }

// equal reports whether two Services are the same, ignoring their Slices.
func (s *ServiceObject) equal(other *ServiceObject) bool {
	withSameSlices := *s
	withSameSlices.Slices = other.Slices
	return reflect.DeepEqual(&withSameSlices, other)
}

// ConvertService converts a Service by kube-proxy's rules (see k8s.io/kubernetes/pkg/proxy/serviceport.go and
// proxy/util). It is pure and never fails: it skips unusable values, and reports them in Findings.
func ConvertService(apiSvc *corev1.Service) *ServiceObject {
	var warnings model.Warnings
	spec := &apiSvc.Spec
	out := &ServiceObject{}
	svc := &out.Service

	svc.Name = model.NameOf(apiSvc)
	svc.Created = apiSvc.CreationTimestamp.UTC() // in UTC, so that equal times compare equal however they were decoded
	svc.HasKongPlugins = strings.TrimSpace(apiSvc.Annotations[model.KongPluginsAnnotation]) != ""
	// minato manages the annotations of a Service that a Gateway owns, so it needs their current values.
	if owner := metav1.GetControllerOfNoCopy(apiSvc); owner != nil && owner.Kind == model.KindGateway {
		svc.GatewayUID = string(owner.UID)
		svc.GatewayAnnotations = apiSvc.Annotations
	}

	svc.Type = convertServiceType(spec.Type)
	svc.Selector = labels.Set(spec.Selector).String()
	svc.PublishNotReady = spec.PublishNotReadyAddresses
	svc.Ports = convertPorts(spec.Ports, &warnings)
	switch {
	case svc.Type == model.TypeExternalName:
		svc.ExternalName = spec.ExternalName
	case spec.ClusterIP == corev1.ClusterIPNone:
		svc.Headless = true
	default:
		svc.ClusterIPs = parseClusterIPs(spec, &warnings)
	}

	setTrafficPolicies(svc, spec)
	svc.SessionAffinity = affinityTimeout(spec)
	setSourceRanges(svc, apiSvc, &warnings)

	annotations, annotationFindings := annotation.Parse("Service", apiSvc.Annotations)
	svc.LoadBalancer = parseAddressRequest(apiSvc, annotations, &warnings)
	if apiSvc.Labels[model.ManagedByLabel] == model.GatewayManager {
		// minato manages the labels of a Gateway's Service, so keep them even if its type is not LoadBalancer.
		svc.LoadBalancer.Labels = apiSvc.Labels
	}

	loadBalancerIPs := parseLoadBalancerStatus(svc, apiSvc.Status.LoadBalancer.Ingress, &warnings)
	_, hasOtherProxy := apiSvc.Labels[proxyNameLabel]
	svc.Proxied = len(svc.ClusterIPs) > 0 && !hasOtherProxy
	if svc.Proxied {
		externalIPs := parseExternalIPs(svc, spec.ExternalIPs, &warnings)
		svc.Frontends = buildFrontends(svc, loadBalancerIPs, externalIPs)
	}

	warnings.Add(annotationFindings...)
	svc.DrainTimeout = parseDrainTimeout(svc, annotations, &warnings)
	svc.DSR = shouldUseDSR(svc, annotations, &warnings)
	svc.Findings = warnings.All()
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

// convertPorts converts the ports of a Service. It skips invalid ports, and adds a warning for each.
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
		// As in the API, targetPort defaults to the port itself.
		if p.TargetPort == (intstr.IntOrString{}) {
			port.TargetPort = strconv.Itoa(int(p.Port))
		}

		if p.NodePort != 0 {
			if nodePort, ok := model.PortNumber(p.NodePort); ok {
				port.NodePort = nodePort
			} else {
				warnings.Addf("port %q has an invalid nodePort: %d", p.Name, p.NodePort)
			}
		}
		ports = append(ports, port)
	}
	return ports
}

// parseClusterIPs returns the valid addresses in spec.clusterIPs, or in spec.clusterIP if that list is empty.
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

// setTrafficPolicies copies the traffic policies, the health check port and the traffic distribution from spec to svc.
func setTrafficPolicies(svc *model.Service, spec *corev1.ServiceSpec) {
	if ptr.Deref(spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal {
		svc.InternalTrafficPolicy = model.Local
	}

	// externalTrafficPolicy applies only to a Service that can be reached from outside the cluster.
	isExposed := svc.Type == model.TypeNodePort || svc.Type == model.TypeLoadBalancer || len(spec.ExternalIPs) > 0
	if isExposed && spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal {
		svc.ExternalTrafficPolicy = model.Local
		if port, ok := model.PortNumber(spec.HealthCheckNodePort); ok && svc.Type == model.TypeLoadBalancer {
			svc.HealthCheckNodePort = port
		}
	}

	switch ptr.Deref(spec.TrafficDistribution, "") {
	case corev1.ServiceTrafficDistributionPreferClose, corev1.ServiceTrafficDistributionPreferSameZone:
		svc.PreferSameZone = true
	case corev1.ServiceTrafficDistributionPreferSameNode:
		svc.PreferSameNode = true
	}
}

// affinityTimeout returns the timeout of ClientIP session affinity, or 0 if the Service has no session affinity.
func affinityTimeout(spec *corev1.ServiceSpec) time.Duration {
	if spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}

	config := spec.SessionAffinityConfig
	if config == nil || config.ClientIP == nil {
		return defaultAffinityTimeout
	}

	seconds := ptr.Deref(config.ClientIP.TimeoutSeconds, 0)
	if seconds <= 0 {
		return defaultAffinityTimeout
	}
	return time.Duration(seconds) * time.Second
}
