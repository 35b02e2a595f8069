package dns

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// serviceRecords holds the DNS records of one Service. They are sorted, so that two sets of records can be compared
// element by element.
type serviceRecords struct {
	serviceWireName string // wire name of the Service
	names           []nameRecords
	ptrs            []ptrRecord
}

// nameRecords holds the records of one name in the cluster domain. A name without addresses or a CNAME exists only
// because there are names below it, such as _tcp.SERVICE (an "empty non-terminal", RFC 8020).
type nameRecords struct {
	name        string // in wire format
	addrRecords []addrRecord
	cname       string // wire name of the target, for an ExternalName Service
}

// addrRecord is one address and port that a name resolves to. The A, AAAA and SRV records of the name are derived from
// it.
type addrRecord struct {
	srvTarget string // wire name that the SRV record points to
	addr      netip.Addr
	port      uint16 // 0 means no SRV record, as for a Service without ports
	distance  uint8  // lower values are answered first; see topologyDistance
}

func (a addrRecord) compare(b addrRecord) int {
	return cmp.Or(
		cmp.Compare(a.distance, b.distance),
		a.addr.Compare(b.addr),
		cmp.Compare(a.port, b.port),
		strings.Compare(a.srvTarget, b.srvTarget),
	)
}

// ptrRecord maps an address back to one of its names.
type ptrRecord struct {
	addr netip.Addr
	ptrName
}

// ptrName is a name that resolves to an address, and so the target of a PTR record.
type ptrName struct {
	target      string // in wire format
	port        uint16 // port of the endpoint, or 0
	occurrences uint16 // how often the Service lists this endpoint; SRV weights depend on it
	isClusterIP bool   // the address is a ClusterIP, so PTR answers contain only this name
	isDashed    bool   // the first label of target is the address with dashes, not a hostname
}

// compare sorts the names of ClusterIPs first, then hostnames, and dashed names last.
func (a ptrRecord) compare(b ptrRecord) int {
	return cmp.Or(
		compareTrueFirst(a.isClusterIP, b.isClusterIP),
		compareTrueFirst(b.isDashed, a.isDashed),
		strings.Compare(a.target, b.target),
		a.addr.Compare(b.addr),
		cmp.Compare(a.port, b.port),
		cmp.Compare(a.occurrences, b.occurrences),
	)
}

// equalExceptCount reports whether a and b are equal when their count is ignored.
func (a ptrRecord) equalExceptCount(b ptrRecord) bool {
	a.occurrences = b.occurrences
	return a == b
}

// compareTrueFirst is a comparison function that sorts true before false.
func compareTrueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// recordsOf computes the records that node serves for svc, which may be nil. The node matters because a headless
// Service with a topology preference lists nearby endpoints first. recordsOf has no side effects.
func (z *zone) recordsOf(svc *model.Service, node *model.Node) serviceRecords {
	if svc == nil || !z.options.exposesNamespace(svc.Name.Namespace) {
		return serviceRecords{}
	}
	name := z.serviceWireName(svc.Name)
	if name == "" {
		return serviceRecords{}
	}

	builder := recordBuilder{
		serviceWireName: name,
		usePodNames:     z.options.EndpointPodNames,
		names:           make([]nameRecords, 0, 1+2*len(svc.Ports)),
	}
	if svc.Type == model.TypeExternalName {
		builder.addExternalName(svc.ExternalName)
		return builder.build()
	}

	if !svc.Headless {
		ptrOnly := z.options.IgnoreEmptyService && !svc.HasReadyBackend()
		builder.addClusterIPs(svc, ptrOnly)
	}
	if !z.options.NoEndpoints {
		builder.addEndpoints(svc, node)
	}
	return builder.build()
}

// recordBuilder collects the records of one Service.
type recordBuilder struct {
	serviceWireName string // wire name of the Service
	usePodNames     bool   // see Options.EndpointPodNames
	names           []nameRecords
	indexByName     map[string]int // position in names; nil while there are at most maxLinearSearchNames
	ptrs            []ptrRecord
}

// maxLinearSearchNames is the number of names up to which a linear search is faster than building a map.
const maxLinearSearchNames = 16

