package nftables

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// Plan is the plan of a whole snapshot. It is used by `minato show`, golden files and tests; the data path plans each
// Service separately.
type Plan struct {
	Revision uint64
	Node     NodePlan
	Services []*ServicePlan // sorted by name
}

// NewPlan plans all Services of a snapshot on its node. Excluded Services get no frontends, because the node serves
// them itself.
func NewPlan(snapshot *model.Snapshot, excluded map[model.ServiceName]bool) *Plan {
	plan := &Plan{Revision: snapshot.Revision, Node: PlanNode(snapshot.Node)}
	for svc := range snapshot.Services() {
		if svcPlan := PlanService(svc, snapshot.Node, excluded[svc.Name]); svcPlan != nil {
			plan.Services = append(plan.Services, svcPlan)
		}
	}
	return plan
}

// WriteText prints the plan, one line for each frontend and endpoint, sorted.
func (p *Plan) WriteText(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintf(&b, "node %s inside=%v source=%v\n", p.Node.Name, p.Node.InsideCIDRs,
		validAddrs(p.Node.NodeIPv4, p.Node.NodeIPv6))
	for _, s := range p.Services {
		s.writeText(&b)
	}

	_, err := io.WriteString(w, b.String())
	return err
}

func validAddrs(addrs ...netip.Addr) (out []netip.Addr) {
	for _, a := range addrs {
		if a.IsValid() {
			out = append(out, a)
		}
	}
	return out
}

// WriteText prints the plan of one Service.
func (p *ServicePlan) WriteText(w io.Writer) error {
	var b strings.Builder
	p.writeText(&b)
	_, err := io.WriteString(w, b.String())
	return err
}

func (p *ServicePlan) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "service %s\n", p.Name)
	names := p.poolNames()

	for i := range p.Pools {
		p.Pools[i].writeText(b, names[i], p.HairpinIPs)
	}

	for _, f := range p.Frontends {
		class := p.Pools[f.PoolIndex].Class
		fmt.Fprintf(b, "  frontend %s %s: %s of pool %s%s\n", f.Key, f.Kind, class, names[f.PoolIndex], f.formatAttributes())
	}

	for _, a := range p.ClusterIPs {
		fmt.Fprintf(b, "  refuse other ports of %s\n", a)
	}
	for _, a := range p.LoadBalancerIPs {
		fmt.Fprintf(b, "  drop other ports of %s, answer its pings\n", a)
	}
	for _, a := range p.PassthroughIPs {
		fmt.Fprintf(b, "  leave %s alone\n", a)
	}
}

// poolNames returns a display name for each pool, with the port written as kubectl does: "http 80/tcp". The port number
// is omitted if the node serves the port only as a NodePort.
func (p *ServicePlan) poolNames() []string {
	type port struct {
		name     string
		protocol model.Protocol
	}

	numbers := map[port]uint16{}
	for _, f := range p.Frontends {
		if f.Kind != model.NodePort {
			key := port{name: p.Pools[f.PoolIndex].Key.PortName, protocol: f.Protocol}
			numbers[key] = f.Port
		}
	}

	var names []string
	for i := range p.Pools {
		key := p.Pools[i].Key
		number := numbers[port{name: key.PortName, protocol: key.Protocol}]
		names = append(names, key.formatWithPort(number))
	}
	return names
}

// formatWithPort formats the key with its port number, which is omitted if it is 0.
func (k PoolKey) formatWithPort(number uint16) string {
	family := "ipv4"
	if k.IPv6 {
		family = "ipv6"
	}

	port := k.Protocol.String()
	if number > 0 {
		port = fmt.Sprintf("%d/%s", number, port)
	}
	if k.PortName != "" {
		port = k.PortName + " " + port
	}
	return fmt.Sprintf("%s %s %s", port, family, k.Policy)
}

func (p *Pool) writeText(b *strings.Builder, name string, hairpinIPs []netip.Addr) {
	fmt.Fprintf(b, "  pool %s: %s\n", name, p.Class)
	for i, endpoint := range p.Endpoints {
		suffix := ""
		if slices.Contains(hairpinIPs, endpoint.Addr()) {
			suffix = " on this node"
		}
		fmt.Fprintf(b, "    endpoint %s probability=%.3f%s\n", endpoint, p.Probability(i), suffix)
	}
}

func (f Frontend) formatAttributes() string {
	s := ""
	if f.Masquerade {
		s += ", masquerade"
	}
	switch {
	case f.AdmitsCluster:
		s += fmt.Sprintf(", from %v, nodes and pods only", f.SourceRanges)
	case len(f.SourceRanges) > 0:
		s += fmt.Sprintf(", from %v only", f.SourceRanges)
	}
	return s
}

func (k Key) String() string {
	return fmt.Sprintf("%s %s/%s", k.Scope, netip.AddrPortFrom(k.Addr, k.Port), k.Protocol)
}

func (k PoolKey) String() string { return k.formatWithPort(0) }

func (c Class) String() string {
	switch {
	case c.Verdict != model.Forward:
		return c.Verdict.String()
	case c.NoBackendFraction > 0:
		served := Class{SlotCount: c.SlotCount, Affinity: c.Affinity}
		return fmt.Sprintf("%d/%d unserved, else %s", c.NoBackendFraction, NoBackendDenominator, served)
	case c.Affinity > 0:
		return fmt.Sprintf("affinity %s over %d", c.Affinity, c.SlotCount)
	}
	return fmt.Sprintf("random over %d", c.SlotCount)
}
