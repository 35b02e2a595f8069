// Package corefile turns the ConfigMaps coredns and coredns-custom of kube-system into the settings of a node's DNS
// server, so that stub domains, hosts and rewrites made for CoreDNS go on working.
//
// plugins.go lists the plugins, and each has a file with its parser and its handler. Any other directive causes a
// warning. A text that cannot be read is an error, and the earlier settings stay in force.
//
// It watches nothing (package source does) and sends no messages (package server does).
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

// Environment is what a Corefile does not say: the cluster that it is for, and the resolvers of the machine.
type Environment struct {
	Domain          string       // cluster domain
	Resolvers       forward.Rule // for /etc/resolv.conf
	PodsUnavailable bool         // nobody knows the pods, so "pods verified" finds none
	InPod           bool         // the server has a pod of its own, so the Corefile can choose its HTTP ports
	// CoreDNSHasFile reports whether the pod of CoreDNS may have a file that the ConfigMaps lack. nil: it has none.
	CoreDNSHasFile func(path string) bool
}

// Config is what a Corefile says.
type Config struct {
	Cluster  dns.Options
	Server   directive.Settings
	Process  ProcessSettings
	Warnings []model.DNSProblem // about what is not supported
	Notes    []model.DNSProblem // about what works here, but not with CoreDNS
}

// defaultCorefile stands in for a missing Corefile, so that coredns-custom works alone.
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

// Parse reads a Corefile and the other files of the ConfigMaps, which are keyed by name. If there are only such files,
// the built-in settings import them.
func Parse(text string, custom map[string]string, env Environment) (*Config, error) {
	r := &parser{env: env, files: custom, reportedProblems: map[model.DNSProblem]bool{}, usesDefault: text == "" && len(custom) > 0}
	r.env.Domain = strings.ToLower(strings.Trim(env.Domain, "."))
	if env.CoreDNSHasFile == nil {
		r.env.CoreDNSHasFile = func(string) bool { return false }
	}

	r.config.Cluster.Pods = dns.PodsDisabled // CoreDNS's default
	if r.usesDefault {
		text = defaultCorefile
		r.config.Cluster.Pods = dns.PodsInsecure
	}

	tree, err := caddytree.Parse(text, custom)
	if err != nil {
		return nil, err
	}

	var blocks []serverBlock
	for _, b := range convertLines(tree.Servers) {
		keyed, err := r.parseBlockKeys(b)
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, keyed...)
	}

	if len(blocks) == 0 && len(r.config.Warnings) > 0 {
		return nil, errors.New("the Corefile has no server block that can be served: " + r.config.Warnings[0].Text)
	} else if len(blocks) == 0 {
		return nil, errors.New("the Corefile has no server block")
	}

	r.lintImports(tree)
	r.hasClusterDomain = slices.ContainsFunc(blocks, r.servesClusterDomain)
	if err := r.parsePorts(blocks); err != nil {
		return nil, err
	}
	return &r.config, nil
}

// parser builds a Config.
type parser struct {
	env              Environment
	files            map[string]string // of the ConfigMaps, by their names
	usesDefault      bool              // nobody has written the Corefile
	hasClusterDomain bool              // a kubernetes directive has the cluster domain
	config           Config            // Server has the settings of the port being read
	workUsed         int               // words read so far

	serverIndex map[string]int               // index in c.Server.Servers, by zone
	steps       map[stepKey]directive.Plugin // those in c.Server.Steps
	blockZones  []string                     // the zones of the server block being read
	zone        string                       // one of them

	seenDirectives   map[string]bool // directives of this server block so far
	firstKubeOptions *string         // the options of the first kubernetes directive
	clusterTTL       *int            // the lowest so far
	reportedProblems map[model.DNSProblem]bool
}

// maxWork limits the words of all server blocks, each counted once for each of its zones. Together with the limit on
// zones and directives, it keeps the time for any Corefile short.
const (
	maxWork       = 1 << 20
	maxDirectives = 10_000

	minDirectiveWork = maxWork / maxDirectives // the least; a zone of a server block counts as much
)

// parseServerBlock reads one server block, for each of its zones.
func (r *parser) parseServerBlock(b serverBlock) error {
	r.blockZones = b.zones
	if i := slices.IndexFunc(b.block, func(l *line) bool { return l.words[0] == viewPlugin.name }); i >= 0 {
		return viewPlugin.parse(r, b.block[i])
	}

	directives := r.lintLines(b.block, "")
	cost := max(b.parseCost(), len(directives)*minDirectiveWork)
	for _, r.zone = range r.blockZones {
		if err := r.chargeWork(b.line, cost); err != nil {
			return err
		}

		r.seenDirectives = map[string]bool{}
		if _, ok := r.serverIndex[r.zone]; ok {
			r.warn(b.line, "there is already a server block for %s: minato uses both, but CoreDNS refuses such a Corefile",
				r.zone)
		} else {
			r.serverIndex[r.zone] = len(r.config.Server.Servers)
			r.config.Server.Servers = append(r.config.Server.Servers, directive.BlockSettings{Zone: r.zone, Empty: true})
		}

		for _, l := range directives {
			r.currentBlock().Empty = false
			if err := r.parseDirective(l); err != nil {
				return err
			}
		}
		r.updateClusterTTL(b.line)
	}
	return nil
}

// chargeWork counts words against maxWork.
func (r *parser) chargeWork(l *line, words int) error {
	r.workUsed += words
	if r.workUsed > maxWork {
		return l.errorf("the Corefile is too large: it has more than %d zones and directives or %d words, "+
			"counted once for each zone of their server block", maxDirectives, maxWork)
	}
	return nil
}

// currentBlock returns the settings of the server block being read.
func (r *parser) currentBlock() *directive.BlockSettings {
	return &r.config.Server.Servers[r.serverIndex[r.zone]]
}

// directiveZones reads the zones of a directive. Without any, they are those of the server block.
func (r *parser) directiveZones(l *line, words []string) ([]string, error) {
	if len(words) == 0 {
		return r.blockZones, r.chargeWork(l, len(r.blockZones))
	}
	return l.parseZones(words)
}
