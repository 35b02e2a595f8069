package ingress

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/plural"
)

// CanaryPath is a path of a canary Ingress for which a main Ingress has a rule.
type CanaryPath struct {
	Host string
	model.IngressPath
	MainIngress model.IngressName
	// SameBackend says that the main Ingress has the same backend, so the path has no effect. Argo Rollouts and Flagger
	// copy whole rules into a canary, and rename only the Service that they release.
	SameBackend bool
}

// CanaryPaths returns the paths of a canary that split a rule or are copies, host by host in the order of its rules.
// It leaves out the paths that have a finding. The result is empty for an Ingress that is no canary.
func (c *Compiled) CanaryPaths(i *model.Ingress) []CanaryPath {
	if !isCanary(i) {
		return nil
	}

	var paths []CanaryPath
	seen := map[string]bool{}
	for _, r := range i.Rules {
		key := hostKey(r.Host)
		host, _ := c.reportsByHost.Get(key)
		if host != nil && !seen[key] {
			paths = append(paths, host.canaryPaths[i.Name]...)
		}
		seen[key] = true
	}
	return paths
}

// IsCopiedPath reports whether a path of a canary only repeats that of a main Ingress.
func IsCopiedPath(canaryPaths []CanaryPath, host string, path model.IngressPath) bool {
	return slices.ContainsFunc(canaryPaths, func(p CanaryPath) bool {
		return p.SameBackend && p.Host == host && p.IngressPath == path
	})
}

// hasCanaryWithoutAffinity reports whether a canary of a main Ingress has affinity-canary-behavior: legacy.
func (c *Compiled) hasCanaryWithoutAffinity(main *model.Ingress) bool {
	splitsMain := func(p CanaryPath) bool { return p.MainIngress == main.Name && !p.SameBackend }
	for key := range hostKeys(main) {
		for _, i := range c.ingressesForHost(key) {
			if isCanary(i) && i.Canary.IgnoreAffinity && slices.ContainsFunc(c.CanaryPaths(i), splitsMain) {
				return true
			}
		}
	}
	return false
}

// hasOnlyCopies reports whether a canary has paths, and all of them name the backends of main Ingresses.
func (c *Compiled) hasOnlyCopies(i *model.Ingress) bool {
	copies := 0
	for _, p := range c.CanaryPaths(i) {
		if p.SameBackend {
			copies++
		}
	}

	paths := 0
	for _, r := range i.Rules {
		paths += len(r.Paths)
	}
	return paths > 0 && copies == paths
}

// namespacedPath is a path with its backend, as an Ingress of a namespace has written it.
type namespacedPath struct {
	namespace string
	model.IngressPath
}

// addCanaries lets the canaries among all Ingresses of the host share the requests of the others.
func (h *hostBuilder) addCanaries(all []*model.Ingress) {
	if !slices.ContainsFunc(all, isCanary) {
		return
	}

	// A copy is recognized by what was written, because the original path may have lost its rule to an older Ingress.
	originals := map[namespacedPath]model.IngressName{}
	for _, i := range all {
		if isCanary(i) {
			continue
		}
		for _, p := range h.pathsForHost(i) {
			originals[namespacedPath{i.Name.Namespace, p}] = i.Name
		}
	}

	for _, i := range all {
		if isCanary(i) {
			h.addCanary(i, originals)
		}
	}
}

// pathsForHost returns the paths that an Ingress has for the host.
func (h *hostBuilder) pathsForHost(i *model.Ingress) []model.IngressPath {
	var paths []model.IngressPath
	for _, r := range i.Rules {
		if hostKey(r.Host) == h.key {
			paths = append(paths, r.Paths...)
		}
	}
	return paths
}

// addCanary adds all paths that a canary has for the host.
func (h *hostBuilder) addCanary(i *model.Ingress, originals map[namespacedPath]model.IngressName) {
	if i.DefaultBackend != nil && len(i.Rules) == 0 && h.key == "" {
		h.addFinding(i.Name, model.CanaryUnused.Findingf("this canary gets no requests, because it has only a default backend; "+
			"give it and its main Ingress a rule for path /"))
	}

	if i.Canary.Forbidden {
		return // Compiled.Report names the annotation
	}

	for _, p := range h.pathsForHost(i) {
		if main, copied := originals[namespacedPath{i.Name.Namespace, p}]; copied {
			h.recordCanary(i, CanaryPath{IngressPath: p, MainIngress: main, SameBackend: true})
		} else {
			h.addCanaryPath(i, p)
		}
	}
}

