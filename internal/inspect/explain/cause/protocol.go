package cause

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// protocolHint is one piece of evidence for the protocol that a port expects.
type protocolHint struct {
	protocol explain.AppProtocol
	evidence string
	certain  bool // the port accepts no other protocol
}

// DiagnoseProtocol reports a backend port that expects a different protocol than hop sends. The finding is empty
// otherwise. certain is false if the mismatch is only likely. s and p may be nil.
func DiagnoseProtocol(
	hop explain.Hop, s *model.Service, p *model.Pod, port uint16,
) (finding model.Finding, certain bool) {
	ports := servicePortsForTarget(s, port, model.TCP)
	hints := slices.Concat(hintsFromPod(p, port), hintsFromAppProtocol(ports))
	conventional := hintsFromConvention(ports, p, port)
	if len(hints) == 0 || hints[0].protocol != explain.H2C { // a port named "http" must not overrule gRPC
		hints = append(hints, conventional...)
	}
	if len(hints) == 0 || hop.Protocol == "" {
		return finding, false
	}

	// isCompatible reports whether the sent protocol fits a hint. Cleartext protocols often mix: a client's "plain HTTP"
	// may really be gRPC, and many HTTP/1 servers also speak h2c. In those two cases, only a hint for TLS is a conflict.
	isCompatible := func(e protocolHint) bool {
		fitsAnyCleartext := hop.Protocol == explain.H2C ||
			(hop.Protocol == explain.PlainHTTP && hop.Sender == explain.SenderClient)
		return e.protocol == hop.Protocol || (e.protocol != explain.TLS && fitsAnyCleartext)
	}

	// The first hint is the strongest. Unless it is certain, any other compatible hint is enough, because some servers
	// accept several protocols on one port.
	e := hints[0]
	if isCompatible(e) || (!e.certain && slices.ContainsFunc(hints, isCompatible)) {
		return finding, false
	}

	place := fmt.Sprintf("port %d of the backend", port)
	if s != nil {
		place = fmt.Sprintf("port %d behind Service %s", port, s.Name)
	}

	certain = e.certain && !hop.Uncertain
	return hop.MismatchFinding(place, e.protocol, certain, e.evidence), certain
}

// DeclaresH2C reports whether a backend's port is declared for gRPC or HTTP/2 without TLS. s and p may be nil.
func DeclaresH2C(s *model.Service, p *model.Pod, port uint16) bool {
	ports := servicePortsForTarget(s, port, model.TCP)
	hints := slices.Concat(hintsFromPod(p, port), hintsFromAppProtocol(ports))
	isH2C := func(h protocolHint) bool { return h.protocol == explain.H2C }
	hasH2CName := func(p model.Port) bool { return p.Name == "grpc" || p.Name == "h2c" }
	return slices.ContainsFunc(hints, isH2C) || slices.ContainsFunc(ports, hasH2CName)
}

// servicePortsForTarget returns the ports of Service s whose endpoints use the port target. s may be nil.
func servicePortsForTarget(s *model.Service, target uint16, protocol model.Protocol) (ports []model.Port) {
	if s == nil {
		return nil
	}
	for _, p := range s.Ports {
		for b := range s.Backends(p.Name, protocol) {
			if p.Protocol == protocol && b.Addr.Port() == target {
				ports = append(ports, p)
				break
			}
		}
	}
	return ports
}

