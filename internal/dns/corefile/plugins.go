package corefile

import (
	"slices"

	"minato/internal/dns/directive"
)

// plugins has every plugin that minato knows, in CoreDNS's order. A query passes them in this order, in the server and
// in explain. The findings about a Corefile and the table in docs/reference/dns.md come from here too.
var plugins = []plugin{
	diagnostic("metadata"),
	inherent("multisocket", repeatable),
	inherent("reload", repeatable),
	bufsizePlugin,
	diagnostic("debug"),
	diagnostic("trace"),
	readyPlugin,
	healthPlugin,
	diagnostic("pprof"),
	inherent("shed", repeatable),
	prometheusPlugin,
	errorsPlugin,
	logPlugin,
	inherent("any", repeatable),
	loadbalancePlugin,
	rewritePlugin,
	autopathPlugin,
	aclPlugin,
	cachePlugin,
	templatePlugin,
	hostsPlugin,
	delegable("k8s_gateway", 1),
	delegable("k8s_external", 1),
	kubernetesPlugin,
	delegable("file", 2),
	delegable("auto", 1),
	delegable("secondary", 1),
	delegable("etcd", 1),
	inherent("loop", joined),
	forwardPlugin,
	proxyPlugin,
	viewPlugin,
}

// plugin describes a directive. One that acts on queries fills in configOf when it reads a line.
type plugin struct {
	name       string
	read       func(*reader, *line) error
	repetition repetition
	takesZones bool
	doc        string // for the reference
}

// repetition says what a second directive of the same name in a server block means.
type repetition uint8

const (
	repeatable repetition = iota
	joined                // CoreDNS refuses it, and minato loses nothing
	overriding            // CoreDNS refuses it, and its options replace earlier ones
)

// rank returns the index of a plugin, or -1.
func rank(name string) int {
	return slices.IndexFunc(plugins, func(p plugin) bool { return p.name == name })
}

func pluginNamed(name string) plugin {
	if i := rank(name); i >= 0 {
		return plugins[i]
	}
	return plugin{name: name, read: (*reader).unknown}
}

// PluginOrder returns the names of the plugins.
func PluginOrder() (names []string) {
	for _, p := range plugins {
		names = append(names, p.name)
	}
	return names
}

func (r *reader) directive(l *line) error {
	p := pluginNamed(l.words[0])
	switch {
	case r.once[p.name] && p.repetition == overriding:
		r.warn(l, "this server block already has a %s: minato uses the options of the last one, "+
			"but CoreDNS refuses such a Corefile", p.name)
	case r.once[p.name] && p.repetition == joined:
		r.note(l, "this server block already has a %s: minato accepts both, but CoreDNS refuses such a Corefile", p.name)
	}
	r.once[p.name] = true
	return p.read(r, l)
}

// stepKey names a plugin in the server block of a zone.
type stepKey struct{ zone, plugin string }

// configOf returns the settings of a plugin in the server block being read. The first call adds it to the chain.
func configOf[T directive.Plugin](r *reader, name string, empty T) T {
	key := stepKey{r.zone, name}
	if r.steps[key] == nil {
		r.steps[key] = empty
		r.c.Server.Steps = append(r.c.Server.Steps, directive.Step{ServerZone: r.zone, Name: name, Plugin: empty})
	}
	return r.steps[key].(T)
}

// compileRules compiles each rule of a plugin, and returns a Handler that decides with all of them.
func compileRules[Rule, Compiled any](rules []Rule, compile func(Rule) (Compiled, error),
	decide func([]Compiled, *directive.Query) directive.Action) (_ directive.Handler, err error) {
	all := make([]Compiled, len(rules))
	for i, rule := range rules {
		if all[i], err = compile(rule); err != nil {
			return nil, err
		}
	}
	return func(q *directive.Query) directive.Action { return decide(all, q) }, nil
}

func sortSteps(steps []directive.Step) {
	slices.SortStableFunc(steps, func(a, b directive.Step) int { return rank(a.Name) - rank(b.Name) })
}
