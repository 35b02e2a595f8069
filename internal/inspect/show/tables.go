package show

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/text/layout"
)

// This file has the tables that show prints without -v.

// none fills an empty cell, as in kubectl.
const none = "<none>"

func joinOrNone(items []string) string { return cmp.Or(strings.Join(items, ","), none) }

func printServices(w io.Writer, rows []Service, width int) error {
	table := layout.Table{
		Width:        width,
		Header:       []string{"SERVICE", "TYPE", "CLUSTER-IP", "EXTERNAL-IP", "PORT(S)", "READY"},
		DetailHeader: "DETAIL",
	}
	for _, r := range rows {
		clusterIP := joinOrNone(model.Strings(r.ClusterIPs))
		if r.Headless {
			clusterIP = "None"
		}

		var ports []string
		for _, p := range r.Ports {
			port := strconv.Itoa(int(p.Port))
			if p.NodePort != 0 {
				port += ":" + strconv.Itoa(int(p.NodePort))
			}
			ports = append(ports, port+"/"+strings.ToUpper(p.Protocol))
		}

		details := r.Warnings
		ready := countReady(r.Backends)
		if r.ExternalName != "" {
			details = append([]string{"a name for " + r.ExternalName}, details...)
			ready = "-"
		} else if r.isNodeLocal {
			details = append([]string{nodeLocalDetail}, details...)
			ready = "-"
		}
		table.AddRowWithDetail(strings.Join(details, "; "),
			r.Service, r.Type, clusterIP, r.externalAddrs, joinOrNone(ports), ready)
	}
	return table.Print(w)
}

// formatExternalAddrs lists the addresses of a Service outside the cluster, as kubectl does.
func formatExternalAddrs(svc *model.Service) string {
	addrs := slices.Clone(svc.LoadBalancerHosts)
	for _, f := range svc.Frontends {
		addr := f.Addr.Addr().String()
		if (f.Kind == model.LoadBalancer || f.Kind == model.ExternalIP) && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	for _, addr := range model.Strings(svc.LoadBalancerAddrs) { // an address in the mode Proxy has no frontend
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}

	if len(addrs) == 0 && svc.Type == model.TypeLoadBalancer {
		return "<pending>"
	}
	return joinOrNone(addrs)
}

// countReady returns the ready and the total number of endpoints, as in "2/3". A pod counts once, even if it has
// several ports or IPs.
func countReady(backends []Backend) string {
	all := map[string]bool{}
	ready := map[string]bool{}
	for _, b := range backends {
		endpoint := cmp.Or(b.Pod, b.Address.Addr().String())
		all[endpoint] = true
		if b.Ready {
			ready[endpoint] = true
		}
	}
	return fmt.Sprintf("%d/%d", len(ready), len(all))
}

const nodeLocalDetail = "minato serves it on each node, without endpoints"

func printFrontends(w io.Writer, rows []Frontend, width int) error {
	table := layout.Table{
		Width:        width,
		Header:       []string{"SERVICE", "TYPE", "ADDRESS", "ACTION", "ENDPOINTS"},
		DetailHeader: "DETAIL",
	}
	for _, r := range rows {
		detail := ""
		endpoints := strconv.Itoa(len(r.Backends))
		if r.Verdict == verdictLocal {
			detail = nodeLocalDetail
			endpoints = "-"
		}
		address := r.Address.String() + "/" + strings.ToUpper(r.Protocol)
		table.AddRowWithDetail(detail, r.Service, r.Kind, address, r.Verdict, endpoints)
	}
	return table.Print(w)
}

func printRecords(w io.Writer, records []dns.Record, width int) error {
	// DATA is the detail column, so that a narrow terminal does not split the names.
	table := layout.Table{Width: width, Header: []string{"NAME", "TYPE", "TTL"}, DetailHeader: "DATA"}
	for _, r := range records {
		if r.Type != "" { // other names exist only as parents
			table.AddRowWithDetail(r.Data, r.Name, r.Type, strconv.Itoa(int(r.TTL)))
		}
	}
	return table.Print(w)
}

// printRoutes prints a table of the Gateways' rules, and one of the Ingresses' paths.
func printRoutes(w io.Writer, r Routes, width int) error {
	if len(r.Gateways) > 0 {
		if err := printGateways(w, r.Gateways, width); err != nil || len(r.Hosts) == 0 {
			return err
		}
		fmt.Fprintln(w)
	}

	poolProblems := map[string]string{}
	for _, pool := range r.Backends {
		poolProblems[pool.Service+":"+pool.Port] = pool.Problem
	}

	table := layout.Table{Width: width, Header: []string{"INGRESS", "HOST", "PATH", "SERVICE"}, DetailHeader: "DETAIL"}
	for _, h := range r.Hosts {
		host := cmp.Or(h.Host, "*") + model.PrefixIfNotEmpty(" of class ", h.Class)
		for _, p := range h.Routes {
			service := cmp.Or(p.Service, none) + model.PrefixIfNotEmpty(":", p.Port)
			detail := joinDetails(append([]string{poolProblems[service]}, p.Policies...))
			table.AddRowWithDetail(detail, p.Ingress, host, p.Path+" ("+p.Type+")", service)
		}
	}
	return table.Print(w)
}

func printGateways(w io.Writer, gateways []Gateway, width int) error {
	table := layout.Table{
		Width:        width,
		Header:       []string{"GATEWAY", "LISTENER", "HOST", "MATCH", "SERVICE"},
		DetailHeader: "DETAIL",
	}
	for _, g := range gateways {
		for _, l := range g.Listeners {
			if len(l.Rules) == 0 {
				detail := joinDetails(append([]string{l.Problem}, l.Filters...))
				table.AddRowWithDetail(detail, g.Gateway, l.Name, cmp.Or(l.Hostname, "*"), none, none)
			}
			for _, r := range l.Rules {
				details := []string{r.Kind + " " + r.Route, l.Problem, r.Problem}
				detail := joinDetails(slices.Concat(details, l.Filters, r.Filters))
				table.AddRowWithDetail(detail, g.Gateway, l.Name, cmp.Or(r.Host, l.Hostname, "*"), cmp.Or(r.Match, none),
					r.targetText)
			}
		}
	}
	return table.Print(w)
}

// joinDetails joins the details that are not empty.
func joinDetails(details []string) string {
	return strings.Join(slices.DeleteFunc(details, func(d string) bool { return d == "" }), "; ")
}

// printStreamsAndProblems prints the parts of a route plan that fit in no table.
func printStreamsAndProblems(w io.Writer, p *route.Plan, width int) error {
	lines := layout.Lines{Layout: layout.Layout{Width: width}}
	streams := model.Strings(p.Streams(nil))
	problems := p.AllProblems()
	if len(streams)+len(problems) > 0 {
		lines.AddVerbatim("")
	}
	for _, stream := range streams {
		lines.Add("stream", stream)
	}
	for _, problem := range problems {
		lines.Add("problem", problem)
	}
	return lines.Flush(w)
}
