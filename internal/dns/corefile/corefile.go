// Package corefile converts the ConfigMaps coredns and coredns-custom in kube-system into the settings of a node's DNS
// server, so that stub domains, hosts and rewrites written for CoreDNS keep working.
//
// plugins.go lists the plugins. Each plugin has a file with its parser and its handler. Any other directive causes a
// warning. A Corefile that cannot be parsed is an error, and the previous settings stay active.
//
// This package does not watch the ConfigMaps (see package source) or send DNS messages (see package server).
package corefile

import (
	"errors"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/internal/model"
	"minato/internal/text/caddytree"
)

// Environment describes the cluster and the host that a Corefile is parsed for.
type Environment struct {
	Domain          string       // cluster domain
	Resolvers       forward.Rule // the upstreams that /etc/resolv.conf refers to
	PodsUnavailable bool         // pods are not watched, so "pods verified" matches no pod
	InPod           bool         // the server runs in its own pod, so the Corefile may choose the HTTP ports
	// CoreDNSHasFile reports whether the CoreDNS pod may have a file that is not in the ConfigMaps. If it is nil, the pod
	// has no such files.
	CoreDNSHasFile func(path string) bool
}

// Config is a parsed Corefile.
type Config struct {
	Cluster  dns.Options
	Server   directive.Settings
	Process  ProcessSettings
	Warnings []model.DNSProblem // parts of the Corefile that minato does not support
	Notes    []model.DNSProblem // parts of the Corefile that work in minato, but not in CoreDNS
}

// defaultCorefile is used when there is no Corefile, so that coredns-custom works on its own.
const defaultCorefile = `. {
    errors
    cache 30 {
        prefetch 2
        serve_stale 1h verify 1.8s 30s 5s
    }
    import *.override
    forward . /etc/resolv.conf
}
import *.server
`

// Parse parses the Corefile in text. custom holds the other files of the ConfigMaps, by name. If text is empty but
// custom is not, a built-in Corefile imports the custom files.
func Parse(text string, custom map[string]string, env Environment) (*Config, error) {
	p := &parser{
		env:                 env,
		files:               custom,
		reportedProblems:    map[model.DNSProblem]bool{},
		usesDefaultCorefile: text == "" && len(custom) > 0,
	}
	p.env.Domain = strings.ToLower(strings.Trim(env.Domain, "."))
	if env.CoreDNSHasFile == nil {
		p.env.CoreDNSHasFile = func(string) bool { return false }
	}

	p.config.Cluster.Pods = dns.PodsDisabled // CoreDNS's default
	if p.usesDefaultCorefile {
		text = defaultCorefile
		p.config.Cluster.Pods = dns.PodsInsecure
	}

	tree, err := caddytree.Parse(text, custom)
	if err != nil {
		return nil, err
	}

	// A server block may list several ports, as in "a.org:53 b.org:5353 {". Split it into one block per port.
	var blocks []serverBlock
	for _, b := range convertLines(tree.Servers) {
		keyed, err := p.parseBlockKeys(b)
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, keyed...)
	}

	if len(blocks) == 0 && len(p.config.Warnings) > 0 {
		return nil, errors.New("the Corefile has no server block that can be served: " + p.config.Warnings[0].Text)
	}
	if len(blocks) == 0 {
		return nil, errors.New("the Corefile has no server block")
	}

	p.lintImports(tree)
	p.hasClusterDomain = slices.ContainsFunc(blocks, p.servesClusterDomain)
	if err := p.parsePorts(blocks); err != nil {
		return nil, err
	}
	return &p.config, nil
}

// parser holds the state of one call to Parse.
type parser struct {
	env                 Environment
	files               map[string]string // contents of the ConfigMaps' files, by name
	usesDefaultCorefile bool              // there is no Corefile, so defaultCorefile is parsed
	hasClusterDomain    bool              // some kubernetes directive serves the cluster domain
	config              Config            // the result; config.Server holds the port being parsed
	totalParseCost      int               // in words; limited by maxParseCost

	blockIndexByZone map[string]int               // index into config.Server.Servers, by zone
	steps            map[stepKey]directive.Plugin // the plugins in config.Server.Steps
	blockZones       []string                     // all zones of the current server block
	currentZone      string                       // the zone for which the block is being parsed

	seenDirectives         map[string]bool // directives seen so far in the current server block
	firstKubernetesOptions *string         // the options of the first kubernetes directive
	clusterTTL             *int            // the lowest TTL of cluster names so far
	reportedProblems       map[model.DNSProblem]bool
}

// These limits keep the time to parse any Corefile short.
const (
	// maxParseCost limits the words in all server blocks. A block's words count once for each of its zones.
	maxParseCost = 1 << 20
	// maxDirectives limits the total number of zones and directives.
	maxDirectives = 10_000
	// minDirectiveCost is the minimum parse cost of a directive. With it, maxParseCost also enforces maxDirectives.
	minDirectiveCost = maxParseCost / maxDirectives
)

// parseServerBlock parses the directives of a server block once for each of its zones.
func (p *parser) parseServerBlock(b serverBlock) error {
	p.blockZones = b.zones
	// minato cannot evaluate a view, so it skips the whole block with a warning.
	isView := func(l *line) bool { return l.words[0] == viewPlugin.name }
	if i := slices.IndexFunc(b.block, isView); i >= 0 {
		return viewPlugin.parse(p, b.block[i])
	}

	directives := p.lintLines(b.block, "")
	cost := max(b.parseCost(), len(directives)*minDirectiveCost)
	for _, zone := range p.blockZones {
		p.currentZone = zone
		if err := p.addParseCost(b.line, cost); err != nil {
			return err
		}

		// Create the settings for this zone. If an earlier server block has the same zone, merge into its settings instead.
		p.seenDirectives = map[string]bool{}
		if _, ok := p.blockIndexByZone[p.currentZone]; ok {
			p.warn(b.line, "there is already a server block for %s: minato uses both, but CoreDNS refuses such a Corefile",
				p.currentZone)
		} else {
			p.blockIndexByZone[p.currentZone] = len(p.config.Server.ServerBlocks)
			p.config.Server.ServerBlocks = append(p.config.Server.ServerBlocks,
				directive.BlockSettings{Zone: p.currentZone, Empty: true})
		}

		for _, l := range directives {
			p.currentBlock().Empty = false
			if err := p.parseDirective(l); err != nil {
				return err
			}
		}
		p.updateClusterTTL(b.line)
	}
	return nil
}

// addParseCost adds a number of words to the total parse cost. It fails if the Corefile has become too large.
func (p *parser) addParseCost(l *line, words int) error {
	p.totalParseCost += words
	if p.totalParseCost > maxParseCost {
		return l.errorf("the Corefile is too large: it has more than %d zones and directives or %d words, "+
			"counted once for each zone of their server block", maxDirectives, maxParseCost)
	}
	return nil
}

// currentBlock returns the settings of the server block being parsed.
func (p *parser) currentBlock() *directive.BlockSettings {
	return &p.config.Server.ServerBlocks[p.blockIndexByZone[p.currentZone]]
}

// directiveZones parses the zone arguments of a directive. They default to the zones of the server block.
func (p *parser) directiveZones(l *line, words []string) ([]string, error) {
	if len(words) == 0 {
		return p.blockZones, p.addParseCost(l, len(p.blockZones))
	}
	return l.parseZones(words)
}
