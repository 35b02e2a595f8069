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
	"minato/internal/text/layout"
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
	WriteText func(io.Writer) error // writes the full text, for -v

	printTable func(w io.Writer, width int) error // nil if the view has only the full text
}

// Print writes the view as text: as a table, or in full with l.Verbose.
func (v View) Print(w io.Writer, l layout.Layout) error {
	if !l.Verbose && v.printTable != nil {
		return v.printTable(w, l.Width)
	}
	return v.WriteText(w)
}

// ErrUnknownView means that no view has the requested name.
var ErrUnknownView = errors.New("no such view")

// NewView builds the named view. If only is set, the view is limited to that Service, or to its namespace if it has no
// Name.
func NewView(name string, w World, only model.ServiceName) (View, error) {
	switch name {
	case "nftables":
		return nftablesView(w, only)
	case "connections":
		return connectionsView(w, only)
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
			s = reducedSnapshot(s, only)
		}
		rows := serviceRows(s, w.NodeLocalServices)
		return View{
			Rows:       rows,
			WriteText:  s.WriteText,
			printTable: func(out io.Writer, width int) error { return printServices(out, rows, width) },
		}, true
	case "frontends":
		rows := frontendRows(w, only)
		return View{
			Rows:       rows,
			WriteText:  func(out io.Writer) error { return writeFrontends(rows, out) },
			printTable: func(out io.Writer, width int) error { return printFrontends(out, rows, width) },
		}, true
	case "addresses":
		return addressesView(w.Snapshot, only), true
	case "announcements":
		p := announce.New(w.Snapshot)
		list := p.Announcements()
		if !showAll {
			isSelected := func(s model.ServiceName) bool { return selects(only, s) }
			list = slices.DeleteFunc(slices.Clone(list),
				func(a *announce.Announcement) bool { return !slices.ContainsFunc(a.Services, isSelected) })
		}
		rows := announcementRows(list, w)
		return View{Rows: rows, WriteText: func(out io.Writer) error {
			return errors.Join(announce.WriteText(out, list), writeDSRPorts(out, rows), report.WriteSessions(out, w.Sessions))
		}}, true
	case "routes":
		return routesView(w.RoutePlan, only), true
	case "dns":
		records := w.DNSRecords.Records()
		if !showAll {
			records = slices.DeleteFunc(records, func(r dns.Record) bool { return !belongsToService(r, only) })
		}
		return View{
			Rows:       records,
			WriteText:  func(out io.Writer) error { return writeRecords(records, out) },
			printTable: func(out io.Writer, width int) error { return printRecords(out, records, width) },
		}, true
	}
	return View{}, false
}

func routesView(p *route.Plan, only model.ServiceName) View {
	rows := routeRows(p, only)
	if only != (model.ServiceName{}) {
		return View{
			Rows:       rows,
			WriteText:  func(w io.Writer) error { return writeRoutes(rows, w) },
			printTable: func(w io.Writer, width int) error { return printRoutes(w, rows, width) },
		}
	}

	return View{Rows: rows, WriteText: p.WriteText, printTable: func(w io.Writer, width int) error {
		return errors.Join(printRoutes(w, rows, width), printStreamsAndProblems(w, p, width))
	}}
}

// reducedSnapshot reduces a snapshot to the nodes, the selected Services, and the conflicts of these Services.
func reducedSnapshot(s *model.Snapshot, only model.ServiceName) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		for n := range s.Nodes() {
			e.SetNode(n)
		}
		for svc := range s.Services() {
			if selects(only, svc.Name) {
				e.SetService(svc)
			}
		}
		e.SetConflicts(slices.DeleteFunc(slices.Clone(s.Conflicts()),
			func(c model.Conflict) bool { return !selects(only, c.Winner) && !selects(only, c.Loser) }))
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
	p.Decisions = slices.DeleteFunc(p.Decisions, func(d ipam.Decision) bool { return !selects(only, d.Service) })

	return View{Rows: allocationRows(l.ConfigLocation, p), WriteText: func(w io.Writer) error {
		if _, err := fmt.Fprintf(w, "%s\n\n", describePoolSource(l)); err != nil {
			return err
		}
		return p.WriteText(w)
	}}
}

// describePoolSource says where the address pools are configured.
func describePoolSource(l *model.LoadBalancing) string {
	if len(l.Pools) == 0 && l.Problem == "" {
		return "no address pool is configured; create an IPAddressPool"
	}
	return "addresses come from " + l.ConfigLocation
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
// If s has no Name, it stands for all Services of its namespace.
func belongsToService(r dns.Record, s model.ServiceName) bool {
	domain := model.PrefixIfNotEmpty(".", s.Name) + "." + s.Namespace + ".svc."
	containsService := func(name string) bool { return strings.Contains("."+name, domain) }
	return containsService(r.Name) || containsService(r.Data)
}
