package corefile

import (
	"slices"

	"minato/internal/dns/directive"
)

// plugins has every plugin that minato knows, in CoreDNS's order. A query passes them in this order, in the server and
// in explain. The findings about a Corefile and the table in docs/reference/dns.md come from here too.
var plugins = []plugin{
	diagnosticPlugin("metadata"),
	noopPlugin("multisocket", repeatAllowed),
	noopPlugin("reload", repeatAllowed),
	bufsizePlugin,
	diagnosticPlugin("debug"),
	diagnosticPlugin("trace"),
	readyPlugin,
	healthPlugin,
	diagnosticPlugin("pprof"),
	noopPlugin("shed", repeatAllowed),
	prometheusPlugin,
	errorsPlugin,
	logPlugin,
	noopPlugin("any", repeatAllowed),
	loadbalancePlugin,
	rewritePlugin,
	autopathPlugin,
	aclPlugin,
	cachePlugin,
	templatePlugin,
	hostsPlugin,
	externalZonePlugin("k8s_gateway", 1),
	externalZonePlugin("k8s_external", 1),
	kubernetesPlugin,
	externalZonePlugin("file", 2),
	externalZonePlugin("auto", 1),
	externalZonePlugin("secondary", 1),
	externalZonePlugin("etcd", 1),
	noopPlugin("loop", repeatMerged),
	forwardPlugin,
	proxyPlugin,
	viewPlugin,
}

// plugin describes a directive. One that acts on queries fills in pluginConfig when it reads a line.
type plugin struct {
	name       string
	parse      func(*parser, *line) error
	onRepeat   repeatPolicy
	takesZones bool
	doc        string // for the reference
}

// repeatPolicy says what a second directive of the same name in a server block means.
type repeatPolicy uint8

const (
	repeatAllowed   repeatPolicy = iota
	repeatMerged                 // CoreDNS refuses it, and minato loses nothing
	repeatOverrides              // CoreDNS refuses it, and its options replace earlier ones
)

// pluginIndex returns the index of a plugin, or -1.
func pluginIndex(name string) int {
	return slices.IndexFunc(plugins, func(p plugin) bool { return p.name == name })
}

func lookupPlugin(name string) plugin {
	if i := pluginIndex(name); i >= 0 {
		return plugins[i]
	}
	return plugin{name: name, parse: (*parser).warnUnsupported}
}

// PluginOrder returns the names of the plugins.
func PluginOrder() (names []string) {
	for _, p := range plugins {
		names = append(names, p.name)
	}
	return names
}

func (r *parser) parseDirective(l *line) error {
	p := lookupPlugin(l.words[0])
	switch {
	case r.seenDirectives[p.name] && p.onRepeat == repeatOverrides:
		r.warn(l, "this server block already has a %s: minato uses the options of the last one, "+
			"but CoreDNS refuses such a Corefile", p.name)
	case r.seenDirectives[p.name] && p.onRepeat == repeatMerged:
		r.noteDifference(l, "this server block already has a %s: minato accepts both, but CoreDNS refuses such a Corefile", p.name)
	}
	r.seenDirectives[p.name] = true
	return p.parse(r, l)
}

// stepKey names a plugin in the server block of a zone.
type stepKey struct{ zone, plugin string }

// pluginConfig returns the settings of a plugin in the server block being read. The first call adds it to the chain.
func pluginConfig[T directive.Plugin](r *parser, name string, empty T) T {
	key := stepKey{r.zone, name}
	if r.steps[key] == nil {
		r.steps[key] = empty
		r.config.Server.Steps = append(r.config.Server.Steps, directive.Step{ServerZone: r.zone, Name: name, Plugin: empty})
	}
	return r.steps[key].(T)
}

// compileRules compiles each rule of a plugin, and returns a Handler that decides with all of them.
func compileRules[Rule, Compiled any](rules []Rule, compile func(Rule) (Compiled, error),
	decide func([]Compiled, *directive.Query) directive.Action) (_ directive.Handler, err error) {
	compiled := make([]Compiled, len(rules))
	for i, rule := range rules {
		if compiled[i], err = compile(rule); err != nil {
			return nil, err
		}
	}
	return func(q *directive.Query) directive.Action { return decide(compiled, q) }, nil
}

func sortSteps(steps []directive.Step) {
	slices.SortStableFunc(steps, func(a, b directive.Step) int { return pluginIndex(a.Name) - pluginIndex(b.Name) })
}
