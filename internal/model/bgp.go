package model

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"time"
)

// BGPPeer is a router to which nodes advertise addresses. The source has filled in all defaults.
type BGPPeer struct {
	Name    string       `json:"Name"`
	Object  ConfigObject `json:"Object"`
	Nodes   Selectors    `json:"Nodes"` // that have a session with it
	Session BGPSession   `json:"Session"`
	BFD     *BFDProfile  `json:"BFD"` // nil: no BFD
	// DisableMP is spec.disableMP. It only says what an old MetalLB sends to this peer.
	DisableMP bool `json:"-"`
}

// BGPSession has the settings of a session with a peer.
type BGPSession struct {
	Addr      netip.Addr `json:"Addr"` // invalid if Interface is set
	Port      uint16     `json:"Port"`
	Interface string     `json:"Interface"` // unnumbered: the peer is the router at the other end of this link
	Source    netip.Addr `json:"Source"`    // invalid: the kernel chooses
	VRF       string     `json:"VRF"`

	LocalASN uint32     `json:"LocalASN"` // as the peer sees it
	PeerASN  uint32     `json:"PeerASN"`  // 0: any other than LocalASN
	RouterID netip.Addr `json:"RouterID"` // invalid: derived from the node's addresses

	Hold         time.Duration `json:"Hold"` // with a Hold of 0, no keepalives are sent or expected
	Keepalive    time.Duration `json:"Keepalive"`
	ConnectRetry time.Duration `json:"ConnectRetry"` // the longest pause between attempts to connect; 0: the default
	Password     Password      `json:"-"`

	MultiHop        bool `json:"MultiHop"`
	GracefulRestart bool `json:"GracefulRestart"`
	DualStack       bool `json:"DualStack"` // it also carries routes of the other IP family
}

// Password is a secret that does not show in formatted text.
type Password string

// Format hides the password.
func (Password) Format(f fmt.State, _ rune) { fmt.Fprint(f, "(hidden)") }

// Negotiated returns the settings that cannot change while a session lasts. The peer does not know the others.
func (s BGPSession) Negotiated() BGPSession {
	s.Keepalive, s.ConnectRetry = 0, 0
	return s
}

// IsIBGP reports whether the session is iBGP.
func (s *BGPSession) IsIBGP() bool { return s.PeerASN == s.LocalASN }

// CarriesFamily reports whether the session carries routes of an IP family.
func (s *BGPSession) CarriesFamily(ipv6 bool) bool {
	return s.DualStack || s.Interface != "" || s.Addr.Is6() == ipv6
}

// Remote is the address of the peer, or else its interface.
func (s *BGPSession) Remote() string {
	if s.Interface != "" {
		return s.Interface
	}
	return s.Addr.String()
}

// BFDProfile has the timers with which a node and its peer detect that the other has failed.
type BFDProfile struct {
	Name       string        `json:"Name"`
	Receive    time.Duration `json:"Receive"`
	Transmit   time.Duration `json:"Transmit"`
	Multiplier uint8         `json:"Multiplier"`
	Passive    bool          `json:"Passive"`    // the node waits for the peer's first packet
	MinimumTTL uint8         `json:"MinimumTTL"` // of the packets of a peer that is several hops away
}

// BGPAdvertisement has nodes advertise the addresses of a pool to peers.
type BGPAdvertisement struct {
	Name             string      `json:"Name"`
	Services         Selectors   `json:"Services"` // whose addresses are advertised
	Nodes            Selectors   `json:"Nodes"`
	Peers            []string    `json:"Peers"`   // by name; empty: all
	Length4          int         `json:"Length4"` // of the prefixes
	Length6          int         `json:"Length6"`
	LocalPref        uint32      `json:"LocalPref"` // for iBGP; 0: not set
	Prepend          int         `json:"Prepend"`   // how often the node's AS number is repeated, for eBGP
	Communities      []uint32    `json:"Communities"`
	LargeCommunities [][3]uint32 `json:"LargeCommunities"`
}

// AppliesToPeer reports whether the advertisement is meant for a peer.
func (a *BGPAdvertisement) AppliesToPeer(peer string) bool {
	return len(a.Peers) == 0 || slices.Contains(a.Peers, peer)
}

// BGPNotes returns the notes that may explain a missing session or route, those about peers first.
func (l *LoadBalancing) BGPNotes() (notes []string) {
	for _, kind := range []string{"BGPPeer", "BGPAdvertisement", "BFDProfile", "Community", "ConfigMap"} {
		for _, n := range l.Notes {
			// An error in the ConfigMap that is no Problem of the pools is in its settings for BGP.
			if n.Object.Kind == kind && (kind != "ConfigMap" || (n.Reason == InvalidConfig && l.Problem == "")) {
				notes = append(notes, n.String())
			}
		}
	}
	return notes
}

// AggregatePrefix returns the route for an address of the pool: an aggregate of that length, or the largest one that
// lies in the address's range. A wider route would attract the traffic of other machines.
func (p *Pool) AggregatePrefix(a netip.Addr, length int) netip.Prefix {
	for ; length < a.BitLen(); length++ {
		prefix := netip.PrefixFrom(a, length).Masked()
		all := RangeFromPrefix(prefix)
		if slices.ContainsFunc(p.Ranges, func(r AddrRange) bool { return r.Contains(all.First) && r.Contains(all.Last) }) {
			return prefix
		}
	}
	return netip.PrefixFrom(a, a.BitLen())
}

func (a *BGPAdvertisement) writeText(w io.Writer) {
	fmt.Fprintf(w, "    bgp %s services=(%s) nodes=(%s) peers=%v lengths=%d,%d", a.Name, a.Services, a.Nodes, a.Peers,
		a.Length4, a.Length6)
	writeIf(w, a.LocalPref != 0, " local-pref=%d", a.LocalPref)
	writeIf(w, a.Prepend != 0, " prepend=%d", a.Prepend)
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
		s.LocalASN, s.Hold, s.Keepalive)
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
		fmt.Fprintf(w, " bfd=%s receive=%s transmit=%s multiplier=%d minimum-ttl=%d", b.Name, b.Receive, b.Transmit,
			b.Multiplier, b.MinimumTTL)
		writeIf(w, b.Passive, " %s", "passive")
	}
	fmt.Fprintln(w)
}

func writeIf[T any](w io.Writer, condition bool, format string, value T) {
	if condition {
		fmt.Fprintf(w, format, value)
	}
}
