package ingress

import (
	"regexp"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addCanary lets a canary share the requests of the main Ingress for the same paths. A canary of another namespace
// would take what belongs to somebody else.
func (h *host) addCanary(i *model.Ingress) {
	if i.Default != nil && len(i.Rules) == 0 && h.key == "" {
		h.note(i.Name, model.CanaryUnused.Findingf("this canary gets no requests, because it has only a default backend; "+
			"give it and its main Ingress a rule for path /"))
	}
	for _, claimed := range i.Rules {
		if hostKey(claimed.Host) != h.key {
			continue
		}
		for _, p := range claimed.Paths {
			wanted := bareRule(i)
			p.Type = h.typeOf(i, p, h.regex)
			wanted.Policy, wanted.AnswerProtects = i.Policy(), i.Policy().Answer != nil
			if wanted.setPath(p, h.regex) != "" {
				continue
			}
			main := h.same(wanted.Match)
			if folder := h.same(table.Match{Type: model.PathRegex, Path: p.Path + "/"}); folder != nil &&
				folder.Written == p.Path && p.Type != model.PathExact { // see fitExpression
				main = folder
			}
			switch {
			case main == nil || main.Source.Namespace != i.Name.Namespace:
				h.note(i.Name, model.CanaryUnused.Findingf("this canary gets no requests for path %q of %s, because no main "+
					"Ingress in its namespace has the same path", p.Path, h.title()))
			case len(main.Backends) > 1:
				h.note(i.Name, model.CanaryUnused.Findingf("path %q of %s already has the canary %s; delete one of the two",
					p.Path, h.title(),
					main.Backends[1].Source.ObjectName))
			case main.Policy.Answer == nil:
				h.split(main, i, PoolName(i, p.Backend, main.Policy.Upstream))
			}
		}
	}
}

// split gives a canary its share of a rule, and adds rules for requests that say what they want. These have both
// backends as well, because a client with a session stays at its endpoint.
func (s *ruleSet) split(main *rule, canary *model.Ingress, pool table.PoolName) {
	c, mainPool := canary.Canary, main.Pool()
	total := max(c.Total, 1)
	backends := func(weight int) []table.Backend {
		return []table.Backend{{Pool: mainPool, Weight: total - weight, Source: main.Source},
			{Pool: pool, Weight: weight, Source: Ref(canary.Name), Fallback: mainPool.OrNil()}}
	}
	main.Backends = backends(min(c.Weight, total))
	wish := func(when table.Condition, weight int) {
		r := *main
		r.When, r.Backends = []table.Condition{when}, backends(weight)
		s.add(&r)
	}
	switch {
	case c.Header == "":
	case c.HeaderValue != "":
		wish(table.Header(c.Header, c.HeaderValue), total)
	case c.HeaderPattern != "":
		pattern := regexp.MustCompile(c.HeaderPattern) // package source has checked it
		wish(table.Header(c.Header, "").Matching(pattern), total)
	default:
		wish(table.Header(c.Header, "always"), total)
		wish(table.Header(c.Header, "never"), 0)
	}
	if c.Cookie != "" {
		wish(table.Cookie(c.Cookie, "always"), total)
		wish(table.Cookie(c.Cookie, "never"), 0)
	}
}
