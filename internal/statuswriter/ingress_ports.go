package statuswriter

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/statuswriter/proxyservice"
)

// httpServicePorts are the first two ports of every proxy Service.
var httpServicePorts = []struct {
	name string
	port int32
}{{"http", 80}, {"https", 443}}

// servicePort is a port of a Service that exposes the Ingress proxies.
type servicePort struct {
	name         string
	protocol     model.Protocol
	port, target uint16
}

func httpPorts(targets routes.Ports) (ports []servicePort) {
	for i, target := range []uint16{targets.HTTP, targets.HTTPS} {
		p := httpServicePorts[i]
		ports = append(ports, servicePort{name: p.name, protocol: model.TCP, port: uint16(p.port), target: target})
	}
	return ports
}

// http3Port is the UDP counterpart of the HTTPS port, with the same target. When HTTP/3 is turned off, the port is
// found by its name and removed.
var http3Port = servicePort{name: "minato-http3", protocol: model.UDP, port: 443, target: 443}

// streamPorts returns the Service ports for ingress-nginx's tcp-services and udp-services ConfigMaps. c may be nil.
func streamPorts(s *model.Snapshot, c *model.ProxyConfig) (ports []servicePort) {
	if c == nil {
		return nil
	}

	for _, stream := range c.Streams {
		// The last argument is inPod: these proxies run on the nodes, not in pods.
		if target := model.StreamTargetPort(s.TakenOverConfigs, c.Class, stream, false); target != 0 {
			ports = append(ports, servicePort{
				name:     stream.Name(),
				protocol: stream.Protocol,
				port:     stream.Port,
				target:   target,
			})
		}
	}
	return ports
}

// mergePorts merges the desired ports into the ports that a Service has, and keeps ports that users have added. On the
// main proxy Service it leaves ports 80 and 443 unchanged, because its EndpointSlices decide their target ports.
func (d desiredService) mergePorts(have []corev1.ServicePort) []corev1.ServicePort {
	// Remove the TCP, UDP and HTTP/3 ports that minato added earlier and no longer needs.
	isObsolete := func(p corev1.ServicePort) bool {
		target := p.TargetPort.IntValue()
		isStream := model.FirstStreamTargetPort <= target && target <= model.LastStreamTargetPort
		isHTTP3 := d.class == "" && p.Name == http3Port.name
		if !isStream && !isHTTP3 {
			return false
		}
		return !slices.ContainsFunc(d.ports, func(want servicePort) bool { return want.name == p.Name })
	}
	ports := slices.DeleteFunc(slices.Clone(have), isObsolete)

	for i, want := range d.ports {
		// On the main proxy Service, which has no class, set the HTTP and HTTPS ports only at creation.
		if d.class == "" && i < len(httpServicePorts) && len(have) > 0 {
			continue
		}

		protocol := proxyservice.APIProtocol(want.protocol)
		index := slices.IndexFunc(ports, func(p corev1.ServicePort) bool {
			return p.Name == want.name || (p.Port == int32(want.port) && p.Protocol == protocol)
		})
		if index < 0 {
			index = len(ports)
			ports = append(ports, corev1.ServicePort{})
		}

		port := &ports[index]
		port.Name = want.name
		port.Protocol = protocol
		port.Port = int32(want.port)
		port.TargetPort = intstr.FromInt32(int32(want.target))
	}
	return ports
}

// portsUpToDate reports whether mergePorts would leave the ports of svc unchanged.
func (d desiredService) portsUpToDate(svc *model.Service) bool {
	var have []corev1.ServicePort
	for _, p := range svc.Ports {
		have = append(have, corev1.ServicePort{
			Name:       p.Name,
			Protocol:   proxyservice.APIProtocol(p.Protocol),
			Port:       int32(p.Port),
			TargetPort: intstr.Parse(p.TargetPort),
		})
	}
	return slices.Equal(have, d.mergePorts(have))
}
