package query

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route/table"
)

// portWithProtocol matches a destination that ends in PORT/PROTOCOL, as in "svc/dlna:1900/udp".
var portWithProtocol = regexp.MustCompile(`^(.*:[\w-]+)/((?i:tcp|udp|sctp))$`)

// cutProtocol splits the protocol off DEST:PORT/PROTOCOL. It leaves URLs alone, where the suffix would be a path.
func cutProtocol(to string) (rest, protocol string) {
	m := portWithProtocol.FindStringSubmatch(to)
	if m == nil || strings.Contains(to, "://") {
		return to, ""
	}
	return m[1], m[2]
}

// parseDestination parses q.To, which may be a URL, a host with a port, or a reference such as svc/NAME.
func (ps parser) parseDestination(q explain.Query) (explain.Destination, error) {
	if to, protocol := cutProtocol(q.To); protocol != "" {
		if q.Protocol != "" && !strings.EqualFold(q.Protocol, protocol) {
			return explain.Destination{}, explain.InvalidQueryf("%q and --protocol %s contradict each other; give only one",
				q.To, q.Protocol)
		}
		q.To, q.Protocol = to, protocol
	}

	dest := explain.Destination{Namespace: q.Namespace, Protocol: model.TCP, ProtocolGuessed: q.Protocol == ""}
	if kind, rest := splitKind(q.To); slices.Contains(gatewayKinds, kind) {
		return ps.parseGatewayDestination(q, kind, rest)
	}

	// A URL such as udp://HOST:PORT sets the protocol too.
	scheme, _, isURL := strings.Cut(strings.ToLower(q.To), "://")
	protocol := strings.ToLower(q.Protocol)
	if isURL && (scheme == "tcp" || scheme == "udp" || scheme == "sctp") {
		if protocol != "" && protocol != scheme {
			return dest, explain.InvalidQueryf("the URL %q and --protocol %s contradict each other; give only one",
				q.To, q.Protocol)
		}
		protocol = scheme
	}

	switch protocol {
	case "", "tcp":
	case "udp":
		dest.Protocol = model.UDP
	case "sctp":
		dest.Protocol = model.SCTP
	default:
		return dest, explain.InvalidQueryf("--protocol must be tcp, udp or sctp, not %q", q.Protocol)
	}

	to, err := parseURL(&dest, q.To)
	if err != nil {
		return dest, err
	}

	kind, rest := splitKind(to)
	switch {
	case kind == "Service":
		return dest, parseService(&dest, rest, q.Namespace)
	case kind == "Ingress":
		// An Ingress stands for a URL that it serves, so parse that URL instead.
		name := parseObjectName(rest, q.Namespace)
		if q.To, err = ps.ingressURL(name); err != nil {
			return dest, err
		}
		dest, err = ps.parseDestination(q)
		dest.Ingress = ps.Snapshot.Ingress(name)
		return dest, err
	case kind == "Pod" || isWorkload(kind):
		rest, port, _ := strings.Cut(rest, ":")
		p, err := ps.findPod(kind, parseObjectName(rest, q.Namespace))
		return dest, cmp.Or(err, setPodDestination(&dest, p, port))
	}

	if strings.Contains(to, "/") || to == "" {
		return dest, explain.InvalidQueryf(
			"cannot read the destination %q: write NAME:PORT, ADDRESS:PORT, a URL, or svc/NAME",
			q.To)
	}
	return dest, parseHost(&dest, to)
}

// parseURL stores a URL in d, and returns its HOST:PORT. It returns any other destination unchanged.
func parseURL(d *explain.Destination, s string) (string, error) {
	if !strings.Contains(s, "://") {
		return s, nil
	}

	u, err := url.Parse(s)
	if err != nil || u.Host == "" {
		return "", explain.InvalidQueryf("cannot read the URL %q", s)
	}
	if u.Path == "" { // HTTP clients send "/" for an empty path
		u.Path = "/"
	}

	u.RawPath = table.EscapedPath(u) // escape the path as the Ingress proxy does
	// Escape spaces as a client would. Otherwise redaction of a message would take a space for the end of the URL.
	u.RawQuery = strings.ReplaceAll(u.RawQuery, " ", "%20")
	d.ProtocolGuessed = false
	u.Scheme = strings.ToLower(u.Scheme)
	switch u.Scheme {
	case "http", "https", "ws", "wss":
		d.URL = u
	}

	if u.Port() != "" {
		return u.Host, nil
	}

	port := facts.DefaultPort(u.Scheme)
	if port == 0 {
		return "", explain.InvalidQueryf("the URL %q needs a port: minato does not know the port of %q", s, u.Scheme)
	}
	return fmt.Sprint(u.Host, ":", port), nil
}

// parseService parses [NAMESPACE/]NAME[:PORT] into d.
func parseService(d *explain.Destination, s, namespace string) error {
	s, d.Port, _ = strings.Cut(s, ":")
	if ns, name, ok := strings.Cut(s, "/"); ok {
		namespace, s = ns, name
	}
	if s == "" || strings.Contains(s, "/") {
		return explain.InvalidQueryf("cannot read the Service: write svc/NAME or svc/NAMESPACE/NAME, with :PORT if it has " +
			"several")
	}
	d.Service = model.ServiceName{Namespace: namespace, Name: s}
	return nil
}

// setPodDestination points d at pod p. port may be a number, the name of a declared port, or empty for the first
// declared port.
func setPodDestination(d *explain.Destination, p model.Pod, port string) error {
	d.Addr = p.Addr
	d.Port = port
	if explain.ParsePort(port) != 0 {
		return nil
	}

	for _, c := range p.Ports {
		if port == "" || port == c.Name {
			d.Port = strconv.Itoa(int(c.Port))
			if d.ProtocolGuessed {
				d.Protocol = c.Protocol
			}
			return nil
		}
	}

	return explain.InvalidQueryf("give the number of a port: pod %s/%s declares %s", p.Namespace, p.Name,
		explain.FormatContainerPorts(p.Ports))
}

// parseHost parses an address or a name, with or without a port.
func parseHost(d *explain.Destination, s string) error {
	// Try the whole text as an address first, because the colons of an IPv6 address would be mistaken for a port.
	if a, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		d.Addr = a.Unmap()
		return nil
	}

	if i := strings.LastIndexByte(s, ':'); i >= 0 {
		s, d.Port = s[:i], s[i+1:]
		n, err := strconv.Atoi(d.Port)
		outOfRange := err == nil && (n < 1 || n > 65535)
		if d.Port == "" || outOfRange {
			return explain.InvalidQueryf(
				"cannot read the port %q: it is a number from 1 to 65535, or the name of a Service's port", d.Port)
		}
	}

	if a, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		d.Addr = a.Unmap()
		return nil
	}
	if strings.ContainsAny(s, ":[] ") || strings.Trim(s, ".") == "" {
		return explain.InvalidQueryf("cannot read the name %q", s)
	}

	d.Name = strings.ToLower(s)
	return nil
}
