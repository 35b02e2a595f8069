package model

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Stream is an entry of tcp-services or udp-services: a port at the address of an Ingress class, which the proxies
// forward to a Service.
type Stream struct {
	Port     uint16
	Protocol Protocol // TCP or UDP
	Service  ServiceName
	// The port of the Service is ServicePort, or else the one named PortName.
	ServicePort uint16
	PortName    string
	// AcceptProxyProtocol says that clients begin with a header of the PROXY protocol, and Encode that backends get one.
	AcceptProxyProtocol, SendProxyProtocol bool
}

// Name returns the name that the port has in the Service in front of the proxies, such as "tcp-22".
func (s Stream) Name() string { return fmt.Sprintf("%s-%d", s.Protocol, s.Port) }

// Compare orders streams by protocol, then port.
func (s Stream) Compare(other Stream) int {
	return cmp.Or(cmp.Compare(s.Protocol, other.Protocol), cmp.Compare(s.Port, other.Port))
}

// StreamSettings are the keys of the ConfigMap of ingress-nginx that apply to all streams of a class.
type StreamSettings struct {
	IdleTimeout  time.Duration // ends a connection or a session of UDP in which neither side sends anything
	Responses    int           // datagrams that a backend sends for each one of the client; 0: none are expected
	MaxAttempts  int           // how many backends are tried at most; 0: all
	RetryTimeout time.Duration // after which no other backend is tried; 0: no limit
}

// The ports at which the proxies of a node listen for streams. Each class has a block of them.
const (
	FirstStreamTargetPort = 24000
	LastStreamTargetPort  = FirstStreamTargetPort + maxStreamClasses*MaxStreams - 1
	MaxStreams            = 250 // of one class, for each protocol
	maxStreamClasses      = 16
)

// StreamTargetPort returns the port at which the proxies listen for a stream of a class, which is one of all. In a pod,
// that is the port itself. On a node it may be taken, as 22 is by sshd, so a port in the block of the class stands in.
//
// The blocks are in the order of all, which is that of --take-over-class. A target moves within its block only if
// another stream wants it too. It is 0 for an unknown stream, and for the classes beyond the 16th.
func StreamTargetPort(all []*ProxyConfig, class string, s Stream, pod bool) uint16 {
	if pod {
		return s.Port
	}

	block := slices.IndexFunc(all, func(c *ProxyConfig) bool { return c.Class == class })
	if block < 0 || block >= maxStreamClasses {
		return 0
	}

	var slots [MaxStreams]bool
	for _, o := range all[block].Streams {
		if o.Protocol != s.Protocol {
			continue
		}
		if slot := takeSlot(slots[:], int(o.Port)); o.Port == s.Port && slot >= 0 {
			return uint16(FirstStreamTargetPort + block*MaxStreams + slot)
		}
	}
	return 0
}

// IsStreamTargetPort reports whether the proxies of nodes listen at a TCP port for a stream.
func IsStreamTargetPort(all []*ProxyConfig, port uint16) bool {
	block := (int(port) - FirstStreamTargetPort) / MaxStreams
	return port >= FirstStreamTargetPort && block < len(all) && slices.ContainsFunc(all[block].Streams,
		func(s Stream) bool {
			return s.Protocol == TCP && StreamTargetPort(all, all[block].Class, s, false) == port
		})
}

// HasUDPStream reports whether udp-services of some class has a port. HTTP/3 of a Gateway yields that port.
func HasUDPStream(configs []*ProxyConfig, port uint16) bool {
	return slices.ContainsFunc(configs, func(c *ProxyConfig) bool {
		return slices.ContainsFunc(c.Streams, func(s Stream) bool { return s.Protocol == UDP && s.Port == port })
	})
}

// takeSlot marks the first free slot from wanted on, and returns it; -1 if all are taken.
func takeSlot(taken []bool, wanted int) int {
	for n := range taken {
		if slot := (wanted + n) % len(taken); !taken[slot] {
			taken[slot] = true
			return slot
		}
	}
	return -1
}
