package model

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"time"
)

// BGPPeer is a router to which nodes advertise addresses. Package source has already filled in all defaults.
type BGPPeer struct {
	Name    string       `json:"Name"`
	Object  ConfigObject `json:"Object"`
	Nodes   Selectors    `json:"Nodes"` // selects the nodes that peer with this router
	Session BGPSession   `json:"Session"`
	BFD     *BFDProfile  `json:"BFD"` // nil if BFD is disabled
	// DisableMP is the BGPPeer's spec.disableMP. minato's own speaker ignores it; it only tells which routes an old
	// MetalLB sends to this peer.
	DisableMP bool `json:"-"`
}

// BGPSession holds the settings of a session with a BGP peer.
type BGPSession struct {
	Addr      netip.Addr `json:"Addr"` // invalid if Interface is set
	Port      uint16     `json:"Port"`
	Interface string     `json:"Interface"` // for unnumbered BGP: the interface that leads to the peer
	Source    netip.Addr `json:"Source"`    // if invalid, the kernel chooses the source address
	VRF       string     `json:"VRF"`

	LocalASN uint32     `json:"LocalASN"` // the node's AS number as the peer sees it
	PeerASN  uint32     `json:"PeerASN"`  // 0 accepts any AS number except LocalASN
	RouterID netip.Addr `json:"RouterID"` // if invalid, it is derived from the node's addresses

	HoldTime     time.Duration `json:"Hold"` // if 0, no keepalives are sent or expected
	Keepalive    time.Duration `json:"Keepalive"`
	ConnectRetry time.Duration `json:"ConnectRetry"` // maximum delay between connection attempts; 0 uses the default
	Password     Password      `json:"-"`

	MultiHop        bool `json:"MultiHop"`
	GracefulRestart bool `json:"GracefulRestart"`
	DualStack       bool `json:"DualStack"` // also carry routes of the other IP family
}

// Password is a secret string that package fmt never prints.
type Password string

// Format implements fmt.Formatter. It prints a placeholder instead of the password.
func (Password) Format(f fmt.State, _ rune) { fmt.Fprint(f, "(hidden)") }

// WithoutLocalTimers returns s without the two timers that the peer never learns. Changing any remaining setting
// requires a new session.
func (s BGPSession) WithoutLocalTimers() BGPSession {
	s.Keepalive = 0
	s.ConnectRetry = 0
	return s
}

// IsIBGP reports whether the session is iBGP.
func (s *BGPSession) IsIBGP() bool { return s.PeerASN == s.LocalASN }

// CarriesFamily reports whether the session carries routes of an IP family.
func (s *BGPSession) CarriesFamily(ipv6 bool) bool {
	return s.DualStack || s.Interface != "" || s.Addr.Is6() == ipv6
}

// Remote returns the peer's address, or the interface name for an unnumbered session.
func (s *BGPSession) Remote() string {
	if s.Interface != "" {
		return s.Interface
	}
	return s.Addr.String()
}

// BFDProfile holds the BFD timers with which a node and its peer detect each other's failure.
type BFDProfile struct {
	Name             string        `json:"Name"`
	ReceiveInterval  time.Duration `json:"Receive"`
	TransmitInterval time.Duration `json:"Transmit"`
	Multiplier       uint8         `json:"Multiplier"`
	Passive          bool          `json:"Passive"`    // the node waits for the peer's first packet
	MinimumTTL       uint8         `json:"MinimumTTL"` // minimum TTL of packets from a multi-hop peer
}

// BGPAdvertisement says which nodes advertise the addresses of a pool to which peers, and with which attributes.
type BGPAdvertisement struct {
	Name                string      `json:"Name"`
	Services            Selectors   `json:"Services"` // selects the Services whose addresses are advertised
	Nodes               Selectors   `json:"Nodes"`
	Peers               []string    `json:"Peers"`     // peer names; empty means all peers
	AggregationLengthV4 int         `json:"Length4"`   // aggregation length for IPv4
	AggregationLengthV6 int         `json:"Length6"`   // aggregation length for IPv6
	LocalPref           uint32      `json:"LocalPref"` // iBGP only; 0 means not set
	ASPathPrependCount  int         `json:"Prepend"`   // eBGP only: how often the node's AS number is repeated
	Communities         []uint32    `json:"Communities"`
	LargeCommunities    [][3]uint32 `json:"LargeCommunities"`
}

