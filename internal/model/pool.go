package model

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
)

// AddrRange is the range of addresses from First to Last, inclusive. Both are of the same family.
type AddrRange struct{ First, Last netip.Addr }

// MarshalText writes the range in the format of String.
func (r AddrRange) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText parses the range with ParseRange.
func (r *AddrRange) UnmarshalText(text []byte) (err error) {
	*r, err = ParseRange(string(text))
	return err
}

// Contains reports whether a is in the range.
func (r AddrRange) Contains(a netip.Addr) bool {
	return a.Is6() == r.First.Is6() && r.First.Compare(a) <= 0 && a.Compare(r.Last) <= 0
}

// Overlaps reports whether the ranges have an address in common.
func (r AddrRange) Overlaps(other AddrRange) bool {
	return r.Contains(other.First) || other.Contains(r.First)
}

func (r AddrRange) String() string {
	if r.First == r.Last {
		return r.First.String()
	}
	return r.First.String() + "-" + r.Last.String()
}

// ParseRange parses FIRST-LAST, a CIDR, or a single address.
func ParseRange(s string) (AddrRange, error) {
	if addr, err := netip.ParseAddr(strings.TrimSpace(s)); err == nil {
		return AddrRange{First: addr, Last: addr}, nil
	}

	firstText, lastText, isRange := strings.Cut(s, "-")
	if !isRange {
		prefix, err := netip.ParsePrefix(strings.TrimSpace(s))
		if err != nil {
			return AddrRange{}, fmt.Errorf("%q is neither a range FIRST-LAST nor a CIDR", s)
		}
		return RangeFromPrefix(prefix), nil
	}

	first, firstErr := netip.ParseAddr(strings.TrimSpace(firstText))
	last, lastErr := netip.ParseAddr(strings.TrimSpace(lastText))
	switch {
	case firstErr != nil || lastErr != nil:
		return AddrRange{}, fmt.Errorf("%q is not a range FIRST-LAST of addresses", s)
	case first.Is4() != last.Is4():
		return AddrRange{}, fmt.Errorf("%q begins and ends in different IP families", s)
	case last.Less(first):
		return AddrRange{}, fmt.Errorf("%q ends before it begins", s)
	}
	return AddrRange{First: first, Last: last}, nil
}

