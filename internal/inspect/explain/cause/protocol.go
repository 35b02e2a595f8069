package cause

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// protocolHint is one sign of the protocol at a port.
type protocolHint struct {
	protocol explain.AppProtocol
	evidence string
	certain  bool // the port takes nothing else
}

// DiagnoseProtocol says so if a backend's port expects another protocol than a hop sends; the cause is empty otherwise.
// s and p may be nil.
func DiagnoseProtocol(hop explain.Hop, s *model.Service, p *model.Pod, port uint16) (finding model.Finding, certain bool) {
	ports := servicePortsForTarget(s, port)
	hints := slices.Concat(hintsFromPod(p, port), hintsFromAppProtocol(ports))
	conventional := hintsFromConvention(ports, p, port)
	if len(hints) == 0 || hints[0].protocol != explain.H2C { // a number or a name does not tell HTTP from gRPC
		hints = append(hints, conventional...)
	}
	if len(hints) == 0 || hop.Protocol == "" {
		return finding, false
	}

	// Some programs take several protocols at one port, so any sign for the one that is sent is enough. Only TLS tells a
	// client's HTTP from gRPC, and many servers of HTTP/1 also speak HTTP/2.
	isCompatible := func(e protocolHint) bool {
		return e.protocol == hop.Protocol || (e.protocol != explain.TLS && (hop.Protocol == explain.H2C ||
			(hop.Protocol == explain.PlainHTTP && hop.Sender == explain.SenderClient)))
	}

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
	ports := servicePortsForTarget(s, port)
	return slices.ContainsFunc(slices.Concat(hintsFromPod(p, port), hintsFromAppProtocol(ports)),
		func(e protocolHint) bool { return e.protocol == explain.H2C }) ||
		slices.ContainsFunc(ports, func(p model.Port) bool { return p.Name == "grpc" || p.Name == "h2c" })
}

// servicePortsForTarget returns the ports of a Service that lead to a port of its backends.
func servicePortsForTarget(s *model.Service, target uint16) (ports []model.Port) {
	if s == nil {
		return nil
	}
	for _, p := range s.Ports {
		for b := range s.Backends(p.Name, model.TCP) {
			if p.Protocol == model.TCP && b.Addr.Port() == target {
				ports = append(ports, p)
				break
			}
		}
	}
	return ports
}

// hintsFromPod returns what the probes and the image of a pod show. A port that passes a plain probe may take TLS too.
func hintsFromPod(p *model.Pod, port uint16) (hints []protocolHint) {
	if p == nil {
		return nil
	}

	for _, probe := range p.Probes {
		switch {
		case probe.Port != port:
		case probe.Kind == model.ProbeHTTPS:
			hints = append(hints, protocolHint{explain.TLS, "the pod's probe uses HTTPS", true})
		case probe.Kind == model.ProbeHTTP:
			return []protocolHint{{explain.PlainHTTP, "the pod's probe uses HTTP", false}}
		case probe.Kind == model.ProbeGRPC:
			hints = append(hints, protocolHint{explain.H2C, "the pod's probe uses gRPC", false})
		}
	}

	if port == 80 && defaultPortByImage[p.StockImage] == port {
		hints = append(hints, protocolHint{explain.PlainHTTP, "the image " + p.StockImage + " has no TLS there", true})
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

// hintsFromAppProtocol returns what the appProtocols say. gRPC may come with TLS, so only the others are certain, if all agree.
func hintsFromAppProtocol(ports []model.Port) (hints []protocolHint) {
	for _, p := range ports {
		if protocol := appProtocols[strings.ToLower(p.AppProtocol)]; protocol != "" {
			hints = append(hints, protocolHint{protocol, "appProtocol " + p.AppProtocol, protocol != explain.H2C && len(ports) == 1})
		}
		if strings.EqualFold(p.AppProtocol, "grpc") {
			hints = append(hints, protocolHint{protocol: explain.TLS})
		}
	}
	return hints
}

// hintsFromConvention returns what the numbers and the names of the ports suggest. Those of the pod hide those of the Service.
func hintsFromConvention(ports []model.Port, p *model.Pod, port uint16) (hints []protocolHint) {
	numbers := map[uint16]explain.AppProtocol{80: explain.PlainHTTP, 443: explain.TLS, 8443: explain.TLS}
	names := map[string]explain.AppProtocol{"http": explain.PlainHTTP, "https": explain.TLS}
	if w := numbers[port]; w != "" {
		return []protocolHint{{protocol: w, evidence: "by its number"}}
	}

	if p != nil {
		if i := slices.IndexFunc(p.Ports, func(c model.Port) bool { return c.Port == port && c.Name == "https" }); i >= 0 {
			return []protocolHint{{protocol: explain.TLS, evidence: "the pod names it https"}}
		}
	}

	for _, p := range ports {
		if w := cmp.Or(names[p.Name], numbers[p.Port]); w != "" {
			hints = append(hints, protocolHint{
				protocol: w,
				evidence: "the Service's port is " + explain.FormatContainerPorts([]model.Port{p}),
			})
		}
	}
	return hints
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
		TLSAdvice: passthroughFix(i),
	}
}

// IsNginxCompatible reports whether the controller of an Ingress reads it as ingress-nginx does. That is likely if it
// is known, or if a class that explain has not seen has the usual name.
func (in Ingresses) IsNginxCompatible(i *model.Ingress) (known, likely bool) {
	controller := in.IngressClasses[i.Class].Controller
	known = !in.APIOnly || strings.Contains(controller, "ingress-nginx") || strings.Contains(controller, "minato")
	return known, known || (controller == "" && i.Class == "nginx" && !i.HasNginxOrgAnnotations)
}
