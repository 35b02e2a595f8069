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

// builtin stands in for a missing Corefile, so that coredns-custom works alone.
const builtin = `. {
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
func Parse(text string, custom map[string]string, host Environment) (*Config, error) {
	r := &reader{host: host, files: custom, warned: map[model.DNSProblem]bool{}, builtin: text == "" && len(custom) > 0}
	r.host.Domain = strings.ToLower(strings.Trim(host.Domain, "."))
	if host.CoreDNSHasFile == nil {
		r.host.CoreDNSHasFile = func(string) bool { return false }
	}

	r.c.Cluster.Pods = dns.PodsDisabled // CoreDNS's default
	if r.builtin {
		text = builtin
		r.c.Cluster.Pods = dns.PodsInsecure
	}

	tree, err := caddytree.Parse(text, custom)
	if err != nil {
		return nil, err
	}

	var blocks []serverBlock
	for _, b := range lines(tree.Servers) {
		keyed, err := r.keys(b)
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, keyed...)
	}

	if len(blocks) == 0 && len(r.c.Warnings) > 0 {
		return nil, errors.New("the Corefile has no server block that can be served: " + r.c.Warnings[0].Text)
	} else if len(blocks) == 0 {
		return nil, errors.New("the Corefile has no server block")
	}

	r.imports(tree)
	r.namesCluster = slices.ContainsFunc(blocks, r.hasCluster)
	if err := r.ports(blocks); err != nil {
		return nil, err
	}
	return &r.c, nil
}

// reader builds a Config.
type reader struct {
	host         Environment
	files        map[string]string // of the ConfigMaps, by their names
	builtin      bool              // nobody has written the Corefile
	namesCluster bool              // a kubernetes directive has the cluster domain
	c            Config            // Server has the settings of the port being read
	work         int               // words read so far

	servers map[string]int               // index in c.Server.Servers, by zone
	steps   map[stepKey]directive.Plugin // those in c.Server.Steps
	block   []string                     // the zones of the server block being read
	zone    string                       // one of them

	once       map[string]bool // directives of this server block so far
	kubeOption *string         // the options of the first kubernetes directive
	clusterTTL *int            // the lowest so far
	warned     map[model.DNSProblem]bool
}

// maxWork limits the words of all server blocks, each counted once for each of its zones. Together with the limit on
// zones and directives, it keeps the time for any Corefile short.
const (
	maxWork       = 1 << 20
	maxDirectives = 10_000

	workOfDirective = maxWork / maxDirectives // the least; a zone of a server block counts as much
)

// server reads one server block, for each of its zones.
func (r *reader) server(b serverBlock) error {
	r.block = b.zones
	if i := slices.IndexFunc(b.block, func(l *line) bool { return l.words[0] == viewPlugin.name }); i >= 0 {
		return viewPlugin.read(r, b.block[i])
	}

	directives := r.usable(b.block, "")
	size := max(b.size(), len(directives)*workOfDirective)
	for _, r.zone = range r.block {
		if err := r.spend(b.line, size); err != nil {
			return err
		}

		r.once = map[string]bool{}
		if _, ok := r.servers[r.zone]; ok {
			r.warn(b.line, "there is already a server block for %s: minato uses both, but CoreDNS refuses such a Corefile",
				r.zone)
		} else {
			r.servers[r.zone] = len(r.c.Server.Servers)
			r.c.Server.Servers = append(r.c.Server.Servers, directive.BlockSettings{Zone: r.zone, Empty: true})
		}

		for _, l := range directives {
			r.current().Empty = false
			if err := r.directive(l); err != nil {
				return err
			}
		}
		r.shareTTL(b.line)
	}
	return nil
}

// spend counts words against maxWork.
func (r *reader) spend(l *line, words int) error {
	r.work += words
	if r.work > maxWork {
		return l.errorf("the Corefile is too large: it has more than %d zones and directives or %d words, "+
			"counted once for each zone of their server block", maxDirectives, maxWork)
	}
	return nil
}

// current returns the settings of the server block being read.
func (r *reader) current() *directive.BlockSettings { return &r.c.Server.Servers[r.servers[r.zone]] }

// origins reads the zones of a directive. Without any, they are those of the server block.
func (r *reader) origins(l *line, words []string) ([]string, error) {
	if len(words) == 0 {
		return r.block, r.spend(l, len(r.block))
	}
	return l.zones(words)
}
