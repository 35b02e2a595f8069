package corefile

import (
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"path"
	"slices"
	"strings"

	"minato/internal/dns/forward"
)

var forwardPlugin = plugin{
	name: "forward",
	read: (*reader).forward,
	doc: "all options except `resolver` and `doh_method`. [Upstreams](#upstreams) can use `tls://`, but not " +
		"`https://`, `quic://` or host names",
}

var proxyPlugin = plugin{
	name: "proxy",
	read: (*reader).proxy,
	doc:  "like `forward`, without options",
}

func (r *reader) proxy(l *line) error {
	if len(l.block) > 0 || r.forward(l) != nil { // its options and its kinds of upstreams were not those of forward
		return r.unknown(l)
	}
	r.note(l, "proxy is obsolete: minato reads it as forward, but CoreDNS 1.5 and later refuse it")
	return nil
}

// maxUpstreams limits the upstream servers of one forward. CoreDNS allows 15.
const maxUpstreams = 100

// forwardReader reads one forward.
type forwardReader struct {
	*reader
	rule forward.Rule
	tls  forward.TLSConfig // of all upstreams that use TLS
}

// forward reads the upstream servers of a zone.
func (r *reader) forward(l *line) error {
	if len(l.words) < 3 {
		return l.errorf("forward needs a zone and an upstream server")
	}
	if len(l.words) > 2+maxUpstreams {
		return l.errorf("forward has more than %d upstream servers", maxUpstreams)
	}

	zones, err := l.zones(l.words[1:2])
	if err != nil {
		return err
	}
	if len(zones) > 1 {
		r.warn(l, "%s stands for %d zones, and as with CoreDNS, only the first one (%s) is forwarded; use a server block",
			l.words[1], len(zones), zones[0])
	}

	f := &forwardReader{reader: r, rule: forward.Rule{ServerZone: r.zone, Zone: zones[0], Cache: r.caching()}}
	if err := f.options(l); err != nil {
		return err
	}

	for _, to := range l.words[2:] {
		if err := f.upstream(l, to); err != nil {
			return err
		}
	}

	if len(f.rule.Upstreams) == 0 && f.rule.ResolvConf == "" {
		return l.errorf("no upstream server for %s can be used: minato supports addresses, dns://, tls://, "+
			"/etc/resolv.conf and files of the ConfigMaps", zones[0])
	}
	if r.hidden(&f.rule) {
		r.warn(l, "this forward is never used, because an earlier one handles %s; put this one first, "+
			"or into a server block of its own", f.rule)
	}

	r.c.Server.Forward = append(r.c.Server.Forward, f.rule)
	return nil
}

// hidden reports whether an earlier forward of the server block takes all questions of a rule.
func (r *reader) hidden(rule *forward.Rule) bool {
	for i := range r.c.Server.Forward {
		first := &r.c.Server.Forward[i]
		if first.ServerZone != rule.ServerZone || len(first.Except)+len(first.NextRcodes) > 0 || first.NextOnNoData {
			continue
		}
		labels, ok := strings.CutSuffix(rule.Zone, first.Zone)
		if first.Zone == "." || first.Zone == first.ServerZone || (ok && (labels == "" || strings.HasSuffix(labels, "."))) {
			return true
		}
	}
	return false
}

// upstream adds an upstream server, or those of a file in the format of resolv.conf.
func (f *forwardReader) upstream(l *line, to string) error {
	scheme, rest, ok := strings.Cut(to, "://")
	if !ok {
		scheme = "dns"
		rest = to
	}

	switch scheme {
	case "dns":
		if a, ok := addrPort(rest, 53); ok {
			f.add(l, a, nil)
			return nil
		}
		return f.file(l, rest)
	case "tls":
		return f.secureUpstream(l, to, rest)
	}

	f.warn(l, "%s has no effect, because upstream servers are asked over UDP, TCP or TLS only", to)
	return nil
}

