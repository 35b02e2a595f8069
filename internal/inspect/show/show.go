// Package show shows how Services are programmed on one node, as text for people and as rows with stable field names
// for scripts. Each view covers one stage: the Services with their backends (services), the addresses where they answer
// (frontends), load balancer addresses and the nodes that announce them (addresses, announcements), Ingresses and
// Gateways (routes), and the node's configuration (nftables, dns).
//
// The package reads plans and snapshots, and the kernel's state and counters through the functions in World. It changes
// nothing.
package show

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/apply/status"
	"minato/internal/dataplane/nftables"
	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/route"
)

// Views lists the names that NewView accepts.
var Views = []string{"services", "frontends", "addresses", "announcements", "routes", "nftables", "connections", "dns"}

// World is the input of all views.
type World struct {
	Snapshot          *model.Snapshot // as the node sees it
	NodeLocalServices map[model.ServiceName]bool
	RoutePlan         *route.Plan
	DNSRecords        dns.View
	Sessions          []status.BGPSession // the node's BGP sessions; in `minato up`, those of all nodes
	// KernelState reads the kernel's state of a frontend, for comparison with the plan. If it is nil, nothing is compared.
	KernelState func(nftables.Key) (nftables.ObservedFrontend, error)
	// DSR returns the node's direct server return state for a TCP address and port.
	DSR func(netip.AddrPort) explain.DSR
	// Connections reads the kernel's connection counters: of all Services, or of one Service with its endpoints.
	Connections func(only model.ServiceName) ([]ConnectionCounters, error)
}

// View is the content of one view, as rows and as text. Rows marshal to JSON with the field names listed in
// docs/reference/cli.md.
type View struct {
	Rows      any
	WriteText func(io.Writer) error
}

// ErrUnknownView means that no view has the requested name.
var ErrUnknownView = errors.New("no such view")

// NewView builds the named view. If only is set, the view is limited to that Service.
func NewView(name string, w World, only model.ServiceName) (View, error) {
	switch name {
	case "nftables":
		return nftablesView(w, only)
	case "connections":
		rows, err := w.Connections(only)
		return View{rows, func(out io.Writer) error { return writeConnections(rows, out) }}, err
	}
	v, ok := viewWithoutKernelState(name, w, only)
	if !ok {
		return v, ErrUnknownView
	}
	return v, nil
}

// viewWithoutKernelState builds a view that needs only plans and snapshots, not the kernel. It returns false for any
// other name.
func viewWithoutKernelState(name string, w World, only model.ServiceName) (View, bool) {
	showAll := only == model.ServiceName{}
	switch name {
	case "services":
		s := w.Snapshot
		if !showAll {
			s = singleServiceSnapshot(s, only)
		}
		return View{serviceRows(s), s.WriteText}, true
	case "frontends":
		rows := frontendRows(w.Snapshot, only)
		return View{rows, func(out io.Writer) error { return writeFrontends(rows, out) }}, true
	case "addresses":
		return addressesView(w.Snapshot, only), true
	case "announcements":
		p := announce.New(w.Snapshot)
		list := p.Announcements()
		if !showAll {
			list = slices.DeleteFunc(slices.Clone(list),
				func(a *announce.Announcement) bool { return !slices.Contains(a.Services, only) })
		}
		rows := announcementRows(list, w)
		return View{rows, func(out io.Writer) error {
			return errors.Join(announce.WriteText(out, list), writeDSRPorts(out, rows), report.WriteSessions(out, w.Sessions))
		}}, true
	case "routes":
		rows := routeRows(w.RoutePlan, only)
		text := w.RoutePlan.WriteText
		if !showAll {
			text = func(out io.Writer) error { return writeRoutes(rows, out) }
		}
		return View{rows, text}, true
	case "dns":
		records := w.DNSRecords.Records()
		if !showAll {
			records = slices.DeleteFunc(records, func(r dns.Record) bool { return !belongsToService(r, only) })
		}
		return View{records, func(out io.Writer) error { return writeRecords(records, out) }}, true
	}
	return View{}, false
}

// singleServiceSnapshot reduces a snapshot to one Service, the nodes, and the conflicts of that Service.
func singleServiceSnapshot(s *model.Snapshot, only model.ServiceName) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		for n := range s.Nodes() {
			e.SetNode(n)
		}
		if svc := s.Service(only); svc != nil {
			e.SetService(svc)
		}
		e.SetConflicts(slices.DeleteFunc(slices.Clone(s.Conflicts()),
			func(c model.Conflict) bool { return c.Winner != only && c.Loser != only }))
	})
}

func addressesView(s *model.Snapshot, only model.ServiceName) View {
	l := s.LoadBalancing
	if l == nil || l.OtherLoadBalancer != "" {
		reason := "the configuration has not been read yet"
		if l != nil {
			reason = l.OtherLoadBalancer + " serves load balancers"
		}
		writeText := func(w io.Writer) error {
			_, err := fmt.Fprintln(w, "no addresses are allocated: "+reason)
			return err
		}
		return View{Rows: Addresses{NoAllocationReason: reason, Services: []Address{}}, WriteText: writeText}
	}

	p := ipam.Allocate(s, nil)
	if (only != model.ServiceName{}) {
		p.Decisions = slices.DeleteFunc(p.Decisions, func(d ipam.Decision) bool { return d.Service != only })
	}

	return View{allocationRows(l.ConfigLocation, p), func(w io.Writer) error {
		if _, err := fmt.Fprintf(w, "pools by %s\n\n", l.ConfigLocation); err != nil {
			return err
		}
		return p.WriteText(w)
	}}
}

func writeFrontends(rows []Frontend, w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "ADDRESS\tPROTOCOL\tKIND\tSERVICE\tPORT\tVERDICT\tBACKENDS")
	for _, r := range rows {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\t%d\n", r.Address, r.Protocol, r.Kind, r.Service, r.Port, r.Verdict,
			len(r.Backends))
	}
	return t.Flush()
}

func writeRoutes(r Routes, w io.Writer) error {
	if len(r.Gateways) > 0 {
		if err := writeGateways(r.Gateways, w); err != nil || len(r.Hosts) == 0 {
			return err
		}
		fmt.Fprintln(w)
	}

	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "HOST\tPATH\tTYPE\tSERVICE\tINGRESS")
	for _, h := range r.Hosts {
		for _, p := range h.Routes {
			host := h.Host
			if host == "" {
				host = "(any)"
			}
			if h.Class != "" {
				host += " (class " + h.Class + ")"
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s:%s\t%s\n", host, p.Path, p.Type, p.Service, p.Port, p.Ingress)
		}
	}
	return t.Flush()
}

func writeRecords(records []dns.Record, w io.Writer) error {
	var b strings.Builder
	for _, r := range records {
		b.WriteString(r.String() + "\n")
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// belongsToService reports whether a record belongs to a Service: its name or its data contains the Service's DNS name.
func belongsToService(r dns.Record, s model.ServiceName) bool {
	containsService := func(name string) bool {
		return strings.Contains("."+name, "."+s.Name+"."+s.Namespace+".svc.")
	}
	return containsService(r.Name) || containsService(r.Data)
}