// addCanaryPath lets a canary share the requests of the main Ingress for the same path. A canary of another namespace
// would take what belongs to somebody else.
func (h *hostBuilder) addCanaryPath(i *model.Ingress, p model.IngressPath) {
	main, valid := h.findMainRule(i, p)
	if !valid {
		return
	}

	if main == nil || main.Source.Namespace != i.Name.Namespace {
		h.addFinding(i.Name, model.CanaryUnused.Findingf("this canary gets no requests for path %q of %s, because no main "+
			"Ingress in its namespace has the same path", p.Path, h.describeHost()))
		return
	}

	pool := PoolName(i, p.Backend, main.Policy.Upstream)
	pool.Upstream.TLS = main.FirstPool().Upstream.TLS // the rule of a server-alias has its host's settings already
	switch {
	case pool == main.FirstPool(): // the main Ingress spells the path differently
		h.recordCanary(i, CanaryPath{IngressPath: p, MainIngress: main.Source.ObjectName, SameBackend: true})
	case len(main.Backends) > 1:
		h.addFinding(i.Name, model.CanaryUnused.Findingf("path %q of %s already has the canary %s; delete one of the two",
			p.Path, h.describeHost(), main.Backends[1].Source.ObjectName))
	case main.Policy.StaticResponse != nil:
		answer := main.Policy.StaticResponse
		unused := model.CanaryUnused.Findingf("this canary gets no requests for path %q of %s, because Ingress %s "+
			"answers them with status %d, without a backend", p.Path, h.describeHost(), main.Source.ObjectName, answer.Status)
		h.addFinding(i.Name, unused.SharedIf(!answer.AfterAccessControl))
	default:
		h.splitWithCanary(main, i, pool)
		h.recordCanary(i, CanaryPath{IngressPath: p, MainIngress: main.Source.ObjectName})
		h.reportIgnoredAnnotations(i, main.ingress)
	}
}

// reportIgnoredAnnotations names the annotations of a canary that have no effect. It leaves out those with the value of the main
// Ingress, because Flagger copies them all.
func (h *hostBuilder) reportIgnoredAnnotations(canary, main *model.Ingress) {
	if canary.Raw == nil || main.Raw == nil {
		return
	}

	var differing []string
	for _, key := range canary.Canary.IgnoredAnnotations {
		if canary.Raw.Annotations[key] != main.Raw.Annotations[key] {
			differing = append(differing, key)
		}
	}

	if len(differing) == 0 {
		return
	}

	ignored := model.SettingIgnored.Sharedf("annotations without effect, because a canary inherits the settings of "+
		"its main Ingress %s: %s", main.Name, strings.Join(plural.Truncate(differing, model.MaxWarnings), ", "))
	h.addFinding(canary.Name, ignored.CausedBy("Ingress", main.Name))
}

// findMainRule returns the rule for the same requests as a path of a canary, or nil. valid is false if the path matches no
// request.
func (h *hostBuilder) findMainRule(i *model.Ingress, p model.IngressPath) (main *ruleBuilder, valid bool) {
	p.Type = h.effectivePathType(i, p, h.hasRegex)
	wanted := newBareRule(i)
	if problem := wanted.setPath(p, h.hasRegex); problem != "" {
		return nil, false
	}

	directory := h.ruleWithMatch(table.Match{Type: model.PathRegex, Path: p.Path + "/"}) // see adjustRegexPath
	if directory != nil && directory.OriginalPath == p.Path && p.Type != model.PathExact {
		return directory, true
	}
	return h.ruleWithMatch(wanted.Match), true
}

// recordCanary keeps a path for Compiled.CanaryPaths.
func (r *hostReport) recordCanary(i *model.Ingress, p CanaryPath) {
	if r.canaryPaths == nil {
		r.canaryPaths = map[model.IngressName][]CanaryPath{}
	}
	p.Host = r.hostname
	r.canaryPaths[i.Name] = append(r.canaryPaths[i.Name], p)
}

// splitWithCanary gives a canary its share of a rule, and adds rules for requests that say what they want. These have both
// backends as well, because a client with a session stays at its endpoint.
func (s *ruleSet) splitWithCanary(main *ruleBuilder, canary *model.Ingress, pool table.PoolName) {
	c, mainPool := canary.Canary, main.FirstPool()
	if c.IgnoreAffinity && main.Policy.Affinity != nil {
		affinity := *main.Policy.Affinity
		affinity.IgnoreInCanary = true
		main.editPolicy(func(p *model.RoutePolicy) { p.Affinity = &affinity })
	}

	// The canary's own annotations choose among its endpoints.
	var policy *model.RoutePolicy
	if hashBy := canary.Policy().HashBy; len(hashBy) > 0 {
		policy = &model.RoutePolicy{HashBy: hashBy}
	}
	if canary.Policy().Upstream.UseClusterIP {
		pool.Upstream.UseClusterIP = true
	}

	total := max(c.Total, 1)
	backends := func(weight int) []table.Backend {
		return []table.Backend{{Pool: mainPool, Weight: total - weight, Source: main.Source},
			{Pool: pool, Weight: weight, Source: Ref(canary.Name), Fallback: mainPool.OrNil(), Policy: policy}}
	}

	main.Backends = backends(min(c.Weight, total))
	wish := func(when table.Condition, weight int) {
		r := *main
		r.Conditions, r.Backends = []table.Condition{when}, backends(weight)
		s.add(&r)
	}

	switch {
	case c.Header == "":
	case c.HeaderValue != "":
		wish(table.HeaderCondition(c.Header, c.HeaderValue), total)
	case c.HeaderPattern != "":
		pattern := regexp.MustCompile(c.HeaderPattern) // package source has checked it
		wish(table.HeaderCondition(c.Header, "").WithPattern(pattern), total)
	default:
		wish(table.HeaderCondition(c.Header, "always"), total)
		wish(table.HeaderCondition(c.Header, "never"), 0)
	}

	if c.Cookie != "" {
		wish(table.CookieCondition(c.Cookie, "always"), total)
		wish(table.CookieCondition(c.Cookie, "never"), 0)
	}
}
