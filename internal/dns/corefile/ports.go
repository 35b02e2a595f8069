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

// serverBlock is a server block with the zones that it has on one port.
type serverBlock struct {
	*line
	port  uint16
	zones []string
}

// has reports whether a block has a directive or option.
func (l *line) has(name string) bool {
	return slices.ContainsFunc(l.block, func(d *line) bool { return d.words[0] == name })
}

// keys reads the zones and ports of a server block, and warns about those that cannot be served.
func (r *reader) keys(b *line) (out []serverBlock, err error) {
	for _, key := range b.words {
		scheme, rest, ok := strings.Cut(strings.ToLower(key), "://")
		if !ok {
			scheme, rest = "dns", scheme
		}

		if v := caddytree.FirstEnvVar(key); v != "" {
			r.warn(b, "minato does not know CoreDNS's environment variable %s, so %s is not served", v, key)
			continue
		} else if scheme != "dns" {
			r.warn(b, "%s has no effect, because only plain DNS is served", key)
			continue
		}

		port := uint64(53)
		if _, text, ok := strings.Cut(rest[strings.LastIndex(rest, "/")+1:], ":"); ok {
			if port, err = strconv.ParseUint(text, 10, 16); err != nil {
				return nil, b.errorf("%s: %q is not a port", key, text)
			}
		}

		zones, err := b.zones([]string{key})
		if err != nil {
			return nil, err
		}
		if err := r.spend(b, len(zones)*workOfDirective); err != nil {
			return nil, err
		}

		i := slices.IndexFunc(out, func(s serverBlock) bool { return s.port == uint16(port) })
		if i < 0 {
			i = len(out)
			out = append(out, serverBlock{line: b, port: uint16(port)})
		}
		out[i].zones = append(out[i].zones, zones...)
	}
	return out, nil
}

// clientPort guesses the port at which the cluster's clients reach CoreDNS: the targetPort of its Service. Some
// distributions use 5353 or 8053.
func clientPort(blocks []serverBlock) uint16 {
	rank := func(b serverBlock) int {
		cluster := b.has("kubernetes")
		root := slices.Contains(b.zones, ".")
		return slices.Index([]bool{b.port == 53 && (cluster || root), cluster, root, b.port == 53, true}, true)
	}
	return slices.MinFunc(blocks, func(a, b serverBlock) int { return cmp.Compare(rank(a), rank(b)) }).port
}

// maxPorts limits the sockets and caches that a Corefile can ask for.
const maxPorts = 16

// ports reads the server blocks that clients reach, and those on other ports to which forwards lead.
func (r *reader) ports(blocks []serverBlock) error {
	byPort := map[uint16][]serverBlock{}
	main := clientPort(blocks)
	for _, b := range blocks {
		byPort[b.port] = append(byPort[b.port], b)
		if len(byPort) > maxPorts {
			return b.errorf("the server blocks have more than %d ports", maxPorts)
		}
	}

	read := map[uint16]directive.Settings{}
	asked := map[uint16]bool{}
	for queue := []uint16{main}; len(queue) > 0; queue = queue[1:] {
		port := queue[0]
		if _, done := read[port]; done {
			continue
		}

		r.c.Server = directive.Settings{}
		r.servers = map[string]int{}
		r.steps = map[stepKey]directive.Plugin{}
		for _, b := range byPort[port] {
			if err := r.server(b); err != nil {
				return err
			}
		}

		r.completeServers(byPort[port], port == main)
		sortSteps(r.c.Server.Steps)
		for _, to := range r.ownUpstreams(byPort, port) {
			asked[to], queue = true, append(queue, to)
		}
		read[port] = r.c.Server
	}

	for _, b := range blocks {
		if _, done := read[b.port]; !done {
			r.warn(b.line, "the server block %s has no effect on port %d: clients get the server blocks of port %d, "+
				"and no forward leads to 127.0.0.1:%[2]d", strings.Join(b.words, " "), b.port, main)
		}
	}

	r.c.Server = read[main]
	maps.DeleteFunc(read, func(port uint16, _ directive.Settings) bool { return !asked[port] })
	if len(read) > 0 {
		r.c.Server.Ports = read
	}
	return nil
}

// ownUpstreams returns the Corefile's own ports to which the forwards of a port lead, and gives them one spelling. A
// forward to the same port counts only after a rewrite. Otherwise it would be a loop, and must mean a resolver of the
// host.
func (r *reader) ownUpstreams(byPort map[uint16][]serverBlock, from uint16) (ports []uint16) {
	localhost := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	for _, f := range r.c.Server.Forward {
		rewrites := r.steps[stepKey{f.ServerZone, rewritePlugin.name}] != nil
		for i, u := range f.Upstreams {
			local := u.Addr() == localhost || u.Addr() == netip.IPv6Loopback()
			if _, secure := f.TLS[u]; !secure && byPort[u.Port()] != nil &&
				((u.Port() != from && u.Addr().IsLoopback()) || (local && rewrites)) {
				f.Upstreams[i], ports = netip.AddrPortFrom(localhost, u.Port()), append(ports, u.Port())
			}
		}
	}
	return ports
}
