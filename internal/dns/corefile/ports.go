package corefile

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/dns/directive"
	"minato/internal/text/caddytree"
)

// serverBlock is a server block, restricted to the zones that it serves on one port.
type serverBlock struct {
	*line
	port  uint16
	zones []string
}

// hasDirective reports whether the block of l contains the named directive or option.
func (l *line) hasDirective(name string) bool {
	return slices.ContainsFunc(l.block, func(d *line) bool { return d.words[0] == name })
}

// parseBlockKeys parses the keys of a server block, such as "example.org:53", and returns one serverBlock per port. It
// warns about keys that cannot be served.
func (p *parser) parseBlockKeys(b *line) (blocks []serverBlock, err error) {
	for _, key := range b.words {
		scheme, rest, ok := strings.Cut(strings.ToLower(key), "://")
		if !ok {
			scheme, rest = "dns", scheme // without "://", Cut returns the whole key as its first result
		}

		if v := caddytree.FirstEnvVar(key); v != "" {
			p.warn(b, "minato does not know CoreDNS's environment variable %s, so %s is not served", v, key)
			continue
		}
		if scheme != "dns" {
			p.warn(b, "%s has no effect, because only plain DNS is served", key)
			continue
		}

		port := uint64(53)
		afterSlash := rest[strings.LastIndex(rest, "/")+1:] // skips the colons of an IPv6 CIDR
		if _, text, ok := strings.Cut(afterSlash, ":"); ok {
			if port, err = strconv.ParseUint(text, 10, 16); err != nil {
				return nil, b.errorf("%s: %q is not a port", key, text)
			}
		}

		zones, err := b.parseZones([]string{key})
		if err != nil {
			return nil, err
		}
		if err := p.addParseCost(b, len(zones)*minDirectiveCost); err != nil {
			return nil, err
		}

		i := slices.IndexFunc(blocks, func(s serverBlock) bool { return s.port == uint16(port) })
		if i < 0 {
			i = len(blocks)
			blocks = append(blocks, serverBlock{line: b, port: uint16(port)})
		}
		blocks[i].zones = append(blocks[i].zones, zones...)
	}
	return blocks, nil
}

// guessClientPort guesses the port at which the cluster's clients reach CoreDNS: the targetPort of its Service. Some
// distributions use 5353 or 8053.
func guessClientPort(blocks []serverBlock) uint16 {
	// Rank each block by how likely it is to serve the cluster's clients. 0 is the most likely.
	rank := func(b serverBlock) int {
		hasKubernetes := b.hasDirective("kubernetes")
		servesRoot := slices.Contains(b.zones, ".")
		switch {
		case b.port == 53 && (hasKubernetes || servesRoot):
			return 0
		case hasKubernetes:
			return 1
		case servesRoot:
			return 2
		case b.port == 53:
			return 3
		}
		return 4
	}
	return slices.MinFunc(blocks, func(a, b serverBlock) int { return cmp.Compare(rank(a), rank(b)) }).port
}

// maxPorts limits the ports in a Corefile, and with them the number of sockets and caches.
const maxPorts = 16

// parsePorts parses the server blocks on the client port, and on every other port that is reachable from it through a
// forward to localhost. It warns about the remaining blocks.
func (p *parser) parsePorts(blocks []serverBlock) error {
	byPort := map[uint16][]serverBlock{}
	clientPort := guessClientPort(blocks)
	for _, b := range blocks {
		byPort[b.port] = append(byPort[b.port], b)
		if len(byPort) > maxPorts {
			return b.errorf("the server blocks have more than %d ports", maxPorts)
		}
	}

	// Parse the port that clients query. Then parse each port that a forward to localhost points to, and so on.
	settingsByPort := map[uint16]directive.Settings{}
	forwardedTo := map[uint16]bool{}
	for queue := []uint16{clientPort}; len(queue) > 0; queue = queue[1:] {
		port := queue[0]
		if _, done := settingsByPort[port]; done {
			continue
		}

		// Reset the parser's per-port state.
		p.config.Server = directive.Settings{}
		p.blockIndexByZone = map[string]int{}
		p.steps = map[stepKey]directive.Plugin{}
		for _, b := range byPort[port] {
			if err := p.parseServerBlock(b); err != nil {
				return err
			}
		}

		p.addImplicitSettings(byPort[port], port == clientPort)
		sortSteps(p.config.Server.Steps)
		for _, to := range p.resolveLocalUpstreams(byPort, port) {
			forwardedTo[to] = true
			queue = append(queue, to)
		}
		settingsByPort[port] = p.config.Server
	}

	for _, b := range blocks {
		if _, done := settingsByPort[b.port]; !done {
			p.warn(b.line, "the server block %s has no effect on port %d: clients get the server blocks of port %d, "+
				"and no forward leads to 127.0.0.1:%[2]d", strings.Join(b.words, " "), b.port, clientPort)
		}
	}

	// Return the settings of the port that clients query. Attach those of the ports that it reaches through forwards.
	p.config.Server = settingsByPort[clientPort]
	maps.DeleteFunc(settingsByPort, func(port uint16, _ directive.Settings) bool { return !forwardedTo[port] })
	if len(settingsByPort) > 0 {
		p.config.Server.Ports = settingsByPort
	}
	return nil
}

// resolveLocalUpstreams finds forwards to the Corefile's own ports, as in "forward . 127.0.0.1:5353". It normalizes
// their addresses to 127.0.0.1, and returns the ports.
//
// from is the port being parsed. A forward back to that port would loop, unless its server block rewrites the query.
// Without a rewrite, such an upstream is assumed to be a resolver on the host, and is left unchanged.
func (p *parser) resolveLocalUpstreams(byPort map[uint16][]serverBlock, from uint16) (ports []uint16) {
	localhost := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	for _, rule := range p.config.Server.Forward {
		hasRewrite := p.steps[stepKey{zone: rule.ServerZone, plugin: rewritePlugin.name}] != nil
		for i, upstream := range rule.Upstreams {
			addr, port := upstream.Addr(), upstream.Port()
			if _, usesTLS := rule.TLS[upstream]; usesTLS || byPort[port] == nil {
				continue
			}

			isLocalhost := addr == localhost || addr == netip.IPv6Loopback()
			isOtherLocalPort := port != from && addr.IsLoopback()
			if isOtherLocalPort || (isLocalhost && hasRewrite) {
				rule.Upstreams[i] = netip.AddrPortFrom(localhost, port)
				ports = append(ports, port)
			}
		}
	}
	return ports
}
