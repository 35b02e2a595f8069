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

	first, last, isRange := strings.Cut(s, "-")
	if !isRange {
		prefix, err := netip.ParsePrefix(strings.TrimSpace(s))
		if err != nil {
			return AddrRange{}, fmt.Errorf("%q is neither a range FIRST-LAST nor a CIDR", s)
		}
		return RangeFromPrefix(prefix), nil
	}

	a, errA := netip.ParseAddr(strings.TrimSpace(first))
	b, errB := netip.ParseAddr(strings.TrimSpace(last))
	switch {
	case errA != nil || errB != nil:
		return AddrRange{}, fmt.Errorf("%q is not a range FIRST-LAST of addresses", s)
	case a.Is4() != b.Is4():
		return AddrRange{}, fmt.Errorf("%q begins and ends in different IP families", s)
	case b.Less(a):
		return AddrRange{}, fmt.Errorf("%q ends before it begins", s)
	}
	return AddrRange{First: a, Last: b}, nil
}

// RangeFromPrefix returns all addresses of a prefix.
func RangeFromPrefix(p netip.Prefix) AddrRange {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return AddrRange{First: p.Masked().Addr(), Last: last}
}

// Pool is a set of addresses for Services of TypeLoadBalancer.
type Pool struct {
	Name string `json:"Name"`
	// as configured; no range overlaps with any other, except those of Replaced pools
	Ranges        []AddrRange `json:"Ranges"`
	AutoAssign    bool        `json:"AutoAssign"`    // Services that do not ask for this pool may get its addresses too
	AvoidBuggyIPs bool        `json:"AvoidBuggyIPs"` // never allocate addresses that end in .0 or .255
	// by other pools: Services only keep the addresses that they have from it
	Replaced bool `json:"Replaced"`
	// Only Services in these namespaces and with these labels get addresses. Namespaces is nil if all may, and empty if
	// no namespace is selected.
	Namespaces []string  `json:"Namespaces"`
	Services   Selectors `json:"Services"`
	// Advertised says that addresses are announced on the LAN only as Advertisements allow. Otherwise, every node may do
	// it.
	Advertised     bool               `json:"Advertised"`
	Advertisements []L2Advertisement  `json:"Advertisements"`
	BGP            []BGPAdvertisement `json:"BGP"`
	Object         ConfigObject       `json:"Object"` // that configures the pool; empty if none does
}

// L2Advertisement allows nodes to announce addresses of a pool. It is MetalLB's L2Advertisement.
type L2Advertisement struct {
	Name       string           `json:"Name"`
	Services   Selectors        `json:"Services"` // whose addresses are announced
	Nodes      Selectors        `json:"Nodes"`
	Interfaces []string         `json:"Interfaces"` // of the nodes; nil: all
	Preferred  []NodePreference `json:"Preferred"`  // nodes that announce rather than others
}

// NodePreference is the weight of the nodes that it selects. Nodes with the greatest sum of weights come first.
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

// ConfigNote is something that the author of a ConfigObject should know.
type ConfigNote struct {
	Object ConfigObject `json:"Object"`
	Reason string       `json:"Reason"` // one of the constants below
	Text   string       `json:"Text"`
}

// String is the text for readers who do not see the object.
func (n ConfigNote) String() string {
	if n.Object.Kind == "" {
		return n.Text
	}
	return n.Object.String() + ": " + n.Text
}

// The reasons of ConfigNotes, as Events have them.
const (
	InvalidConfig      = "InvalidConfig"      // the object has an error, so its earlier version stays in force
	NotServed          = "NotServed"          // a part has no effect here
	NotAdvertised      = "NotAdvertised"      // addresses are allocated, but not announced
	PoolOutsideNetwork = "PoolOutsideNetwork" // nobody asks for some addresses
)

// Contains reports whether the address belongs to the pool.
func (p *Pool) Contains(a netip.Addr) bool {
	return slices.ContainsFunc(p.Ranges, func(r AddrRange) bool { return r.Contains(a) })
}

// HasFamily reports whether the pool has addresses of an IP family.
func (p *Pool) HasFamily(ipv6 bool) bool {
	return slices.ContainsFunc(p.Ranges, func(r AddrRange) bool { return r.First.Is6() == ipv6 })
}

// IsBGPOnly reports whether the pool is announced by BGP alone, so that it need not be in a network of the nodes.
func (p *Pool) IsBGPOnly() bool { return len(p.BGP) > 0 && p.Advertised && len(p.Advertisements) == 0 }

