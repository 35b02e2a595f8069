package statuswriter

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/statuswriter/proxyservice"
)

var frontPorts = []struct {
	name string
	port int32
}{{"http", 80}, {"https", 443}}

// frontPort is a port of a Service in front of the proxies.
type frontPort struct {
	name         string
	protocol     model.Protocol
	port, target uint16
}

func httpPorts(targets routes.Ports) (all []frontPort) {
	for i, target := range []uint16{targets.HTTP, targets.HTTPS} {
		all = append(all, frontPort{frontPorts[i].name, model.TCP, uint16(frontPorts[i].port), target})
	}
	return all
}

// http3Port is the UDP port beside that for HTTPS, and has the same target. minato deletes it by this name.
var http3Port = frontPort{"minato-http3", model.UDP, 443, 443}

// streamPorts returns the ports for tcp-services and udp-services of a class, which may be nil.
func streamPorts(s *model.Snapshot, c *model.ProxyConfig) (all []frontPort) {
	if c == nil {
		return nil
	}
	for _, stream := range c.Streams {
		if target := model.StreamTargetPort(s.TakenOverConfigs, c.Class, stream, false); target != 0 {
			all = append(all, frontPort{stream.Name(), stream.Protocol, stream.Port, target})
		}
	}
	return all
}

// shapePorts returns the ports that the Service should have in place of have. Those that users have added stay, and
// so do all of ports 80 and 443 at the shared address, whose targets mean nothing.
func (f ingressFront) shapePorts(have []corev1.ServicePort) []corev1.ServicePort {
	all := slices.DeleteFunc(slices.Clone(have), func(p corev1.ServicePort) bool {
		target := p.TargetPort.IntValue()
		stream := model.FirstStreamTargetPort <= target && target <= model.LastStreamTargetPort
		return (stream || (f.class == "" && p.Name == http3Port.name)) &&
			!slices.ContainsFunc(f.ports, func(want frontPort) bool { return want.name == p.Name })
	})

	for i, want := range f.ports {
		if f.class == "" && i < len(frontPorts) && len(have) > 0 {
			continue
		}
		protocol := proxyservice.APIProtocol(want.protocol)
		at := slices.IndexFunc(all, func(p corev1.ServicePort) bool {
			return p.Name == want.name || (p.Port == int32(want.port) && p.Protocol == protocol)
		})
		if at < 0 {
			at, all = len(all), append(all, corev1.ServicePort{})
		}
		p := &all[at]
		p.Name, p.Protocol, p.Port, p.TargetPort = want.name, protocol, int32(want.port), intstr.FromInt32(int32(want.target))
	}
	return all
}

// portsCurrent reports whether shapePorts would leave the ports of a Service as they are.
func (f ingressFront) portsCurrent(svc *model.Service) bool {
	var have []corev1.ServicePort
	for _, p := range svc.Ports {
		have = append(have, corev1.ServicePort{
			Name:       p.Name,
			Protocol:   proxyservice.APIProtocol(p.Protocol),
			Port:       int32(p.Port),
			TargetPort: intstr.Parse(p.TargetPort),
		})
	}
	return slices.Equal(have, f.shapePorts(have))
}