// hintsFromPod derives protocol hints from the probes and the image of a pod. A plain HTTP probe is not conclusive,
// because the port may accept TLS too.
func hintsFromPod(p *model.Pod, port uint16) (hints []protocolHint) {
	if p == nil {
		return nil
	}

	for _, probe := range p.Probes {
		switch {
		case probe.Port != port:
		case probe.Kind == model.ProbeHTTPS:
			hints = append(hints, protocolHint{protocol: explain.TLS, evidence: "the pod's probe uses HTTPS", certain: true})
		case probe.Kind == model.ProbeHTTP:
			return []protocolHint{{protocol: explain.PlainHTTP, evidence: "the pod's probe uses HTTP"}}
		case probe.Kind == model.ProbeGRPC:
			hints = append(hints, protocolHint{protocol: explain.H2C, evidence: "the pod's probe uses gRPC"})
		}
	}

	if port == 80 && defaultPortByImage[p.StockImage] == port {
		evidence := "the image " + p.StockImage + " has no TLS there"
		hints = append(hints, protocolHint{protocol: explain.PlainHTTP, evidence: evidence, certain: true})
	}
	return hints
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

// hintsFromAppProtocol derives protocol hints from the appProtocol of Service ports. A hint is certain only if there is
// a single port, and never for HTTP/2 or gRPC, which may run over TLS.
func hintsFromAppProtocol(ports []model.Port) (hints []protocolHint) {
	for _, p := range ports {
		if protocol := appProtocols[strings.ToLower(p.AppProtocol)]; protocol != "" {
			certain := protocol != explain.H2C && len(ports) == 1
			hints = append(hints, protocolHint{protocol: protocol, evidence: "appProtocol " + p.AppProtocol, certain: certain})
		}
		// gRPC may also run over TLS, so add a second hint that accepts TLS.
		if strings.EqualFold(p.AppProtocol, "grpc") {
			hints = append(hints, protocolHint{protocol: explain.TLS})
		}
	}
	return hints
}

// hintsFromConvention derives protocol hints from conventional port numbers and names. The pod's port takes precedence
// over the Service's ports.
func hintsFromConvention(ports []model.Port, p *model.Pod, port uint16) (hints []protocolHint) {
	numbers := map[uint16]explain.AppProtocol{80: explain.PlainHTTP, 443: explain.TLS, 8443: explain.TLS}
	names := map[string]explain.AppProtocol{"http": explain.PlainHTTP, "https": explain.TLS}
	if protocol := numbers[port]; protocol != "" {
		return []protocolHint{{protocol: protocol, evidence: "by its number"}}
	}

	if p != nil {
		isNamedHTTPS := func(c model.Port) bool { return c.Port == port && c.Name == "https" }
		if slices.ContainsFunc(p.Ports, isNamedHTTPS) {
			return []protocolHint{{protocol: explain.TLS, evidence: "the pod names it https"}}
		}
	}

	for _, p := range ports {
		if protocol := cmp.Or(names[p.Name], numbers[p.Port]); protocol != "" {
			hints = append(hints, protocolHint{
				protocol: protocol,
				evidence: "the Service's port is " + explain.FormatContainerPorts([]model.Port{p}),
			})
		}
	}
	return hints
}

// UpstreamProtocol returns the protocol that a proxy uses for backends with the settings u.
func UpstreamProtocol(u model.Upstream) explain.AppProtocol {
	switch {
	case u.Protocol.UsesTLS():
		return explain.TLS
	case u.Protocol.UsesHTTP2():
		return explain.H2C
	}
	return explain.PlainHTTP
}

// BackendHop describes how the controller of an Ingress connects to its backends. It returns the zero Hop for a
// controller that does not behave like ingress-nginx.
func (in Ingresses) BackendHop(i *model.Ingress, u model.Upstream) explain.Hop {
	known, likely := in.IsNginxCompatible(i)
	if !likely && (i.HasNginxOrgAnnotations || in.IngressClasses[i.Class].Controller != "") {
		return explain.Hop{}
	}

	// The Ingress has annotations that minato could not apply. Its real controller may use them to change the protocol.
	unread := in.APIOnly && (len(i.Findings) > 0 || i.Passthrough)
	return explain.Hop{
		Sender:    explain.SenderIngress,
		Protocol:  UpstreamProtocol(u),
		Object:    "Ingress " + i.Name.String(),
		Uncertain: !known || unread,
		TLSAdvice: passthroughFix(i),
	}
}

// IsServedByMinato reports whether minato is known to be the controller of an Ingress.
func (in Ingresses) IsServedByMinato(i *model.Ingress) bool {
	return !in.APIOnly || model.IsMinatoClass(in.IngressClasses, i.Class)
}

// IsNginxCompatible reports whether the controller of an Ingress interprets it as ingress-nginx does. likely is also
// true if the IngressClass was not read, but is named "nginx".
func (in Ingresses) IsNginxCompatible(i *model.Ingress) (known, likely bool) {
	controller := in.IngressClasses[i.Class].Controller
	known = in.IsServedByMinato(i) || strings.Contains(controller, "ingress-nginx")
	return known, known || (controller == "" && i.Class == "nginx" && !i.HasNginxOrgAnnotations)
}