// AppliesToPeer reports whether the advertisement is meant for a peer.
func (a *BGPAdvertisement) AppliesToPeer(peer string) bool {
	return len(a.Peers) == 0 || slices.Contains(a.Peers, peer)
}

// BGPNotes returns the configuration notes that may explain a missing session or route. Notes about peers come first.
func (l *LoadBalancing) BGPNotes() []string {
	var notes []string
	for _, kind := range []string{"BGPPeer", "BGPAdvertisement", "BFDProfile", "Community", "ConfigMap"} {
		for _, note := range l.Notes {
			if note.Object.Kind != kind {
				continue
			}

			// MetalLB's ConfigMap holds both pools and BGP settings. An error in the pools sets l.Problem, so any other error is
			// in the BGP settings.
			concernsBGP := kind != "ConfigMap" || (note.Reason == InvalidConfig && l.Problem == "")
			if concernsBGP {
				notes = append(notes, note.String())
			}
		}
	}
	return notes
}

// AggregatePrefix returns the route to advertise for an address of the pool. It starts with the given prefix length,
// and narrows the route until it fits into one of the pool's ranges. A wider route would attract the traffic of other
// machines.
func (p *Pool) AggregatePrefix(addr netip.Addr, length int) netip.Prefix {
	for ; length < addr.BitLen(); length++ {
		prefix := netip.PrefixFrom(addr, length).Masked()
		span := RangeFromPrefix(prefix)
		containsSpan := func(r AddrRange) bool { return r.Contains(span.First) && r.Contains(span.Last) }
		if slices.ContainsFunc(p.Ranges, containsSpan) {
			return prefix
		}
	}
	return netip.PrefixFrom(addr, addr.BitLen())
}

func (a *BGPAdvertisement) writeText(w io.Writer) {
	fmt.Fprintf(w, "    bgp %s services=(%s) nodes=(%s) peers=%v lengths=%d,%d", a.Name, a.Services, a.Nodes, a.Peers,
		a.AggregationLengthV4, a.AggregationLengthV6)
	writeIf(w, a.LocalPref != 0, " local-pref=%d", a.LocalPref)
	writeIf(w, a.ASPathPrependCount != 0, " prepend=%d", a.ASPathPrependCount)

	for _, c := range a.Communities {
		fmt.Fprintf(w, " %d:%d", c>>16, c&0xffff)
	}
	for _, c := range a.LargeCommunities {
		fmt.Fprintf(w, " large:%d:%d:%d", c[0], c[1], c[2])
	}
	fmt.Fprintln(w)
}

func (p *BGPPeer) writeText(w io.Writer) {
	s := &p.Session
	fmt.Fprintf(w, "  peer %s %s port=%d as=%d local-as=%d hold=%s keepalive=%s", p.Name, s.Remote(), s.Port, s.PeerASN,
		s.LocalASN, s.HoldTime, s.Keepalive)

	writeIf(w, p.Nodes != nil, " nodes=(%s)", p.Nodes)
	writeIf(w, s.Source.IsValid(), " source=%s", s.Source)
	writeIf(w, s.VRF != "", " vrf=%s", s.VRF)
	writeIf(w, s.RouterID.IsValid(), " router-id=%s", s.RouterID)
	writeIf(w, s.ConnectRetry != 0, " connect=%s", s.ConnectRetry)
	writeIf(w, s.Password != "", " %s", "password")
	writeIf(w, s.MultiHop, " %s", "multi-hop")
	writeIf(w, s.GracefulRestart, " %s", "graceful-restart")
	writeIf(w, s.DualStack, " %s", "dual-stack")

	if b := p.BFD; b != nil {
		fmt.Fprintf(w, " bfd=%s receive=%s transmit=%s multiplier=%d minimum-ttl=%d", b.Name,
			b.ReceiveInterval, b.TransmitInterval,
			b.Multiplier, b.MinimumTTL)
		writeIf(w, b.Passive, " %s", "passive")
	}
	fmt.Fprintln(w)
}

// writeIf formats value to w if condition is true.
func writeIf[T any](w io.Writer, condition bool, format string, value T) {
	if condition {
		fmt.Fprintf(w, format, value)
	}
}