// secureUpstream adds ADDRESS, ADDRESS:PORT, ADDRESS%NAME, ADDRESS%NAME:PORT or [ADDRESS%NAME]:PORT.
func (f *forwardReader) secureUpstream(l *line, to, addr string) error {
	settings := f.tls
	if host, name, ok := strings.Cut(addr, "%"); ok {
		if settings.ServerName != "" {
			return l.errorf("forward: %s has a name of its own, so tls_servername is not allowed", to)
		}
		name, port, _ := strings.Cut(name, ":")
		settings.ServerName = strings.TrimSuffix(name, "]")
		addr = host
		if strings.HasPrefix(host, "[") && !strings.Contains(host, "]") {
			addr += "]"
		}
		if port != "" {
			addr += ":" + port
		}
	}

	a, ok := addrPort(addr, 853)
	if !ok {
		return notAnAddress(l, to)
	}

	f.add(l, a, &settings)
	return nil
}

func notAnAddress(l *line, to string) error {
	return l.errorf("forward: %q is not an address; minato does not look up the names of upstream servers", to)
}

// addrPort reads an address with or without a port.
func addrPort(s string, port uint16) (netip.AddrPort, bool) {
	if a, err := netip.ParseAddrPort(s); err == nil {
		return a, true
	}
	a, err := netip.ParseAddr(strings.Trim(s, "[]"))
	return netip.AddrPortFrom(a, port), err == nil
}

// add adds an upstream server once. secure is nil for one without TLS.
func (f *forwardReader) add(l *line, a netip.AddrPort, secure *forward.TLSConfig) {
	if slices.Contains(f.rule.Upstreams, a) {
		first, was := f.rule.TLS[a]
		if was != (secure != nil) || (was && !strings.EqualFold(first.ServerName, secure.ServerName)) {
			f.warn(l, "upstream server %s is listed twice with different settings for TLS; only the first one is used", a)
		}
		return
	}

	f.rule.Upstreams = append(f.rule.Upstreams, a)
	if secure != nil {
		if f.rule.TLS == nil {
			f.rule.TLS = map[netip.AddrPort]forward.TLSConfig{}
		}
		f.rule.TLS[a] = *secure
	}
}

// file adds the upstream servers of the host's resolv.conf, or of a file in the ConfigMaps.
func (f *forwardReader) file(l *line, name string) error {
	var addrs []netip.AddrPort
	switch text, found := f.files[path.Base(name)]; {
	case path.Clean(name) == "/etc/resolv.conf":
		addrs = f.host.Resolvers.Upstreams
		if len(addrs) == 0 && f.rule.ResolvConf == "" {
			f.rule.ResolvConf = f.host.Resolvers.ResolvConf
			f.rule.ResolvConfIndex = len(f.rule.Upstreams)
		}
	case found:
		addrs = forward.ParseNameservers([]byte(text))
		if len(addrs) == 0 {
			f.warn(l, "file %s has no effect, because it has no line with a nameserver", name)
		}
	case strings.Contains(name, "/"):
		f.warn(l, "%s has no effect, because forward reads only the host's /etc/resolv.conf and files of the ConfigMaps",
			name)
	default:
		return notAnAddress(l, name)
	}

	if len(addrs) > maxUpstreams {
		return l.errorf("file %s has more than %d upstream servers", name, maxUpstreams)
	}

	for _, a := range addrs {
		f.add(l, a, nil)
	}
	return nil
}

// certificates reads "tls", "tls CA", "tls CERT KEY" or "tls CERT KEY CA". The files are keys of the ConfigMaps.
func (f *forwardReader) certificates(s *line) error {
	args := s.words[1:]
	if len(args) > 3 {
		return s.errorf("tls takes at most three files: a certificate, its key, and the certificate authorities")
	}

	texts := make([][]byte, len(args))
	for i, name := range args {
		if text, ok := f.files[path.Base(name)]; ok {
			texts[i] = []byte(strings.TrimPrefix(text, "\ufeff"))
		} else {
			f.warn(s, "file %s is in none of the ConfigMaps, so it has no effect", name)
		}
	}

	f.tls.RootCAs, f.tls.Certificates = nil, nil
	if len(args) >= 2 && texts[0] != nil && texts[1] != nil {
		pair, err := tls.X509KeyPair(texts[0], texts[1])
		if err != nil {
			return s.errorf("tls: read %s and %s: %v", args[0], args[1], err)
		}
		f.tls.Certificates = []tls.Certificate{pair}
	}

	if ca := len(args) - 1; len(args)%2 == 1 && texts[ca] != nil {
		f.tls.RootCAs = x509.NewCertPool()
		if !f.tls.RootCAs.AppendCertsFromPEM(texts[ca]) {
			return s.errorf("tls: file %s contains no certificate", args[ca])
		}
	}
	return nil
}
