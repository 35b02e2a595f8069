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
	// SameBackend is true if the main Ingress has the same backend, so the path has no effect. This is common: Argo
	// Rollouts and Flagger copy all paths into the canary, and change only the Service that is being rolled out.
	SameBackend bool
}

// CanaryPaths returns the paths of the canary ing that match a path of a main Ingress, grouped by host in rule order.
// It omits the paths that were rejected with a finding. The result is empty if ing is not a canary.
func (c *Compiled) CanaryPaths(ing *model.Ingress) []CanaryPath {
	if !isCanary(ing) {
		return nil
	}

	var paths []CanaryPath
	seen := map[string]bool{}
	for _, rule := range ing.Rules {
		key := hostKey(rule.Host)
		report, _ := c.reportsByHost.Get(key)
		if report != nil && !seen[key] {
			paths = append(paths, report.canaryPaths[ing.Name]...)
		}
		seen[key] = true
	}
	return paths
}

// IsCopiedPath reports whether a path of a canary merely repeats a path of its main Ingress, with the same backend.
func IsCopiedPath(canaryPaths []CanaryPath, host string, path model.IngressPath) bool {
	return slices.ContainsFunc(canaryPaths, func(p CanaryPath) bool {
		return p.SameBackend && p.Host == host && p.IngressPath == path
	})
}

// hasCanaryWithoutAffinity reports whether any canary of the main Ingress has affinity-canary-behavior: legacy.
func (c *Compiled) hasCanaryWithoutAffinity(main *model.Ingress) bool {
	splitsMain := func(p CanaryPath) bool { return p.MainIngress == main.Name && !p.SameBackend }
	for key := range hostKeys(main) {
		for _, ing := range c.ingressesForHost(key) {
			if isCanary(ing) && ing.Canary.IgnoreAffinity && slices.ContainsFunc(c.CanaryPaths(ing), splitsMain) {
				return true
			}
		}
	}
	return false
}

// onlyCopiesMainPaths reports whether a canary has paths, and all of them have the same backend as in the main Ingress.
func (c *Compiled) onlyCopiesMainPaths(canary *model.Ingress) bool {
	var copies int
	for _, path := range c.CanaryPaths(canary) {
		if path.SameBackend {
			copies++
		}
	}

	var paths int
	for _, rule := range canary.Rules {
		paths += len(rule.Paths)
	}
	return paths > 0 && copies == paths
}

// namespacedPath is a path and its backend as written in an Ingress, together with the namespace of that Ingress.
type namespacedPath struct {
	namespace string
	model.IngressPath
}

// addCanaries gives each canary among the host's Ingresses its share of the main Ingresses' requests.
func (h *hostBuilder) addCanaries(ingresses []*model.Ingress) {
	if !slices.ContainsFunc(ingresses, isCanary) {
		return
	}

	// Index the paths of the main Ingresses, to recognize canary paths that merely copy one. Use the specs for this,
	// because a path has no compiled rule if an older Ingress has the same path.
	originals := map[namespacedPath]model.IngressName{}
	for _, ing := range ingresses {
		if isCanary(ing) {
			continue
		}
		for _, path := range h.pathsForHost(ing) {
			originals[namespacedPath{ing.Name.Namespace, path}] = ing.Name
		}
	}

	for _, ing := range ingresses {
		if isCanary(ing) {
			h.addCanary(ing, originals)
		}
	}
}

func (h *hostBuilder) pathsForHost(ing *model.Ingress) []model.IngressPath {
	var paths []model.IngressPath
	for _, rule := range ing.Rules {
		if hostKey(rule.Host) == h.key {
			paths = append(paths, rule.Paths...)
		}
	}
	return paths
}

// addCanary adds all paths that a canary has for the host. originals maps the paths of main Ingresses to their names.
func (h *hostBuilder) addCanary(canary *model.Ingress, originals map[namespacedPath]model.IngressName) {
	if canary.DefaultBackend != nil && len(canary.Rules) == 0 && h.key == "" {
		h.addFinding(canary.Name, model.CanaryUnused.Findingf("this canary gets no requests, because it has only a "+
			"default backend; give it and its main Ingress a rule for path /"))
	}
	if canary.Canary.Forbidden {
		return // Compiled.Report adds the finding
	}

	for _, path := range h.pathsForHost(canary) {
		main, isCopy := originals[namespacedPath{canary.Name.Namespace, path}]
		if isCopy {
			h.recordCanary(canary, CanaryPath{IngressPath: path, MainIngress: main, SameBackend: true})
		} else {
			h.addCanaryPath(canary, path)
		}
	}
}