// RefusalReason says why a Service may not have addresses of the pool; empty if it may.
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
	Pools  []Pool    `json:"Pools"`  // in force, in the order of the configuration
	Peers  []BGPPeer `json:"Peers"`  // sorted by name
	Origin string    `json:"Origin"` // where the pools are configured, worded for the user
	// Problem says why the newest configuration is not in force. Pools then come from the last valid one.
	Problem string         `json:"Problem"`
	Objects []ConfigObject `json:"Objects"` // of which the configuration consists
	Notes   []ConfigNote   `json:"Notes"`   // about them, also about what Problem names
	// Elsewhere names another load balancer in the cluster that serves the same Services.
	Elsewhere string `json:"Elsewhere"`
	// TakenOver lists the nodes whose BGP sessions have moved from Elsewhere to minato.
	TakenOver []string `json:"TakenOver"`
	// PoolsElsewhere says that other namespaces have pools, from which a MetalLB that runs there may give addresses.
	PoolsElsewhere bool   `json:"PoolsElsewhere"`
	Class          string `json:"Class"` // the only spec.loadBalancerClass that is served; empty: see Serves
	// Advice says how to create a pool if there is none. It is empty if something else may allocate addresses.
	Advice   string         `json:"Advice"`
	Networks []netip.Prefix `json:"Networks"` // of the nodes' network interfaces, if known
	// addresses in Networks that other machines use, with a description of each machine
	Taken map[netip.Addr]string `json:"Taken"`
	// of the node that allocates addresses, where Networks are not known; may be nil
	Links *NodeNetworks `json:"Links"`
	// APIAddrs lead to the Kubernetes API, such as controlPlaneEndpoint. Only a Service that asks for one gets it.
	APIAddrs []netip.Addr `json:"APIAddrs"`
}

// OwnsBGPSessions reports whether the BGP sessions of a node are minato's.
func (l *LoadBalancing) OwnsBGPSessions(node string) bool {
	return l.Elsewhere == "" || slices.Contains(l.TakenOver, node)
}

// PoolByAddr finds the pool that contains the address; nil if there is none.
func (l *LoadBalancing) PoolByAddr(a netip.Addr) *Pool {
	return l.findPool(func(p *Pool) bool { return p.Contains(a) })
}

// PoolByName finds a pool that gives addresses by its name; nil if there is none.
func (l *LoadBalancing) PoolByName(name string) *Pool {
	return l.findPool(func(p *Pool) bool { return p.Name == name && !p.Replaced })
}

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

// AddressRequest holds a Service's wishes for its load balancer address.
type AddressRequest struct {
	Class      string            // spec.loadBalancerClass
	Labels     map[string]string // of the Service, by which pools select it
	Addrs      []netip.Addr      // at most one of each family
	Pool       string            // only an address of this pool
	SharingKey string            // Services with the same key may share an address
	PreferLast bool              // take the last free address of a pool instead of the first
	// LastResort lets nodes with the label that excludes them announce the address while only they have ready endpoints.
	LastResort         bool
	StatusAuthor       StatusAuthor
	Problem            string   // why the request is invalid; the Service then gets no address
	IgnoredAnnotations Findings // about annotations without effect; they count only if minato serves the Service
}

func (l *LoadBalancing) writeText(w io.Writer) {
	if len(l.Pools) == 0 && len(l.Peers) == 0 && len(l.Notes) == 0 && l.Problem == "" && l.Elsewhere == "" {
		return
	}

	fmt.Fprintf(w, "load balancing by %s\n", l.Origin)
	for i := range l.Pools {
		p := &l.Pools[i]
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

		fmt.Fprintf(w, "  pool %s %s %s%s\n", p.Name, protocol, strings.Join(Strings(p.Ranges), ","), flags)
		p.writeAdvertisements(w)
	}

	for i := range l.Peers {
		l.Peers[i].writeText(w)
	}

	writeIf(w, len(l.TakenOver) > 0, "  taken over %v\n", l.TakenOver)
	if l.Elsewhere != "" {
		fmt.Fprintf(w, "  elsewhere %s\n", l.Elsewhere)
	}
	if l.Problem != "" {
		fmt.Fprintf(w, "  problem %s\n", l.Problem)
	}

	for _, n := range l.Notes {
		fmt.Fprintf(w, "  note %s %s: %s\n", n.Object, n.Reason, n.Text)
	}
}

func (p *Pool) writeAdvertisements(w io.Writer) {
	if p.Advertised && len(p.Advertisements)+len(p.BGP) == 0 {
		fmt.Fprintln(w, "    not advertised")
	}
	for _, a := range p.Advertisements {
		fmt.Fprintf(w, "    advertisement %s services=(%s) nodes=(%s) interfaces=%v preferred=%v\n", a.Name, a.Services,
			a.Nodes, a.Interfaces, a.Preferred)
	}
	for i := range p.BGP {
		p.BGP[i].writeText(w)
	}
}
