package corefile

import (
	"net"
	"slices"
	"strconv"
	"time"
)

// ProcessSettings holds the settings that affect the DNS server's process rather than its answers. They are parsed only
// if Environment.InPod is set.
type ProcessSettings struct {
	HTTPAddrs []string      // addresses of health, ready and prometheus, as HOST:PORT
	Lameduck  time.Duration // how long the server keeps answering after it is told to stop
}

// MaxLameduck caps the lameduck period, so that a pod has some of its grace period left to close connections.
const MaxLameduck = 30 * time.Second

var (
	healthPlugin = plugin{name: "health", parse: httpDirectiveParser(":8080"), doc: healthDoc}
	readyPlugin  = plugin{name: "ready", parse: httpDirectiveParser(":8181"), onRepeat: repeatMerged, doc: healthDoc}
)

const healthDoc = "served by DNS pods, with `lameduck` up to 30 seconds. Agents ignore both, and `minato up` ignores " +
	"their addresses"

var prometheusPlugin = plugin{
	name:     "prometheus",
	parse:    httpDirectiveParser("localhost:9153"),
	onRepeat: repeatMerged,
	doc:      "always on, at port 9153 (agents: 10249). DNS pods also use the directive's address",
}

// httpDirectiveParser returns the parser for a directive that takes an HTTP listen address. defaultAddr is CoreDNS's
// default for that directive.
func httpDirectiveParser(defaultAddr string) func(*parser, *line) error {
	return func(p *parser, l *line) error {
		if p.env.InPod {
			p.parseHTTPDirective(l, defaultAddr)
		}
		return nil
	}
}

// parseHTTPDirective records the listen address of a health, ready or prometheus directive, and the lameduck option of
// health.
func (p *parser) parseHTTPDirective(l *line, defaultAddr string) {
	name := l.words[0]
	process := &p.config.Process
	address := defaultAddr
	if len(l.words) > 1 {
		address = l.words[1]
	}

	_, port, err := net.SplitHostPort(address)
	_, portErr := strconv.ParseUint(port, 10, 16)
	if err != nil || portErr != nil || len(l.words) > 2 {
		p.warn(l, "%s needs one address such as %s, so it has no effect", name, defaultAddr)
	} else if !slices.Contains(process.HTTPAddrs, address) {
		process.HTTPAddrs = append(process.HTTPAddrs, address)
	}

	for _, option := range l.block {
		if name == "health" && option.words[0] == "lameduck" {
			p.parseLameduck(option)
		} else {
			p.warn(option, "option %q of %s is not supported, so it has no effect", option.words[0], name)
		}
	}
}

// parseLameduck parses "lameduck DURATION". The longest duration in the Corefile wins, up to MaxLameduck.
func (p *parser) parseLameduck(l *line) {
	d, err := time.ParseDuration(l.words[len(l.words)-1])
	switch {
	case err != nil || len(l.words) != 2:
		p.warn(l, "lameduck needs one duration such as 5s, so it has no effect")
		return
	case d > MaxLameduck:
		p.warn(l, "lameduck is cut to %s, the longest time for which a pod drains", MaxLameduck)
	}
	p.config.Process.Lameduck = max(p.config.Process.Lameduck, min(d, MaxLameduck))
}