// addCanaryPath sends a share of one path's requests to a canary, or adds a finding if that is not possible. The canary
// and the main Ingress must be in the same namespace. Otherwise the canary could steal another tenant's traffic.
func (h *hostBuilder) addCanaryPath(canary *model.Ingress, path model.IngressPath) {
	main, valid := h.findMainRule(canary, path)
	if !valid {
		return
	}
	if main == nil || main.Source.Namespace != canary.Name.Namespace {
		h.addFinding(canary.Name, model.CanaryUnused.Findingf("this canary gets no requests for path %q of %s, because "+
			"no main Ingress in its namespace has the same path", path.Path, h.describeHost()))
		return
	}

	mainName := main.Source.ObjectName
	pool := PoolName(canary, path.Backend, main.Policy.Upstream)
	// If this host is an alias, the main pool already has backend TLS settings. Copy them, so that the two pools can be
	// compared below.
	pool.Upstream.TLS = main.FirstPool().Upstream.TLS
	ownProtection := ownProtectionOfCanary(canary, main.ingress)

	switch {
	case pool == main.FirstPool(): // the same backend as the main Ingress, only written differently
		h.recordCanary(canary, CanaryPath{IngressPath: path, MainIngress: mainName, SameBackend: true})
	case len(main.Backends) > 1:
		h.addFinding(canary.Name, model.CanaryUnused.Findingf(
			"path %q of %s already has the canary %s; delete one of the two",
			path.Path, h.describeHost(), main.Backends[1].Source.ObjectName))
	case main.Policy.StaticResponse != nil:
		response := main.Policy.StaticResponse
		finding := model.CanaryUnused.Findingf("this canary gets no requests for path %q of %s, because Ingress %s "+
			"answers them with status %d, without a backend", path.Path, h.describeHost(), mainName, response.Status)
		h.addFinding(canary.Name, finding.AlsoInReplacedIf(!response.AfterAccessControl))
	case ownProtection != "":
		h.addFinding(canary.Name, model.CanaryUnused.Findingf("this canary gets no requests for path %q of %s, because it "+
			"cannot have its own %s; put the same value on Ingress %s", path.Path, h.describeHost(), ownProtection, mainName))
	default:
		h.splitWithCanary(main, canary, pool)
		h.recordCanary(canary, CanaryPath{IngressPath: path, MainIngress: mainName})
		h.reportIgnoredAnnotations(canary, main.ingress)
	}
}

// accessAnnotationPattern matches the annotations that turn on access control for the paths of an Ingress.
var accessAnnotationPattern = regexp.MustCompile(`/(auth-(type|secret|url)|\w+-source-range)$`)

// ownProtectionOfCanary returns an annotation by which a canary asks for other access control than its main Ingress
// has, or "". A taken-over class ignores such annotations, as ingress-nginx does.
func ownProtectionOfCanary(canary, main *model.Ingress) string {
	if canary.TakenOver || canary.Unparsed == nil {
		return ""
	}

	for _, key := range canary.Canary.IgnoredAnnotations {
		isCopied := main.Unparsed != nil && canary.Unparsed.Annotations[key] == main.Unparsed.Annotations[key]
		if !isCopied && accessAnnotationPattern.MatchString(key) {
			return key
		}
	}
	return ""
}

// reportIgnoredAnnotations adds a finding for the annotations that have no effect on a canary. It omits annotations
// that have the same value on the main Ingress, because Flagger copies all of them.
func (h *hostBuilder) reportIgnoredAnnotations(canary, main *model.Ingress) {
	if canary.Unparsed == nil || main.Unparsed == nil {
		return
	}

	var differing []string
	for _, key := range canary.Canary.IgnoredAnnotations {
		if canary.Unparsed.Annotations[key] != main.Unparsed.Annotations[key] {
			differing = append(differing, key)
		}
	}
	if len(differing) == 0 {
		return
	}

	keys := strings.Join(plural.Truncate(differing, model.MaxWarnings), ", ")
	finding := model.SettingIgnored.Sharedf("annotations without effect, because a canary inherits the settings of "+
		"its main Ingress %s: %s", main.Name, keys)
	h.addFinding(canary.Name, finding.CausedBy("Ingress", main.Name))
}

