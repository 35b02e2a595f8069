package show

import (
	"net/netip"
	"slices"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// Service is one row of the view "services".
type Service struct {
	Service               string       `json:"service"` // "namespace/name", as in all other rows
	Type                  string       `json:"type"`
	Headless              bool         `json:"headless,omitempty"`
	ExternalName          string       `json:"externalName,omitempty"`
	ClusterIPs            []netip.Addr `json:"clusterIPs,omitempty"`
	Selector              string       `json:"selector,omitempty"`
	Ports                 []Port       `json:"ports,omitempty"`
	Backends              []Backend    `json:"backends"`
	InternalTrafficPolicy string       `json:"internalTrafficPolicy"`
	ExternalTrafficPolicy string       `json:"externalTrafficPolicy"`
	AffinitySeconds       int          `json:"affinitySeconds,omitempty"`
	Warnings              []string     `json:"warnings,omitempty"`

	isNodeLocal   bool   // each node serves it locally, without endpoints
	externalAddrs string // the column EXTERNAL-IP
}

// Port is a port of a Service.
type Port struct {
	Name       string `json:"name,omitempty"`
	Port       uint16 `json:"port"`
	Protocol   string `json:"protocol"`
	TargetPort string `json:"targetPort,omitempty"`
	NodePort   uint16 `json:"nodePort,omitempty"`
}

// Backend is an address and port of an endpoint.
type Backend struct {
	Address     netip.AddrPort `json:"address"` // the port is 0 for a headless Service without ports
	Port        string         `json:"port,omitempty"`
	Pod         string         `json:"pod,omitempty"`
	Node        string         `json:"node,omitempty"`
	Ready       bool           `json:"ready"`
	Serving     bool           `json:"serving"`
	Terminating bool           `json:"terminating"`
}

// Frontend is one row of the view "frontends": an address at which the node answers clients from outside.
type Frontend struct {
	Address  netip.AddrPort   `json:"address"` // a NodePort has an unspecified IP, such as 0.0.0.0
	Protocol string           `json:"protocol"`
	Kind     string           `json:"kind"`
	Service  string           `json:"service"`
	Port     string           `json:"port,omitempty"`
	Verdict  string           `json:"verdict"`
	Backends []netip.AddrPort `json:"backends"`
}

// Addresses is the view "addresses".
type Addresses struct {
	PoolSource         string    `json:"origin,omitempty"`  // where the pools are configured
	NoAllocationReason string    `json:"nothing,omitempty"` // why no addresses are allocated at all
	Services           []Address `json:"services"`
	Warnings           []string  `json:"warnings,omitempty"`
}

// Address holds the load balancer addresses of one Service.
type Address struct {
	Service       string       `json:"service"`
	Addresses     []netip.Addr `json:"addresses"`
	Pool          string       `json:"pool,omitempty"`
	ReleaseReason string       `json:"dropped,omitempty"`
	Problem       string       `json:"problem,omitempty"`
}

// Announcement is one row of the view "announcements".
type Announcement struct {
	Address       netip.Addr        `json:"address"`
	Node          string            `json:"node,omitempty"`
	Pool          string            `json:"pool,omitempty"`
	Services      []string          `json:"services"`
	Reason        string            `json:"why,omitempty"` // why no node announces it
	ExcludedNodes map[string]string `json:"notBy,omitempty"`
	Interfaces    []string          `json:"interfaces,omitempty"`
	BGP           *BGPRouting       `json:"bgp,omitempty"` // the fields above describe only layer 2 announcement
	DSR           []DSRPort         `json:"directServerReturn,omitempty"`
}

// BGPRouting lists the nodes that advertise an address by BGP, and why the other nodes do not.
type BGPRouting struct {
	Advertisers   []AdvertisingNode `json:"entries"`
	ExcludedNodes map[string]string `json:"notBy,omitempty"`
}

// AdvertisingNode is a node that advertises an address to peers.
type AdvertisingNode struct {
	Node     string              `json:"node"`
	Peers    []string            `json:"peers"`
	Draining bool                `json:"draining,omitempty"`
	Sessions []status.BGPSession `json:"sessions,omitempty"` // the known sessions with Peers
}

// Routes is the view "routes".
type Routes struct {
	Hosts    []Host    `json:"hosts"`
	Gateways []Gateway `json:"gateways,omitempty"`
	Backends []Pool    `json:"backends"`
	// ClassProblems lists the settings that do not work as written, for the IngressClasses that minato serves in place of
	// ingress-nginx.
	ClassProblems []string `json:"classProblems,omitempty"`
}

// Host holds the routes of one host name; an empty Host matches every name.
type Host struct {
	Host      string  `json:"host"`
	Class     string  `json:"class,omitempty"` // set only if the IngressClass has its own address
	TLSSecret string  `json:"secret,omitempty"`
	Routes    []Route `json:"routes"`
}

// Route sends one path of a host to a Service. If the proxy itself answers, the Service is empty.
type Route struct {
	Path     string   `json:"path"`
	Type     string   `json:"type"`
	Service  string   `json:"service,omitempty"`
	Port     string   `json:"port,omitempty"`
	Ingress  string   `json:"ingress"`
	Policies []string `json:"policies,omitempty"` // the route's other settings, as "NAME=VALUE"
}

// Pool holds the backends of a Service's port, as used by Ingresses and routes.
type Pool struct {
	Service  string           `json:"service"`
	Port     string           `json:"port"`
	Problem  string           `json:"problem,omitempty"`
	Backends []netip.AddrPort `json:"backends"`
}

// Rule is one row of the view "nftables". It says what happens to connections to one frontend, either from inside or
// from outside the node.
type Rule struct {
	Service           string           `json:"service"`
	Address           netip.AddrPort   `json:"address"`
	Protocol          string           `json:"protocol"`
	Scope             string           `json:"scope"`
	Kind              string           `json:"kind"`
	Verdict           string           `json:"verdict"`
	AffinitySeconds   int              `json:"affinitySeconds,omitempty"`
	Masquerade        bool             `json:"masquerade,omitempty"`
	SourceRanges      []netip.Prefix   `json:"sources,omitempty"`
	AdmitsCluster     bool             `json:"admitsCluster,omitempty"` // nodes and pods may connect besides the sources
	Endpoints         []netip.AddrPort `json:"endpoints"`
	KernelDifferences []string         `json:"kernel,omitempty"` // how the kernel's rules differ from this row
}

func serviceRows(s *model.Snapshot, nodeLocal map[model.ServiceName]bool) []Service {
	out := []Service{}
	for svc := range s.Services() {
		r := Service{
			Service:               svc.Name.String(),
			Type:                  svc.Type.String(),
			Headless:              svc.Headless,
			ExternalName:          svc.ExternalName,
			ClusterIPs:            svc.ClusterIPs,
			Selector:              svc.Selector,
			Backends:              []Backend{},
			Warnings:              svc.Findings.Texts(),
			AffinitySeconds:       int(svc.SessionAffinity.Seconds()),
			InternalTrafficPolicy: svc.InternalTrafficPolicy.String(),
			ExternalTrafficPolicy: svc.ExternalTrafficPolicy.String(),
			isNodeLocal:           nodeLocal[svc.Name],
			externalAddrs:         formatExternalAddrs(svc),
		}

		for _, p := range svc.Ports {
			r.Ports = append(r.Ports, Port{
				Name:       p.Name,
				Port:       p.Port,
				Protocol:   p.Protocol.String(),
				TargetPort: p.TargetPort,
				NodePort:   p.NodePort,
			})
		}

		for b := range svc.AllBackends() {
			r.Backends = append(r.Backends, Backend{
				Address:     b.Addr,
				Port:        b.PortName,
				Pod:         b.Pod,
				Node:        b.NodeName,
				Ready:       b.Ready,
				Serving:     b.Serving,
				Terminating: b.Terminating,
			})
		}
		out = append(out, r)
	}
	return out
}

// verdictLocal is the verdict of a frontend at which the node itself listens, like the DNS server of `minato up`.
const verdictLocal = "local"

func frontendRows(w World, only model.ServiceName) []Frontend {
	s := w.Snapshot
	out := []Frontend{}
	for svc := range s.Services() {
		if !selects(only, svc.Name) {
			continue
		}
		for _, f := range svc.Frontends {
			sel := model.Select(svc, f, s.Node, model.Outside)
			r := Frontend{
				Address:  f.Addr,
				Protocol: f.Protocol.String(),
				Kind:     f.Kind.String(),
				Service:  svc.Name.String(),
				Port:     f.PortName,
				Verdict:  sel.Verdict.String(),
				Backends: []netip.AddrPort{},
			}
			if w.NodeLocalServices[svc.Name] {
				r.Verdict = verdictLocal
				sel.Backends = nil
			}
			for _, b := range sel.Backends {
				r.Backends = append(r.Backends, b.Addr)
			}
			out = append(out, r)
		}
	}
	return out
}

func allocationRows(origin string, p *ipam.Plan) Addresses {
	out := Addresses{PoolSource: origin, Services: []Address{}}
	for _, n := range p.Warnings {
		out.Warnings = append(out.Warnings, n.String())
	}
	for _, d := range p.Decisions {
		out.Services = append(out.Services, Address{
			Service:       d.Service.String(),
			Addresses:     append([]netip.Addr{}, d.Addrs...),
			Pool:          d.Pool,
			ReleaseReason: d.ReleaseReason,
			Problem:       d.Problem.String(),
		})
	}
	return out
}

func announcementRows(list []*announce.Announcement, w World) []Announcement {
	byNode := map[string][]status.BGPSession{}
	for _, s := range w.Sessions {
		byNode[s.Node] = append(byNode[s.Node], s)
	}

	out := []Announcement{}
	for _, a := range list {
		r := Announcement{Address: a.Addr, Node: a.Node, Interfaces: a.Interfaces, Pool: a.Pool, Services: []string{}}
		for _, s := range a.Services {
			r.Services = append(r.Services, s.String())
		}
		r.DSR = dsrPorts(a, w)
		if a.Reason != 0 {
			r.Reason = a.Reason.String()
		}
		r.ExcludedNodes = skipReasonsByNode(a.SkippedNodes())
		if a.UsesBGP() {
			r.BGP = bgpRouting(a, byNode)
		}
		out = append(out, r)
	}
	return out
}

func bgpRouting(a *announce.Announcement, sessions map[string][]status.BGPSession) *BGPRouting {
	entries, skipped := a.BGPAdvertisers()
	r := &BGPRouting{Advertisers: []AdvertisingNode{}, ExcludedNodes: skipReasonsByNode(skipped)}
	for _, e := range entries {
		isOtherPeer := func(s status.BGPSession) bool { return !slices.Contains(e.Peers, s.Peer) }
		r.Advertisers = append(r.Advertisers, AdvertisingNode{
			Node:     e.Node,
			Peers:    e.Peers,
			Draining: e.Draining,
			Sessions: slices.DeleteFunc(slices.Clone(sessions[e.Node]), isOtherPeer),
		})
	}
	return r
}

func skipReasonsByNode(skipped []announce.SkippedNode) map[string]string {
	reasons := map[string]string{}
	for _, l := range skipped {
		reasons[l.Node] = l.Reason.String()
	}
	return reasons
}

// routeRows builds the view "routes". If only is set, the view is limited to that Service.
func routeRows(p *route.Plan, only model.ServiceName) Routes {
	out := Routes{Hosts: []Host{}, Gateways: gatewayRows(p, only), Backends: []Pool{}}
	showAll := only == model.ServiceName{}
	isShown := func(n table.PoolName) bool { return selects(only, n.Service) }
	for _, class := range append([]string{""}, p.DedicatedClasses()...) {
		out.Hosts = append(out.Hosts, hostRows(p.ClassView(class), class, showAll, isShown)...)
	}

	if showAll {
		out.ClassProblems = p.AllClassProblems()
	}

	problems := p.PoolProblems()
	for _, pool := range p.Pools() {
		if !isShown(pool.Name) || pool.Name.Host != "" { // such a pool points at a host name or IP, not at a Service
			continue
		}
		row := Pool{
			Service:  pool.Name.Service.String(),
			Port:     pool.Name.ServicePort(),
			Problem:  problems[pool.Name].Text,
			Backends: []netip.AddrPort{},
		}
		for _, b := range pool.Backends {
			row.Backends = append(row.Backends, b.Addr)
		}
		out.Backends = append(out.Backends, row)
	}
	return out
}

// hostRows returns the hosts of one IngressClass, each with the routes that lead to a pool accepted by isShown. A host
// without such routes is included only if showAll is true.
func hostRows(p *route.Plan, class string, showAll bool, isShown func(table.PoolName) bool) (rows []Host) {
	for _, h := range p.Hosts() {
		host := Host{Host: h.Name, Class: class, Routes: []Route{}}
		if h.TLS != nil && h.Passthrough == nil {
			host.TLSSecret = h.TLS.Secret
		}

		for _, r := range h.AllRules() {
			usesShownPool := func(s table.PoolReference) bool { return isShown(s.Pool) }
			if !isShown(r.FirstPool()) && !slices.ContainsFunc(r.Pools(), usesShownPool) {
				continue
			}

			r = p.EffectiveRule(r)
			main := r.MainBackend()
			row := Route{
				Path:     r.Path,
				Type:     r.Type.String(),
				Ingress:  main.Source.ObjectName.String(),
				Policies: route.RuleAttributes(h, r),
			}
			if r.Policy.StaticResponse == nil {
				row.Service = main.Pool.Service.String()
				row.Port = main.Pool.ServicePort()
			}

			for _, c := range r.Conditions {
				row.Policies = append(row.Policies, "with "+c.Redacted())
			}

			if r.Path == "" {
				row.Path = "/"
			}

			switch {
			case r.IsDefault:
				row.Type = "default"
			case r.Passthrough:
				row.Type = "passthrough"
			}
			host.Routes = append(host.Routes, row)
		}

		if len(host.Routes) > 0 || showAll {
			rows = append(rows, host)
		}
	}
	return rows
}