// RangeFromPrefix returns the range that contains all addresses of a prefix.
func RangeFromPrefix(p netip.Prefix) AddrRange {
	first := p.Masked().Addr()

	// The last address has all host bits set.
	octets := first.AsSlice()
	for bit := p.Bits(); bit < len(octets)*8; bit++ {
		octets[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(octets)

	return AddrRange{First: first, Last: last}
}

// Pool is a set of addresses from which LoadBalancer Services get their IPs.
type Pool struct {
	Name string `json:"Name"`
	// Ranges holds the addresses as the user configured them. Ranges of different pools may overlap only if one of the
	// pools is Replaced.
	Ranges        []AddrRange `json:"Ranges"`
	AutoAssign    bool        `json:"AutoAssign"`    // also allocate to Services that do not request this pool
	AvoidBuggyIPs bool        `json:"AvoidBuggyIPs"` // never allocate addresses that end in .0 or .255
	// Replaced is true if a newer configuration has superseded this pool. Services keep the addresses that they have from
	// it, but no new ones are allocated.
	Replaced bool `json:"Replaced"`
	// Namespaces and Services restrict which Services get addresses. A nil Namespaces allows all namespaces, and an empty
	// one allows none.
	Namespaces []string  `json:"Namespaces"`
	Services   Selectors `json:"Services"`
	// RestrictedByAdvertisements is true if only the nodes that Advertisements selects may announce the addresses on the
	// LAN. If it is false, every node may.
	RestrictedByAdvertisements bool               `json:"Advertised"`
	L2Advertisements           []L2Advertisement  `json:"Advertisements"`
	BGPAdvertisements          []BGPAdvertisement `json:"BGP"`
	Object                     ConfigObject       `json:"Object"` // the API object that defines the pool; may be zero
}

// L2Advertisement allows nodes to announce the addresses of a pool on the LAN. It corresponds to MetalLB's resource of
// the same name.
type L2Advertisement struct {
	Name       string           `json:"Name"`
	Services   Selectors        `json:"Services"` // selects the Services whose addresses are announced
	Nodes      Selectors        `json:"Nodes"`
	Interfaces []string         `json:"Interfaces"` // the node interfaces to announce on; nil means all
	Preferred  []NodePreference `json:"Preferred"`  // ranks the nodes that could announce an address
}

// NodePreference adds a weight to the nodes that it selects. Nodes with the highest total weight are preferred.
type NodePreference struct {
	Weight int      `json:"Weight"`
	Nodes  Selector `json:"Nodes"`
}

// ConfigObject is an API object that configures load balancing.
type ConfigObject struct {
	APIVersion string     `json:"APIVersion"`
	Kind       string     `json:"Kind"`
	Name       ObjectName `json:"Name"`
	UID        string     `json:"UID"`
}

func (o ConfigObject) String() string { return o.Kind + " " + o.Name.String() }

// ConfigNote is a warning about a ConfigObject, meant for the user who wrote the object.
type ConfigNote struct {
	Object ConfigObject `json:"Object"`
	Reason string       `json:"Reason"` // for example InvalidConfig or NotServed
	Text   string       `json:"Text"`
}

// String returns the text of the note, prefixed with its object if it has one.
func (n ConfigNote) String() string {
	if n.Object.Kind == "" {
		return n.Text
	}
	return n.Object.String() + ": " + n.Text
}

// The values of ConfigNote.Reason. They are also the reasons of the corresponding Events.
const (
	InvalidConfig      = "InvalidConfig"      // the object has an error, so its previous version stays in effect
	NotServed          = "NotServed"          // part of the object has no effect in minato
	NotAdvertised      = "NotAdvertised"      // addresses are allocated, but not announced
	PoolOutsideNetwork = "PoolOutsideNetwork" // some addresses lie outside the nodes' networks
)

// Contains reports whether the address belongs to the pool.
func (p *Pool) Contains(a netip.Addr) bool {
	return slices.ContainsFunc(p.Ranges, func(r AddrRange) bool { return r.Contains(a) })
}

// HasFamily reports whether the pool has addresses of an IP family.
func (p *Pool) HasFamily(ipv6 bool) bool {
	return slices.ContainsFunc(p.Ranges, func(r AddrRange) bool { return r.First.Is6() == ipv6 })
}

// IsBGPOnly reports whether the pool is announced only over BGP. Its addresses then need not be in a network of the
// nodes.
func (p *Pool) IsBGPOnly() bool {
	return len(p.BGPAdvertisements) > 0 && p.RestrictedByAdvertisements && len(p.L2Advertisements) == 0
}

// RefusalReason says why the Service may not get addresses from the pool. It returns "" if it may.
func (p *Pool) RefusalReason(s *Service) string {
	switch {
	case p.Namespaces != nil && !slices.Contains(p.Namespaces, s.Name.Namespace):
		return fmt.Sprintf("pool %q does not serve namespace %s", p.Name, s.Name.Namespace)
	case !p.Services.Match(s.LoadBalancer.Labels):
		return fmt.Sprintf("pool %q serves only Services with the labels %s", p.Name, p.Services)
	}
	return ""
}

// LoadBalancing holds everything that the allocation of load balancer addresses depends on, except the Services. It is
// immutable once it is in a Snapshot.
type LoadBalancing struct {
	Pools          []Pool    `json:"Pools"`  // the active pools, in configuration order
	Peers          []BGPPeer `json:"Peers"`  // sorted by name
	ConfigLocation string    `json:"Origin"` // tells the user where the pools are configured
	// Problem says why the latest configuration was rejected. Pools then come from the last valid configuration.
	Problem string         `json:"Problem"`
	Objects []ConfigObject `json:"Objects"` // the API objects that make up the configuration
	Notes   []ConfigNote   `json:"Notes"`   // warnings about Objects, including the cause of Problem
	// OtherLoadBalancer names another load balancer in the cluster that serves the same Services.
	OtherLoadBalancer string `json:"Elsewhere"`
	// TakenOverNodes lists the nodes whose BGP sessions have moved from OtherLoadBalancer to minato.
	TakenOverNodes []string `json:"TakenOver"`
	// HasPoolsInOtherNamespaces is true if other namespaces have pools, from which a MetalLB running there may allocate
	// addresses.
	HasPoolsInOtherNamespaces bool   `json:"PoolsElsewhere"`
	Class                     string `json:"Class"` // if set, the only spec.loadBalancerClass that is served; see Serves
	// NoPoolAdvice tells the user how to create a pool if there is none. It is empty if another controller may allocate
	// addresses.
	NoPoolAdvice string         `json:"Advice"`
	Networks     []netip.Prefix `json:"Networks"` // the networks of the nodes' interfaces, if known
	// TakenAddrs maps each address in Networks that another machine uses to a description of that machine.
	TakenAddrs map[netip.Addr]string `json:"Taken"`
	// AllocatorNetworks is the fallback if Networks is unknown. It holds the networks of only one node: the one that
	// allocates addresses. It may be nil.
	AllocatorNetworks *NodeNetworks `json:"Links"`
	// APIAddrs are addresses of the Kubernetes API, such as controlPlaneEndpoint. They are allocated only to a Service
	// that requests them explicitly.
	APIAddrs []netip.Addr `json:"APIAddrs"`
}

// OwnsBGPSessions reports whether minato, rather than another load balancer, runs the BGP sessions of a node.
func (l *LoadBalancing) OwnsBGPSessions(node string) bool {
	return l.OtherLoadBalancer == "" || slices.Contains(l.TakenOverNodes, node)
}

// PoolByAddr returns the pool that contains the address, or nil if there is none.
func (l *LoadBalancing) PoolByAddr(a netip.Addr) *Pool {
	return l.findPool(func(p *Pool) bool { return p.Contains(a) })
}

// PoolByName returns the named pool, or nil if it does not exist or has been replaced.
func (l *LoadBalancing) PoolByName(name string) *Pool {
	return l.findPool(func(p *Pool) bool { return p.Name == name && !p.Replaced })
}

// findPool returns the first pool for which matches returns true, or nil. l may be nil.
func (l *LoadBalancing) findPool(matches func(*Pool) bool) *Pool {
	if l == nil {
		return nil
	}
	for i := range l.Pools {
		if matches(&l.Pools[i]) {
			return &l.Pools[i]
		}
	}
	return nil
}

// AddressRequest holds a Service's requirements for its load balancer address.
type AddressRequest struct {
	Class             string            // spec.loadBalancerClass
	Labels            map[string]string // the Service's labels, which pools select on
	Addrs             []netip.Addr      // the requested addresses, at most one per IP family
	Pool              string            // if set, the address must come from this pool
	SharingKey        string            // Services with the same key may share an address
	PreferLastAddress bool              // take the last free address of a pool instead of the first
	// AllowExcludedNodes lets a node with the exclude-from-external-load-balancers label announce the address, if no other
	// node has ready endpoints.
	AllowExcludedNodes bool
	StatusAuthor       StatusAuthor
	Problem            string   // why the request is invalid; the Service then gets no address
	IgnoredAnnotations Findings // warnings to show only if minato serves the Service
}

func (l *LoadBalancing) writeText(w io.Writer) {
	isEmpty := len(l.Pools) == 0 && len(l.Peers) == 0 && len(l.Notes) == 0 && l.Problem == "" && l.OtherLoadBalancer == ""
	if isEmpty {
		return
	}

	fmt.Fprintf(w, "load balancing by %s\n", l.ConfigLocation)
	for i := range l.Pools {
		l.Pools[i].writeText(w)
	}
	for i := range l.Peers {
		l.Peers[i].writeText(w)
	}

	writeIf(w, len(l.TakenOverNodes) > 0, "  taken over %v\n", l.TakenOverNodes)
	writeIf(w, l.OtherLoadBalancer != "", "  elsewhere %s\n", l.OtherLoadBalancer)
	writeIf(w, l.Problem != "", "  problem %s\n", l.Problem)
	for _, note := range l.Notes {
		fmt.Fprintf(w, "  note %s %s: %s\n", note.Object, note.Reason, note.Text)
	}
}

func (p *Pool) writeText(w io.Writer) {
	var flags string
	if !p.AutoAssign {
		flags += " auto-assign=false"
	}
	if p.AvoidBuggyIPs {
		flags += " avoid-buggy-ips"
	}
	if p.Replaced {
		flags += " replaced"
	}
	if p.Namespaces != nil {
		flags += fmt.Sprintf(" namespaces=%v", p.Namespaces)
	}
	if p.Services != nil {
		flags += fmt.Sprintf(" services=(%s)", p.Services)
	}

	protocol := "layer2"
	if p.IsBGPOnly() {
		protocol = "bgp"
	}

	ranges := strings.Join(Strings(p.Ranges), ",")
	fmt.Fprintf(w, "  pool %s %s %s%s\n", p.Name, protocol, ranges, flags)
	p.writeAdvertisements(w)
}

func (p *Pool) writeAdvertisements(w io.Writer) {
	if p.RestrictedByAdvertisements && len(p.L2Advertisements)+len(p.BGPAdvertisements) == 0 {
		fmt.Fprintln(w, "    not advertised")
	}
	for _, a := range p.L2Advertisements {
		fmt.Fprintf(w, "    advertisement %s services=(%s) nodes=(%s) interfaces=%v preferred=%v\n", a.Name, a.Services,
			a.Nodes, a.Interfaces, a.Preferred)
	}
	for i := range p.BGPAdvertisements {
		p.BGPAdvertisements[i].writeText(w)
	}
}