// findMainRule returns the rule that matches the same requests as a canary's path, or nil. valid is false if the path
// cannot match any request.
func (h *hostBuilder) findMainRule(canary *model.Ingress, path model.IngressPath) (main *ruleBuilder, valid bool) {
	path.Type = h.effectivePathType(canary, path, h.hasRegex)
	canaryRule := newBareRule(canary)
	if problem := canaryRule.setPath(path, h.hasRegex); problem != "" {
		return nil, false
	}

	// adjustRegexPath may have appended a slash to the main rule's expression.
	withSlash := h.ruleWithMatch(table.Match{Type: model.PathRegex, Path: path.Path + "/"})
	if withSlash != nil && withSlash.OriginalPath == path.Path && path.Type != model.PathExact {
		return withSlash, true
	}
	return h.ruleWithMatch(canaryRule.Match), true
}

func (r *hostReport) recordCanary(canary *model.Ingress, path CanaryPath) {
	if r.canaryPaths == nil {
		r.canaryPaths = map[model.IngressName][]CanaryPath{}
	}
	path.Host = r.hostname
	r.canaryPaths[canary.Name] = append(r.canaryPaths[canary.Name], path)
}

// splitWithCanary gives a canary its weighted share of the main rule's requests. It also adds rules for
// canary-by-header and canary-by-cookie. Those rules list both backends, one with weight 0, so that session affinity
// can keep a client on its endpoint.
func (s *ruleSet) splitWithCanary(main *ruleBuilder, canary *model.Ingress, pool table.PoolName) {
	config := canary.Canary
	mainPool := main.FirstPool()
	if config.IgnoreAffinity && main.Policy.Affinity != nil {
		affinity := *main.Policy.Affinity
		affinity.NoCookieForCanary = true
		main.editPolicy(func(p *model.RoutePolicy) { p.Affinity = &affinity })
	}

	// The canary's own annotations control load balancing among its endpoints.
	var policy *model.RoutePolicy
	if hashBy := canary.Policy().HashBy; len(hashBy) > 0 {
		policy = &model.RoutePolicy{HashBy: hashBy}
	}
	if canary.Policy().Upstream.UseClusterIP {
		pool.Upstream.UseClusterIP = true
	}

	total := max(config.WeightTotal, 1)
	// backends returns the main backend and the canary, which falls back to the main pool if it has no ready endpoint.
	backends := func(canaryWeight int) []table.Backend {
		return []table.Backend{
			{Pool: mainPool, Weight: total - canaryWeight, Source: main.Source},
			{Pool: pool, Weight: canaryWeight, Source: Ref(canary.Name), Fallback: mainPool.OrNil(), Policy: policy},
		}
	}
	main.Backends = backends(min(config.Weight, total))

	// addOverride adds a copy of the main rule for the requests that meet a condition. A canaryWeight of total sends all
	// of them to the canary, and 0 sends none.
	addOverride := func(condition table.Condition, canaryWeight int) {
		override := *main
		override.Conditions = []table.Condition{condition}
		override.Backends = backends(canaryWeight)
		s.add(&override)
	}

	switch {
	case config.Header == "":
		// No routing by header.
	case config.HeaderValue != "":
		addOverride(table.HeaderCondition(config.Header, config.HeaderValue), total)
	case config.HeaderPattern != "":
		pattern := regexp.MustCompile(config.HeaderPattern) // validated by package source
		addOverride(table.HeaderCondition(config.Header, "").WithPattern(pattern), total)
	default:
		addOverride(table.HeaderCondition(config.Header, "always"), total)
		addOverride(table.HeaderCondition(config.Header, "never"), 0)
	}

	if config.Cookie != "" {
		addOverride(table.CookieCondition(config.Cookie, "always"), total)
		addOverride(table.CookieCondition(config.Cookie, "never"), 0)
	}
}
