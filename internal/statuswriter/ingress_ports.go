package statuswriter

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/statuswriter/proxyservice"
)

var httpServicePorts = []struct {
	name string
	port int32
}{{"http", 80}, {"https", 443}}

// servicePort is a port of a Service in front of the proxies.
type servicePort struct {
	name         string
	protocol     model.Protocol
	port, target uint16
}

func httpPorts(targets routes.Ports) (ports []servicePort) {
	for i, target := range []uint16{targets.HTTP, targets.HTTPS} {
		ports = append(ports, servicePort{httpServicePorts[i].name, model.TCP, uint16(httpServicePorts[i].port), target})
	}
	return ports
}

// http3Port is the UDP port beside that for HTTPS, and has the same target. minato deletes it by this name.
var http3Port = servicePort{"minato-http3", model.UDP, 443, 443}

// streamPorts returns the ports for tcp-services and udp-services of a class, which may be nil.
func streamPorts(s *model.Snapshot, c *model.ProxyConfig) (ports []servicePort) {
	if c == nil {
		return nil
	}
	for _, stream := range c.Streams {
		if target := model.StreamTargetPort(s.TakenOverConfigs, c.Class, stream, false); target != 0 {
			ports = append(ports, servicePort{stream.Name(), stream.Protocol, stream.Port, target})
		}
	}
	return ports
}

// mergePorts returns the ports that the Service should have in place of have. Those that users have added stay, and
// so do all of ports 80 and 443 at the shared address, whose targets mean nothing.
func (d desiredService) mergePorts(have []corev1.ServicePort) []corev1.ServicePort {
	ports := slices.DeleteFunc(slices.Clone(have), func(p corev1.ServicePort) bool {
		target := p.TargetPort.IntValue()
		stream := model.FirstStreamTargetPort <= target && target <= model.LastStreamTargetPort
		return (stream || (d.class == "" && p.Name == http3Port.name)) &&
			!slices.ContainsFunc(d.ports, func(want servicePort) bool { return want.name == p.Name })
	})

	for i, want := range d.ports {
		if d.class == "" && i < len(httpServicePorts) && len(have) > 0 {
			continue
		}
		protocol := proxyservice.APIProtocol(want.protocol)
		index := slices.IndexFunc(ports, func(p corev1.ServicePort) bool {
			return p.Name == want.name || (p.Port == int32(want.port) && p.Protocol == protocol)
		})
		if index < 0 {
			index, ports = len(ports), append(ports, corev1.ServicePort{})
		}
		p := &ports[index]
		p.Name, p.Protocol, p.Port, p.TargetPort = want.name, protocol, int32(want.port), intstr.FromInt32(int32(want.target))
	}
	return ports
}

// portsUpToDate reports whether mergePorts would leave the ports of a Service as they are.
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