// findOrAddName returns the records of a name, adding the name if it is new. The pointer is valid until the next call.
func (b *recordBuilder) findOrAddName(name string) *nameRecords {
	if b.indexByName == nil {
		for i := range b.names {
			if b.names[i].name == name {
				return &b.names[i]
			}
		}
	} else if i, ok := b.indexByName[name]; ok {
		return &b.names[i]
	}

	// Add the name, and build the map when the list outgrows a linear search.
	b.names = append(b.names, nameRecords{name: name})
	last := len(b.names) - 1
	if b.indexByName != nil {
		b.indexByName[name] = last
	} else if len(b.names) > maxLinearSearchNames {
		b.indexByName = make(map[string]int, 4*maxLinearSearchNames)
		for i := range b.names {
			b.indexByName[b.names[i].name] = i
		}
	}
	return &b.names[last]
}

// addRecord adds a record to a name. It ignores the name "", which prependLabels returns if a name is too long for DNS.
func (b *recordBuilder) addRecord(name string, record addrRecord) {
	if name == "" {
		return
	}
	n := b.findOrAddName(name)
	n.addrRecords = append(n.addrRecords, record)
}

// addPort adds a record to the name of the Service. For a named port, it also adds it to _PORT._PROTOCOL.SERVICE.
func (b *recordBuilder) addPort(portName string, protocol model.Protocol, record addrRecord) {
	b.addRecord(b.serviceWireName, record)
	if portName == "" {
		return
	}

	protocolName := prependLabels(b.serviceWireName, "_"+protocol.String())
	srvName := prependLabels(protocolName, "_"+portName)
	if srvName != "" {
		b.findOrAddName(protocolName) // an empty non-terminal
		b.addRecord(srvName, record)
	}
}

// addExternalName adds the CNAME of an ExternalName Service. If the target is an IP address, the Service gets no
// records, as in CoreDNS (coredns#2324).
func (b *recordBuilder) addExternalName(target string) {
	if _, err := netip.ParseAddr(target); err == nil {
		return
	}
	if wire, ok := ParseName(target); ok && wire != rootName {
		b.findOrAddName(b.serviceWireName).cname = wire
	}
}

// addClusterIPs adds the records for the ClusterIPs of svc. If ptrOnly is set, it adds only the PTR records. That is
// used for a Service that Options.IgnoreEmptyService hides.
func (b *recordBuilder) addClusterIPs(svc *model.Service, ptrOnly bool) {
	name := ptrName{target: b.serviceWireName, occurrences: 1, isClusterIP: true}
	for _, addr := range svc.ClusterIPs {
		b.ptrs = append(b.ptrs, ptrRecord{addr: addr, ptrName: name})
		if ptrOnly {
			continue
		}
		for _, port := range svc.Ports {
			b.addPort(port.Name, port.Protocol, addrRecord{srvTarget: b.serviceWireName, addr: addr, port: port.Port})
		}
	}
}

// addEndpoints adds a name for each ready endpoint. For a headless Service, it also adds the endpoints to the name of
// the Service, except for those on a node that has just died.
//
// As in CoreDNS, the endpoints of ClusterIP Services get names too, because the PTR record of a pod points to one.
func (b *recordBuilder) addEndpoints(svc *model.Service, node *model.Node) {
	backends := 0
	for _, slice := range svc.Slices {
		backends += len(slice.Backends)
	}
	b.ptrs = slices.Grow(b.ptrs, backends)

	onDeadNode := svc.DeadNodeFilter(nil, svc.AllBackends())
	for backend := range svc.AllBackends() {
		if !backend.Ready {
			continue
		}

		name, dashed := b.endpointName(backend)
		record := addrRecord{srvTarget: name, addr: backend.Addr.Addr(), port: backend.Addr.Port()}
		if !dashed { // dashed names are rendered on demand; see View.findName
			b.addRecord(name, record)
		}

		if name == "" { // too long for DNS, so no record can point to it
			record.port = 0 // suppresses the SRV record
		} else {
			ptr := ptrName{target: name, port: record.port, occurrences: 1, isDashed: dashed}
			b.ptrs = append(b.ptrs, ptrRecord{addr: record.addr, ptrName: ptr})
		}

		if svc.Headless && !onDeadNode(backend) {
			record.distance = topologyDistance(svc, backend, node)
			b.addPort(backend.PortName, backend.Protocol, record)
		}
	}
}

