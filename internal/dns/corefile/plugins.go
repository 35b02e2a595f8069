package corefile

import (
	"slices"

	"minato/internal/dns/directive"
)

// plugins lists every plugin that minato knows, in CoreDNS's order. A query passes through them in this order, both in
// the server and in explain. The list is also the source of Corefile warnings and of the table in
// docs/reference/dns.md.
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

// plugin describes a Corefile directive. If the plugin acts on queries, its parse function calls findOrAddPlugin to
// store its settings.
type plugin struct {
	name       string
	parse      func(*parser, *line) error
	onRepeat   repeatPolicy
	takesZones bool
	doc        string // text for the reference documentation
}

// repeatPolicy says how a directive that appears twice in one server block is treated.
type repeatPolicy uint8

const (
	repeatAllowed   repeatPolicy = iota
	repeatMerged                 // CoreDNS rejects the repeat; minato merges both
	repeatOverrides              // CoreDNS rejects the repeat; minato uses the later options
)

// pluginIndex returns the position of the named plugin in plugins, or -1 if it is unknown.
func pluginIndex(name string) int {
	return slices.IndexFunc(plugins, func(p plugin) bool { return p.name == name })
}

// lookupPlugin returns the named plugin. For an unknown name, it returns a plugin that only warns.
func lookupPlugin(name string) plugin {
	if i := pluginIndex(name); i >= 0 {
		return plugins[i]
	}
	return plugin{name: name, parse: (*parser).warnUnsupported}
}

// PluginOrder returns the names of all plugins, in the order in which they handle a query.
func PluginOrder() (names []string) {
	for _, p := range plugins {
		names = append(names, p.name)
	}
	return names
}

// parseDirective passes a directive to the parser of its plugin. It reports repeats that CoreDNS would reject.
func (p *parser) parseDirective(l *line) error {
	plug := lookupPlugin(l.words[0])
	switch {
	case p.seenDirectives[plug.name] && plug.onRepeat == repeatOverrides:
		p.warn(l, "this server block already has a %s: minato uses the options of the last one, "+
			"but CoreDNS refuses such a Corefile", plug.name)
	case p.seenDirectives[plug.name] && plug.onRepeat == repeatMerged:
		p.noteDifference(l, "this server block already has a %s: minato accepts both, but CoreDNS refuses such a Corefile",
			plug.name)
	}

	p.seenDirectives[plug.name] = true
	return plug.parse(p, l)
}

// stepKey identifies a plugin in the server block of a zone.
type stepKey struct{ zone, plugin string }

// findOrAddPlugin returns the settings of the named plugin in the current server block. If the block does not have the
// plugin yet, it adds the plugin with the settings in initial.
func findOrAddPlugin[T directive.Plugin](p *parser, name string, initial T) T {
	key := stepKey{zone: p.currentZone, plugin: name}
	if p.steps[key] == nil {
		p.steps[key] = initial
		p.config.Server.Steps = append(p.config.Server.Steps, directive.Step{
			ServerZone: p.currentZone,
			Name:       name,
			Plugin:     initial,
		})
	}
	return p.steps[key].(T)
}

// compileRules compiles each rule of a plugin, and returns a Handler that calls decide with the compiled rules.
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

// sortSteps sorts steps into CoreDNS's plugin order.
func sortSteps(steps []directive.Step) {
	slices.SortStableFunc(steps, func(a, b directive.Step) int { return pluginIndex(a.Name) - pluginIndex(b.Name) })
}
