package show

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"text/tabwriter"

	"minato/internal/dataplane/nftables"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// ConnectionCounters is one row of the view "connections": the kernel's counts of connections to a port of a Service,
// for one address family and traffic policy.
type ConnectionCounters struct {
	Service   string            `json:"service"`
	Port      string            `json:"port,omitempty"`
	Protocol  string            `json:"protocol"`
	Family    string            `json:"family"`
	Policy    string            `json:"policy"`
	Forwarded uint64            `json:"forwarded"`
	Refused   uint64            `json:"refused"`
	Dropped   uint64            `json:"dropped"`
	Endpoints []EndpointCounter `json:"endpoints,omitempty"` // only if a single Service was asked for
}

// EndpointCounter is the number of connections forwarded to one endpoint.
type EndpointCounter struct {
	Address   netip.AddrPort `json:"address"`
	Forwarded *uint64        `json:"forwarded"` // null if it is not counted
}

func connectionsView(w World, only model.ServiceName) (View, error) {
	// The kernel's counters are read for one Service or for all, so a namespace is filtered afterwards.
	var service model.ServiceName
	if only.Name != "" {
		service = only
	}

	rows, err := w.Connections(service)
	rows = slices.DeleteFunc(rows, func(r ConnectionCounters) bool {
		return !selects(only, explain.ParseObjectName(r.Service))
	})
	return View{Rows: rows, WriteText: func(out io.Writer) error { return writeConnections(rows, out) }}, err
}

func writeConnections(rows []ConnectionCounters, w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "SERVICE\tPORT\tPROTOCOL\tFAMILY\tPOLICY\tFORWARDED\tREFUSED\tDROPPED")
	for _, r := range rows {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%d\t%d\t%d\n", r.Service, r.Port, r.Protocol, r.Family, r.Policy, r.Forwarded,
			r.Refused, r.Dropped)
		for _, e := range r.Endpoints {
			n := "not counted"
			if e.Forwarded != nil {
				n = fmt.Sprint(*e.Forwarded)
			}
			fmt.Fprintf(t, "  %s\t\t\t\t\t%s\t\t\n", e.Address, n)
		}
	}
	return t.Flush()
}

// nftablesView shows the nftables plan, and where the kernel differs from it.
func nftablesView(w World, only model.ServiceName) (View, error) {
	p := nftables.NewPlan(w.Snapshot, w.NodeLocalServices)
	p.Services = slices.DeleteFunc(p.Services, func(s *nftables.ServicePlan) bool { return !selects(only, s.Name) })

	rows, err := ruleRows(p, w.KernelState)
	writeText := func(out io.Writer) error {
		if err := p.WriteText(out); err != nil {
			return err
		}
		for _, r := range rows {
			for _, d := range r.KernelDifferences {
				_, err := fmt.Fprintf(out, "the kernel differs: for %s %s/%s of %s it %s\n",
					r.Scope, r.Address, r.Protocol, r.Service, d)
				if err != nil {
					return err
				}
			}
		}
		return nil
	}
	return View{Rows: rows, WriteText: writeText}, err
}

// ruleRows returns one row for each frontend of the plan. If readKernel is not nil, each row is compared with the
// kernel.
func ruleRows(p *nftables.Plan, readKernel func(nftables.Key) (nftables.ObservedFrontend, error)) ([]Rule, error) {
	out := []Rule{}
	for _, s := range p.Services {
		for _, f := range s.Frontends {
			pool := &s.Pools[f.PoolIndex]
			r := Rule{
				Service:         s.Name.String(),
				Address:         netip.AddrPortFrom(f.Addr, f.Port),
				Protocol:        f.Protocol.String(),
				Scope:           f.Scope.String(),
				Kind:            f.Kind.String(),
				Verdict:         pool.Class.Verdict.String(),
				AffinitySeconds: int(pool.Class.Affinity.Seconds()),
				Masquerade:      f.Masquerade,
				SourceRanges:    f.SourceRanges,
				AdmitsCluster:   f.AdmitsCluster,
				Endpoints:       append([]netip.AddrPort{}, pool.Endpoints...),
			}
			if readKernel != nil {
				observed, err := readKernel(f.Key)
				if err != nil {
					return nil, fmt.Errorf("read what the kernel holds for %s of Service %s: %w", f.Key, s.Name, err)
				}
				r.KernelDifferences = observed.Diff(f, pool)
			}
			out = append(out, r)
		}
	}
	return out, nil
}
