package nftables

import (
	"fmt"
	"io"
	"net/netip"
	"strings"

	"minato/internal/model"
)

// Plan is the plan of a whole snapshot, for `minato show`, golden files and tests. The data path plans each Service
// separately.
type Plan struct {
	Revision uint64
	Node     NodePlan
	Services []*ServicePlan // sorted by name
}

// NewPlan plans a whole snapshot on its node. The Services in except get no frontends, because the node serves them
// itself.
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
		validAddrs(p.Node.Source4, p.Node.Source6))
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
		fmt.Fprintf(b, "  frontend %s %s: %s of pool %s%s\n", f.Key, f.Kind, p.Pools[f.Pool].Class, names[f.Pool],
			f.formatAttributes())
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

// poolNames names the pools by their ports as kubectl does: "http 80/tcp". The port number is missing if the node has
// the port only as a NodePort.
func (p *ServicePlan) poolNames() []string {
	type port struct {
		name     string
		protocol model.Protocol
	}

	numbers := map[port]uint16{}
	for _, f := range p.Frontends {
		if f.Kind != model.NodePort {
			numbers[port{p.Pools[f.Pool].Key.Port, f.Protocol}] = f.Port
		}
	}

	var names []string
	for i := range p.Pools {
		k := p.Pools[i].Key
		names = append(names, k.formatWithPort(numbers[port{k.Port, k.Protocol}]))
	}
	return names
}

// formatWithPort formats the key with the number of its port; 0 means that the number is unknown.
func (k PoolKey) formatWithPort(number uint16) string {
	family := "ipv4"
	port := k.Protocol.String()
	if k.IPv6 {
		family = "ipv6"
	}
	if number > 0 {
		port = fmt.Sprintf("%d/%s", number, port)
	}
	if k.Port != "" {
		port = k.Port + " " + port
	}
	return fmt.Sprintf("%s %s %s", port, family, k.Policy)
}

func (p *Pool) writeText(b *strings.Builder, name string, hairpinIPs []netip.Addr) {
	fmt.Fprintf(b, "  pool %s: %s\n", name, p.Class)
	for i, e := range p.Endpoints {
		local := ""
		for _, h := range hairpinIPs {
			if h == e.Addr() {
				local = " on this node"
			}
		}
		fmt.Fprintf(b, "    endpoint %s probability=%.3f%s\n", e, p.Probability(i), local)
	}
}

func (f Frontend) formatAttributes() string {
	s := ""
	if f.Masquerade {
		s += ", masquerade"
	}
	if len(f.SourceRanges) > 0 {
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
	case c.Unserved > 0:
		return fmt.Sprintf("%d/%d unserved, else %s", c.Unserved, UnservedDenominator,
			Class{Slots: c.Slots, Affinity: c.Affinity})
	case c.Affinity > 0:
		return fmt.Sprintf("affinity %s over %d", c.Affinity, c.Slots)
	}
	return fmt.Sprintf("random over %d", c.Slots)
}
