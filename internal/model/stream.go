package model

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Stream is a TCP or UDP port that the Ingress proxy forwards to a Service. It comes from the tcp-services or
// udp-services ConfigMap of ingress-nginx.
type Stream struct {
	Port     uint16
	Protocol Protocol // TCP or UDP
	Service  ServiceName
	// ServicePort is the port of Service to forward to. If it is 0, PortName selects the port.
	ServicePort uint16
	PortName    string
	// AcceptProxyProtocol is true if clients send a PROXY protocol header. SendProxyProtocol is true if the proxy sends
	// one to the backends.
	AcceptProxyProtocol, SendProxyProtocol bool
}

// Name returns the name of the stream's port in the Service that exposes the proxies, such as "tcp-22".
func (s Stream) Name() string { return fmt.Sprintf("%s-%d", s.Protocol, s.Port) }

// Compare orders streams by protocol, then port.
func (s Stream) Compare(other Stream) int {
	return cmp.Or(cmp.Compare(s.Protocol, other.Protocol), cmp.Compare(s.Port, other.Port))
}

// StreamSettings holds the ingress-nginx ConfigMap keys that apply to all streams of a class.
type StreamSettings struct {
	IdleTimeout          time.Duration // closes a TCP connection or UDP session that is idle in both directions
	ExpectedUDPResponses int           // datagrams expected from the backend for each client datagram; may be 0
	MaxAttempts          int           // maximum number of backends to try; 0 tries all
	RetryTimeout         time.Duration // no other backend is tried after this time; 0 means no limit
}

// The range of ports on which node proxies listen for streams. Each class gets a block of MaxStreams ports.
const (
	FirstStreamTargetPort = 24000
	LastStreamTargetPort  = FirstStreamTargetPort + maxStreamClasses*MaxStreams - 1
	MaxStreams            = 250 // per class and protocol
	maxStreamClasses      = 16
)

// StreamTargetPort returns the port on which the proxy listens for a stream of the named class. In a pod, that is
// stream.Port. On a node that port may be in use, as 22 is by sshd, so each class has a reserved block of ports
// instead.
//
// Classes get their blocks in the order of configs. Within a block, a stream keeps its port unless it collides with
// another stream. The result is 0 for an unknown stream, and for any class after the 16th.
func StreamTargetPort(configs []*ProxyConfig, class string, stream Stream, inPod bool) uint16 {
	if inPod {
		return stream.Port
	}

	block := slices.IndexFunc(configs, func(c *ProxyConfig) bool { return c.Class == class })
	if block < 0 || block >= maxStreamClasses {
		return 0
	}

	// A stream's offset in the block is its port modulo MaxStreams, or the next free offset. Earlier streams choose first,
	// so go through them in order.
	var takenSlots [MaxStreams]bool
	for _, other := range configs[block].Streams {
		if other.Protocol != stream.Protocol {
			continue
		}
		slot := takeSlot(takenSlots[:], int(other.Port))
		if other.Port == stream.Port && slot >= 0 {
			return uint16(FirstStreamTargetPort + block*MaxStreams + slot)
		}
	}
	return 0
}

// IsStreamTargetPort reports whether node proxies listen on the given TCP port for a stream.
func IsStreamTargetPort(configs []*ProxyConfig, port uint16) bool {
	block := (int(port) - FirstStreamTargetPort) / MaxStreams
	if port < FirstStreamTargetPort || block >= len(configs) {
		return false
	}

	const inPod = false
	config := configs[block]
	return slices.ContainsFunc(config.Streams, func(s Stream) bool {
		return s.Protocol == TCP && StreamTargetPort(configs, config.Class, s, inPod) == port
	})
}

// HasUDPStream reports whether any class has a UDP stream on the given port. Such a stream takes precedence over a
// Gateway's HTTP/3 on that port.
func HasUDPStream(configs []*ProxyConfig, port uint16) bool {
	return slices.ContainsFunc(configs, func(c *ProxyConfig) bool {
		return slices.ContainsFunc(c.Streams, func(s Stream) bool { return s.Protocol == UDP && s.Port == port })
	})
}

// takeSlot claims the first free slot at or after preferred, wrapping around, and returns its index. It returns -1 if
// all slots are taken.
func takeSlot(taken []bool, preferred int) int {
	for offset := range taken {
		slot := (preferred + offset) % len(taken)
		if !taken[slot] {
			taken[slot] = true
			return slot
		}
	}
	return -1
}
