package cause

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// expectation is one sign of the protocol at a port.
type expectation struct {
	wire    explain.AppProtocol
	sign    string
	certain bool // the port takes nothing else
}

// DiagnoseProtocol says so if a backend's port expects another protocol than a hop sends; the cause is empty otherwise.
// s and p may be nil.
func DiagnoseProtocol(h explain.Hop, s *model.Service, p *model.Pod, port uint16) (d model.Finding, certain bool) {
	ports := portsTo(s, port)
	all := slices.Concat(ofProgram(p, port), declared(ports))
	usual := byConvention(ports, p, port)
	if len(all) == 0 || all[0].wire != explain.H2C { // a number or a name does not tell HTTP from gRPC
		all = append(all, usual...)
	}
	if len(all) == 0 || h.Protocol == "" {
		return d, false
	}

	// Some programs take several protocols at one port, so any sign for the one that is sent is enough. Only TLS tells a
	// client's HTTP from gRPC, and many servers of HTTP/1 also speak HTTP/2.
	fits := func(e expectation) bool {
		return e.wire == h.Protocol || (e.wire != explain.TLS && (h.Protocol == explain.H2C ||
			(h.Protocol == explain.PlainHTTP && h.Sender == explain.SenderClient)))
	}

	e := all[0]
	if fits(e) || (!e.certain && slices.ContainsFunc(all, fits)) {
		return d, false
	}

	place := fmt.Sprintf("port %d of the backend", port)
	if s != nil {
		place = fmt.Sprintf("port %d behind Service %s", port, s.Name)
	}

	certain = e.certain && !h.Uncertain
	return h.MismatchFinding(place, e.wire, certain, e.sign), certain
}

// DeclaresH2C reports whether a backend's port is declared for gRPC or HTTP/2 without TLS. s and p may be nil.
func DeclaresH2C(s *model.Service, p *model.Pod, port uint16) bool {
	ports := portsTo(s, port)
	return slices.ContainsFunc(slices.Concat(ofProgram(p, port), declared(ports)),
		func(e expectation) bool { return e.wire == explain.H2C }) ||
		slices.ContainsFunc(ports, func(p model.Port) bool { return p.Name == "grpc" || p.Name == "h2c" })
}

// portsTo returns the ports of a Service that lead to a port of its backends.
func portsTo(s *model.Service, target uint16) (all []model.Port) {
	if s == nil {
		return nil
	}
	for _, p := range s.Ports {
		for b := range s.Backends(p.Name, model.TCP) {
			if p.Protocol == model.TCP && b.Addr.Port() == target {
				all = append(all, p)
				break
			}
		}
	}
	return all
}

// ofProgram returns what the probes and the image of a pod show. A port that passes a plain probe may take TLS too.
func ofProgram(p *model.Pod, port uint16) (all []expectation) {
	if p == nil {
		return nil
	}

	for _, probe := range p.Probes {
		switch {
		case probe.Port != port:
		case probe.Kind == model.ProbeHTTPS:
			all = append(all, expectation{explain.TLS, "the pod's probe uses HTTPS", true})
		case probe.Kind == model.ProbeHTTP:
			return []expectation{{explain.PlainHTTP, "the pod's probe uses HTTP", false}}
		case probe.Kind == model.ProbeGRPC:
			all = append(all, expectation{explain.H2C, "the pod's probe uses gRPC", false})
		}
	}

	if port == 80 && stockPorts[p.StockImage] == port {
		all = append(all, expectation{explain.PlainHTTP, "the image " + p.StockImage + " has no TLS there", true})
	}
	return all
}

var appProtocols = map[string]explain.AppProtocol{
	"https":             explain.TLS,
	"tls":               explain.TLS,
	"kubernetes.io/wss": explain.TLS,
	"http":              explain.PlainHTTP,
	"kubernetes.io/ws":  explain.PlainHTTP,
	"kubernetes.io/h2c": explain.H2C,
	"grpc":              explain.H2C,
}

// declared returns what the appProtocols say. gRPC may come with TLS, so only the others are certain, if all agree.
func declared(ports []model.Port) (all []expectation) {
	for _, p := range ports {
		if w := appProtocols[strings.ToLower(p.AppProtocol)]; w != "" {
			all = append(all, expectation{w, "appProtocol " + p.AppProtocol, w != explain.H2C && len(ports) == 1})
		}
		if strings.EqualFold(p.AppProtocol, "grpc") {
			all = append(all, expectation{wire: explain.TLS})
		}
	}
	return all
}

// byConvention returns what the numbers and the names of the ports suggest. Those of the pod hide those of the Service.
func byConvention(ports []model.Port, p *model.Pod, port uint16) (all []expectation) {
	numbers := map[uint16]explain.AppProtocol{80: explain.PlainHTTP, 443: explain.TLS, 8443: explain.TLS}
	names := map[string]explain.AppProtocol{"http": explain.PlainHTTP, "https": explain.TLS}
	if w := numbers[port]; w != "" {
		return []expectation{{wire: w, sign: "by its number"}}
	}

	if p != nil {
		if i := slices.IndexFunc(p.Ports, func(c model.Port) bool { return c.Port == port && c.Name == "https" }); i >= 0 {
			return []expectation{{wire: explain.TLS, sign: "the pod names it https"}}
		}
	}

	for _, p := range ports {
		if w := cmp.Or(names[p.Name], numbers[p.Port]); w != "" {
			all = append(all, expectation{
				wire: w,
				sign: "the Service's port is " + explain.FormatContainerPorts([]model.Port{p}),
			})
		}
	}
	return all
}

// UpstreamProtocol returns what a proxy sends to backends with these settings.
func UpstreamProtocol(u model.Upstream) explain.AppProtocol {
	switch {
	case u.Protocol.UsesTLS():
		return explain.TLS
	case u.Protocol.UsesHTTP2():
		return explain.H2C
	}
	return explain.PlainHTTP
}

// BackendHop describes how the controller of an Ingress connects to its backends. It is the zero value for a controller
// with other rules than those of ingress-nginx.
func (in Ingresses) BackendHop(i *model.Ingress, u model.Upstream) explain.Hop {
	known, likely := in.IsNginxCompatible(i)
	if !likely && (i.HasNginxOrgAnnotations || in.IngressClasses[i.Class].Controller != "") {
		return explain.Hop{}
	}
	// Another controller may follow an annotation that minato cannot.
	unread := in.APIOnly && (len(i.Findings) > 0 || i.Passthrough)
	return explain.Hop{
		Sender:    explain.SenderIngress,
		Protocol:  UpstreamProtocol(u),
		Object:    "Ingress " + i.Name.String(),
		Uncertain: !known || unread,
		TLSAdvice: passthroughCure(i),
	}
}

// IsNginxCompatible reports whether the controller of an Ingress reads it as ingress-nginx does. That is likely if it
// is known, or if a class that explain has not seen has the usual name.
func (in Ingresses) IsNginxCompatible(i *model.Ingress) (known, likely bool) {
	controller := in.IngressClasses[i.Class].Controller
	known = !in.APIOnly || strings.Contains(controller, "ingress-nginx") || strings.Contains(controller, "minato")
	return known, known || (controller == "" && i.Class == "nginx" && !i.HasNginxOrgAnnotations)
}
