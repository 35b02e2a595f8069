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
	name:  "forward",
	parse: (*parser).parseForward,
	doc: "all options except `resolver` and `doh_method`. [Upstreams](#upstreams) can use `tls://`, but not " +
		"`https://`, `quic://` or host names",
}

var proxyPlugin = plugin{
	name:  "proxy",
	parse: (*parser).parseProxy,
	doc:   "like `forward`, without options",
}

// parseProxy parses the obsolete proxy directive like a forward directive. proxy had different options and kinds of
// upstreams, so it is reported as unsupported if it has options or is not also a valid forward.
func (p *parser) parseProxy(l *line) error {
	if len(l.block) > 0 {
		return p.warnUnsupported(l)
	}
	if err := p.parseForward(l); err != nil {
		return p.warnUnsupported(l)
	}

	p.noteDifference(l, "proxy is obsolete: minato reads it as forward, but CoreDNS 1.5 and later refuse it")
	return nil
}

// maxUpstreams limits the upstream servers of one forward. CoreDNS allows 15.
const maxUpstreams = 100

// forwardParser builds the rule for one forward directive.
type forwardParser struct {
	*parser
	rule forward.Rule
	tls  forward.TLSConfig // shared by all upstreams that use TLS
}

// parseForward parses "forward ZONE UPSTREAM..." and its options.
func (p *parser) parseForward(l *line) error {
	if len(l.words) < 3 {
		return l.errorf("forward needs a zone and an upstream server")
	}
	if len(l.words) > 2+maxUpstreams {
		return l.errorf("forward has more than %d upstream servers", maxUpstreams)
	}

	zones, err := l.parseZones(l.words[1:2])
	if err != nil {
		return err
	}
	if len(zones) > 1 {
		p.warn(l, "%s stands for %d zones, and as with CoreDNS, only the first one (%s) is forwarded; use a server block",
			l.words[1], len(zones), zones[0])
	}

	f := &forwardParser{parser: p, rule: forward.Rule{ServerZone: p.currentZone, Zone: zones[0], Cache: p.currentCache()}}
	if err := f.parseOptions(l); err != nil {
		return err
	}

	for _, to := range l.words[2:] {
		if err := f.parseUpstream(l, to); err != nil {
			return err
		}
	}

	if len(f.rule.Upstreams) == 0 && f.rule.ResolvConf == "" {
		return l.errorf("no upstream server for %s can be used: minato supports addresses, dns://, tls://, "+
			"/etc/resolv.conf and files of the ConfigMaps", zones[0])
	}
	if p.isShadowed(&f.rule) {
		p.warn(l, "this forward is never used, because an earlier one handles %s; put this one first, "+
			"or into a server block of its own", f.rule)
	}

	p.config.Server.Forward = append(p.config.Server.Forward, f.rule)
	return nil
}

// isShadowed reports whether an earlier forward in the same server block handles every query that rule would match.
func (p *parser) isShadowed(rule *forward.Rule) bool {
	for i := range p.config.Server.Forward {
		earlier := &p.config.Server.Forward[i]
		passesQueriesOn := len(earlier.Except) > 0 || len(earlier.NextRcodes) > 0 || earlier.NextOnNoData
		if earlier.ServerZone != rule.ServerZone || passesQueriesOn {
			continue
		}

		// An earlier forward takes all of this rule's queries if it is for the whole server block, for the same zone, or for
		// a parent zone. For example, "forward example.org" shadows a later "forward a.example.org".
		prefix, hasSuffix := strings.CutSuffix(rule.Zone, earlier.Zone)
		coversZone := hasSuffix && (prefix == "" || strings.HasSuffix(prefix, "."))
		if earlier.Zone == "." || earlier.Zone == earlier.ServerZone || coversZone {
			return true
		}
	}
	return false
}

// parseUpstream adds one upstream argument to the rule. The argument is an address, or a file in resolv.conf format.
func (f *forwardParser) parseUpstream(l *line, upstream string) error {
	scheme, rest, ok := strings.Cut(upstream, "://")
	if !ok {
		scheme = "dns"
		rest = upstream
	}

	switch scheme {
	case "dns":
		if a, ok := parseAddrPort(rest, 53); ok {
			f.addUpstream(l, a, nil)
			return nil
		}
		return f.addUpstreamsFromFile(l, rest)
	case "tls":
		return f.parseTLSUpstream(l, upstream, rest)
	}

	f.warn(l, "%s has no effect, because upstream servers are asked over UDP, TCP or TLS only", upstream)
	return nil
}

