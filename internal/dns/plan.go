package dns

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// serviceRecords are the names and records of one Service in canonical order, so that equal records are equal values.
type serviceRecords struct {
	service string // its own wire name
	names   []nameRecords
	ptrs    []ptrRecord
}

// nameRecords is a name below the cluster domain with its contents. A name without items and target exists only because there
// are names below it: an empty non-terminal (RFC 8020).
type nameRecords struct {
	name  string // wire
	items []addrRecord
	cname string // of an ExternalName, in wire form
}

// addrRecord is one address and port behind a name. A name's A, AAAA and SRV records all follow from its items.
type addrRecord struct {
	target   string // wire name that SRV records point to
	addr     netip.Addr
	port     uint16 // 0: no SRV record, as for a Service without ports
	distance uint8  // 0 first, for topology; see distance
}

func (a addrRecord) compare(b addrRecord) int {
	return cmp.Or(cmp.Compare(a.distance, b.distance), a.addr.Compare(b.addr), cmp.Compare(a.port, b.port),
		strings.Compare(a.target, b.target))
}

// ptrRecord is one PTR record.
type ptrRecord struct {
	addr netip.Addr
	ptrName
}

// ptrName is a name that leads to an address.
type ptrName struct {
	target      string // wire
	port        uint16 // of the endpoint; 0: none
	count       uint16 // how often the Service lists the same endpoint; the weights of SRV records depend on it
	isClusterIP bool   // addr is a ClusterIP: it is named by one Service, whoever else has it as an endpoint
	dashed      bool   // the target is made from the address, and stands behind one with a hostname
}

func (a ptrRecord) compare(b ptrRecord) int {
	return cmp.Or(compareTrueFirst(a.isClusterIP, b.isClusterIP), compareTrueFirst(b.dashed, a.dashed), strings.Compare(a.target, b.target),
		a.addr.Compare(b.addr), cmp.Compare(a.port, b.port), cmp.Compare(a.count, b.count))
}

// equalExceptCount reports whether only the times differ.
func (a ptrRecord) equalExceptCount(b ptrRecord) bool {
	a.count = b.count
	return a == b
}

// compareTrueFirst orders true in front of false.
func compareTrueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// recordsOf computes the records of s as node n sees them: the topology preference of a headless Service orders its
// answers. It is pure; a nil Service has none.
func (z *zone) recordsOf(svc *model.Service, node *model.Node) serviceRecords {
	if svc == nil || !z.options.exposesNamespace(svc.Name.Namespace) {
		return serviceRecords{}
	}

	base := z.qualify(svc.Name.Name, svc.Name.Namespace, "svc")
	if base == "" {
		return serviceRecords{}
	}

	builder := recordBuilder{service: base, usePodNames: z.options.EndpointPodNames, names: make([]nameRecords, 0, 1+2*len(svc.Ports))}
	switch {
	case svc.Type == model.TypeExternalName:
		builder.addExternalName(svc.ExternalName)
		return builder.build()
	case !svc.Headless:
		builder.addClusterIPs(svc, z.options.IgnoreEmptyService && !svc.HasReadyBackend())
	}

	if !z.options.NoEndpoints {
		builder.addEndpoints(svc, node)
	}
	return builder.build()
}

// recordBuilder collects the records of one Service.
type recordBuilder struct {
	service     string // wire name of the Service
	usePodNames bool
	names       []nameRecords
	indexByName map[string]int // index in names; made when there are many
	ptrs        []ptrRecord
}

const maxLinearSearchNames = 16 // that are looked through faster than a map is made

// findOrAddName finds a name, or adds it. It is valid until the next call.
func (g *recordBuilder) findOrAddName(name string) *nameRecords {
	if g.indexByName == nil {
		for i := range g.names {
			if g.names[i].name == name {
				return &g.names[i]
			}
		}
	} else if i, ok := g.indexByName[name]; ok {
		return &g.names[i]
	}

	g.names = append(g.names, nameRecords{name: name})
	if g.indexByName != nil {
		g.indexByName[name] = len(g.names) - 1
	} else if len(g.names) > maxLinearSearchNames {
		g.indexByName = make(map[string]int, 4*maxLinearSearchNames)
		for i := range g.names {
			g.indexByName[g.names[i].name] = i
		}
	}
	return &g.names[len(g.names)-1]
}

func (g *recordBuilder) addRecord(name string, record addrRecord) {
	if name != "" {
		n := g.findOrAddName(name)
		n.items = append(n.items, record)
	}
}

// addPort adds the item under the Service and, when the port has a name, under _port._protocol.
func (g *recordBuilder) addPort(port string, p model.Protocol, record addrRecord) {
	g.addRecord(g.service, record)
	if port == "" {
		return
	}
	protocol := prependLabels(g.service, "_"+p.String())
	if name := prependLabels(protocol, "_"+port); name != "" {
		g.findOrAddName(protocol)
		g.addRecord(name, record)
	}
}

// addExternalName is a CNAME. An address is no name: such a Service has no records, as with CoreDNS (coredns#2324).
func (g *recordBuilder) addExternalName(target string) {
	if _, err := netip.ParseAddr(target); err == nil {
		return
	}
	if wire, ok := ParseName(target); ok && wire != "\x00" {
		g.findOrAddName(g.service).cname = wire
	}
}