// endpointName returns the wire name of an endpoint. Its first label is the hostname if there is one, else the pod's
// name if that is enabled and short enough, else the address with dashes.
func (b *recordBuilder) endpointName(backend *model.Backend) (name string, dashed bool) {
	if backend.Hostname != "" {
		return prependLabels(b.serviceWireName, backend.Hostname), false
	}
	if _, pod, ok := strings.Cut(backend.Pod, "/"); ok && b.usePodNames && len(pod) <= maxLabelLen {
		return prependLabels(b.serviceWireName, pod), false
	}
	return prependLabels(b.serviceWireName, dashedLabel(backend.Addr.Addr())), true
}

// topologyDistance returns how far a backend is from node, according to the Service's trafficDistribution. DNS answers
// list the nearest backends first. They still include all others, as the Kubernetes DNS specification requires.
func topologyDistance(svc *model.Service, backend *model.Backend, node *model.Node) uint8 {
	hasPreference := svc.PreferSameNode || svc.PreferSameZone
	switch {
	case node == nil || node.Name == "" || !hasPreference:
		return 0
	case svc.PreferSameNode && backend.NodeName == node.Name:
		return 0
	case backend.Zone != "" && backend.Zone == node.Zone:
		return 1
	}
	return 2
}

// build sorts the collected records, merges duplicate PTR records, and returns the result.
func (b *recordBuilder) build() serviceRecords {
	for i := range b.names {
		slices.SortFunc(b.names[i].addrRecords, addrRecord.compare)
	}
	slices.SortFunc(b.names, func(x, y nameRecords) int { return strings.Compare(x.name, y.name) })
	slices.SortFunc(b.ptrs, ptrRecord.compare)

	// Merge in place. Sorting has put duplicates next to each other.
	merged := b.ptrs[:0]
	for _, ptr := range b.ptrs {
		if last := len(merged) - 1; last >= 0 && merged[last].equalExceptCount(ptr) {
			merged[last].occurrences++
		} else {
			merged = append(merged, ptr)
		}
	}
	return serviceRecords{serviceWireName: b.serviceWireName, names: b.names, ptrs: merged}
}

// equal reports whether a and b have the same records. It does not compare their names.
func (a nameRecords) equal(b nameRecords) bool {
	return a.cname == b.cname && slices.Equal(a.addrRecords, b.addrRecords)
}

func (r serviceRecords) equal(other serviceRecords) bool {
	sameName := func(a, b nameRecords) bool { return a.name == b.name && a.equal(b) }
	return slices.EqualFunc(r.names, other.names, sameName) && slices.Equal(r.ptrs, other.ptrs)
}

// intersectRecords returns the records that old and next have in common, which are safe to serve during the update.
//
// A name that is in both, but with entirely different records, keeps its old records. Otherwise it would briefly
// vanish, and clients would cache the NXDOMAIN. The old addresses keep working until the new ones are published.
func intersectRecords(old, next serviceRecords) serviceRecords {
	common := serviceRecords{serviceWireName: old.serviceWireName}
	compareName := func(n nameRecords, name string) int { return strings.Compare(n.name, name) }
	for _, oldName := range old.names {
		i, ok := slices.BinarySearchFunc(next.names, oldName.name, compareName)
		if !ok {
			continue
		}

		kept := nameRecords{name: oldName.name, cname: oldName.cname}
		for _, record := range oldName.addrRecords {
			if _, ok := slices.BinarySearchFunc(next.names[i].addrRecords, record, addrRecord.compare); ok {
				kept.addrRecords = append(kept.addrRecords, record)
			}
		}
		if len(kept.addrRecords) == 0 {
			kept.addrRecords = oldName.addrRecords
		}
		common.names = append(common.names, kept)
	}

	// Keep the old PTR records of every address that is still present in next.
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