// parseTLSUpstream adds a tls:// upstream to the rule. addr is ADDRESS, ADDRESS:PORT, ADDRESS%NAME, ADDRESS%NAME:PORT
// or [ADDRESS%NAME]:PORT.
func (f *forwardParser) parseTLSUpstream(l *line, upstream, addr string) error {
	settings := f.tls
	// Extract the TLS server name: "[::1%dns.example]:853" becomes the name "dns.example" and the address "[::1]:853".
	if host, name, ok := strings.Cut(addr, "%"); ok {
		if settings.ServerName != "" {
			return l.errorf("forward: %s has a name of its own, so tls_servername is not allowed", upstream)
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

	a, ok := parseAddrPort(addr, 853)
	if !ok {
		return notAnAddressError(l, upstream)
	}

	f.addUpstream(l, a, &settings)
	return nil
}

func notAnAddressError(l *line, upstream string) error {
	return l.errorf("forward: %q is not an address; minato does not look up the names of upstream servers", upstream)
}

// parseAddrPort parses an IP address with an optional port.
func parseAddrPort(s string, defaultPort uint16) (netip.AddrPort, bool) {
	if a, err := netip.ParseAddrPort(s); err == nil {
		return a, true
	}
	a, err := netip.ParseAddr(strings.Trim(s, "[]"))
	return netip.AddrPortFrom(a, defaultPort), err == nil
}

// addUpstream adds an upstream server to the rule, unless it is already listed. tlsConfig is nil for plain DNS.
func (f *forwardParser) addUpstream(l *line, addr netip.AddrPort, tlsConfig *forward.TLSConfig) {
	if slices.Contains(f.rule.Upstreams, addr) {
		first, hadTLS := f.rule.TLS[addr]
		tlsDiffers := hadTLS != (tlsConfig != nil) || (hadTLS && !strings.EqualFold(first.ServerName, tlsConfig.ServerName))
		if tlsDiffers {
			f.warn(l, "upstream server %s is listed twice with different settings for TLS; only the first one is used", addr)
		}
		return
	}

	f.rule.Upstreams = append(f.rule.Upstreams, addr)
	if tlsConfig != nil {
		if f.rule.TLS == nil {
			f.rule.TLS = map[netip.AddrPort]forward.TLSConfig{}
		}
		f.rule.TLS[addr] = *tlsConfig
	}
}

// addUpstreamsFromFile adds the upstream servers of the host's resolv.conf, or of a file in the ConfigMaps.
func (f *forwardParser) addUpstreamsFromFile(l *line, name string) error {
	var addrs []netip.AddrPort
	text, inConfigMaps := f.files[path.Base(name)]
	switch {
	case path.Clean(name) == "/etc/resolv.conf":
		addrs = f.env.Resolvers.Upstreams
		// If the host's resolvers are given as a file instead of addresses, the forwarder reads that file at run time. Record
		// where in the list of upstreams its nameservers belong.
		if len(addrs) == 0 && f.rule.ResolvConf == "" {
			f.rule.ResolvConf = f.env.Resolvers.ResolvConf
			f.rule.ResolvConfIndex = len(f.rule.Upstreams)
		}
	case inConfigMaps:
		addrs = forward.ParseNameservers([]byte(text))
		if len(addrs) == 0 {
			f.warn(l, "file %s has no effect, because it has no line with a nameserver", name)
		}
	case strings.Contains(name, "/"):
		f.warn(l, "%s has no effect, because forward reads only the host's /etc/resolv.conf and files of the ConfigMaps",
			name)
	default:
		return notAnAddressError(l, name)
	}

	if len(addrs) > maxUpstreams {
		return l.errorf("file %s has more than %d upstream servers", name, maxUpstreams)
	}

	for _, a := range addrs {
		f.addUpstream(l, a, nil)
	}
	return nil
}

// parseTLSOption parses "tls", "tls CA", "tls CERT KEY" or "tls CERT KEY CA". The files are keys of the ConfigMaps.
func (f *forwardParser) parseTLSOption(option *line) error {
	args := option.words[1:]
	if len(args) > 3 {
		return option.errorf("tls takes at most three files: a certificate, its key, and the certificate authorities")
	}

	texts := make([][]byte, len(args))
	for i, name := range args {
		if text, ok := f.files[path.Base(name)]; ok {
			texts[i] = []byte(strings.TrimPrefix(text, "\ufeff"))
		} else {
			f.warn(option, "file %s is in none of the ConfigMaps, so it has no effect", name)
		}
	}

	// A later tls option replaces an earlier one. texts[i] is nil if the i-th file was not found.
	f.tls.RootCAs = nil
	f.tls.Certificates = nil
	if len(args) >= 2 && texts[0] != nil && texts[1] != nil {
		pair, err := tls.X509KeyPair(texts[0], texts[1])
		if err != nil {
			return option.errorf("tls: read %s and %s: %v", args[0], args[1], err)
		}
		f.tls.Certificates = []tls.Certificate{pair}
	}

	hasCA := len(args)%2 == 1 // "tls CA" or "tls CERT KEY CA"; the CA is always last
	if ca := len(args) - 1; hasCA && texts[ca] != nil {
		f.tls.RootCAs = x509.NewCertPool()
		if !f.tls.RootCAs.AppendCertsFromPEM(texts[ca]) {
			return option.errorf("tls: file %s contains no certificate", args[ca])
		}
	}
	return nil
}