// addClusterIPs are the records of the Service's own addresses. The addresses have their names also when, by an option, a
// Service without endpoints has none.
func (g *recordBuilder) addClusterIPs(svc *model.Service, ptrOnly bool) {
	for _, a := range svc.ClusterIPs {
		g.ptrs = append(g.ptrs, ptrRecord{a, ptrName{target: g.service, count: 1, isClusterIP: true}})
		if ptrOnly {
			continue
		}
		for _, p := range svc.Ports {
			g.addPort(p.Name, p.Protocol, addrRecord{target: g.service, addr: a, port: p.Port})
		}
	}
}

// addEndpoints are the names of single endpoints and, for a headless Service, its own records. ClusterIP Services have
// names of endpoints too, as with CoreDNS: the PTR record of a pod points to one. An endpoint on a node that has just
// died keeps its own name, but the Service's name no longer leads to it.
func (g *recordBuilder) addEndpoints(svc *model.Service, node *model.Node) {
	backends := 0
	for _, slice := range svc.Slices {
		backends += len(slice.Backends)
	}

	g.ptrs = slices.Grow(g.ptrs, backends)
	onDeadNode := svc.DeadNodeFilter(nil, svc.AllBackends())
	for backend := range svc.AllBackends() {
		if !backend.Ready {
			continue
		}

		name, dashed := g.endpointName(backend)
		record := addrRecord{target: name, addr: backend.Addr.Addr(), port: backend.Addr.Port()}
		if !dashed {
			g.addRecord(name, record)
		}

		if name == "" { // too long for DNS, so no record can point to it
			record.port = 0
		} else {
			g.ptrs = append(g.ptrs, ptrRecord{record.addr, ptrName{target: name, port: record.port, count: 1, dashed: dashed}})
		}

		if svc.Headless && !onDeadNode(backend) {
			record.distance = topologyDistance(svc, backend, node)
			g.addPort(backend.PortName, backend.Protocol, record)
		}
	}
}

// endpointName is the name of one endpoint: its hostname, its pod's name where that is wanted and is a label, else its
// address with dashes.
func (g *recordBuilder) endpointName(backend *model.Backend) (name string, dashed bool) {
	if backend.Hostname != "" {
		return prependLabels(g.service, backend.Hostname), false
	}
	if _, pod, ok := strings.Cut(backend.Pod, "/"); ok && g.usePodNames && len(pod) <= 63 {
		return prependLabels(g.service, pod), false
	}
	return prependLabels(g.service, dashedLabel(backend.Addr.Addr())), true
}

// topologyDistance orders answers by trafficDistribution: near endpoints first, none left out, which the specification allows.
func topologyDistance(svc *model.Service, backend *model.Backend, node *model.Node) uint8 {
	switch {
	case node == nil || node.Name == "" || (!svc.PreferSameNode && !svc.PreferSameZone):
		return 0
	case svc.PreferSameNode && backend.NodeName == node.Name:
		return 0
	case backend.Zone != "" && backend.Zone == node.Zone:
		return 1
	}
	return 2
}

func (g *recordBuilder) build() serviceRecords {
	r := serviceRecords{service: g.service, names: g.names, ptrs: g.ptrs[:0]}
	for i := range r.names {
		slices.SortFunc(r.names[i].items, addrRecord.compare)
	}

	slices.SortFunc(r.names, func(a, b nameRecords) int { return strings.Compare(a.name, b.name) })
	slices.SortFunc(g.ptrs, ptrRecord.compare)
	for _, p := range g.ptrs {
		if i := len(r.ptrs) - 1; i >= 0 && r.ptrs[i].equalExceptCount(p) {
			r.ptrs[i].count++
		} else {
			r.ptrs = append(r.ptrs, p)
		}
	}
	return r
}

func (a nameRecords) equal(b nameRecords) bool {
	return a.cname == b.cname && slices.Equal(a.items, b.items)
}

func (a serviceRecords) equal(b serviceRecords) bool {
	return slices.EqualFunc(a.names, b.names, func(x, y nameRecords) bool { return x.name == y.name && x.equal(y) }) &&
		slices.Equal(a.ptrs, b.ptrs)
}

// intersectRecords returns what old and next have in common, which may be answered during the change from one to the other. A
// name whose contents differ completely keeps the old ones. Their addresses stay programmed until the new ones are
// published, and clients would cache an NXDOMAIN in between.
func intersectRecords(old, next serviceRecords) serviceRecords {
	common := serviceRecords{service: old.service}
	for _, oldName := range old.names {
		i, ok := slices.BinarySearchFunc(next.names, oldName.name,
			func(n nameRecords, name string) int { return strings.Compare(n.name, name) })
		if !ok {
			continue
		}

		kept := nameRecords{name: oldName.name, cname: oldName.cname}
		for _, record := range oldName.items {
			if _, ok := slices.BinarySearchFunc(next.names[i].items, record, addrRecord.compare); ok {
				kept.items = append(kept.items, record)
			}
		}

		if len(kept.items) == 0 {
			kept.items = oldName.items
		}
		common.names = append(common.names, kept)
	}

	remainingAddrs := map[netip.Addr]bool{}
	for _, p := range next.ptrs {
		remainingAddrs[p.addr] = true
	}

	for _, p := range old.ptrs {
		if remainingAddrs[p.addr] {
			common.ptrs = append(common.ptrs, p)
		}
	}
	return common
}
