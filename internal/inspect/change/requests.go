package change

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// requestRule says which requests an exposure takes. Its path is empty if the exposure is not a URL.
type requestRule struct {
	host, path string // host may be a wildcard, or empty for all hosts
	pathType   model.PathType
	condition  string   // identifies what else must match, such as a method
	priority   int      // only Traefik's routes have one
	entrances  []string // the class, listeners or entry points; rules compete only within one of them
	ownsHost   bool     // requests for the host never fall back to a wildcard
}

func hasSameRule(others []*exposure, e *exposure) bool {
	return slices.ContainsFunc(others, func(o *exposure) bool {
		return o.rule.pathType == e.rule.pathType && o.rule.condition == e.rule.condition &&
			o.rule.priority == e.rule.priority && slices.Equal(o.rule.entrances, e.rule.entrances)
	})
}

// request is a sample request. In its host and path, "*" stands for a name that no rule mentions.
type request struct{ host, path, condition string }

func (r requestRule) samples(condition string) []request {
	switch {
	case r.path == "", r.pathType == model.PathRegex:
		return nil
	case r.pathType == model.PathExact:
		return []request{{r.host, r.path, condition}}
	}
	return []request{{r.host, r.path, condition}, {r.host, strings.TrimSuffix(r.path, "/") + "/*", condition}}
}

// matches reports whether the rule takes a request for its host.
func (r requestRule) matches(req request) bool {
	if r.condition != "" && r.condition != req.condition {
		return false
	}

	switch r.pathType {
	case model.PathExact:
		return req.path == r.path
	case model.PathPrefix:
		return strings.HasPrefix(req.path+"/", strings.TrimSuffix(r.path, "/")+"/")
	case model.PathRegex:
		matched, err := regexp.MatchString("^(?:"+r.path+")", req.path)
		return err == nil && matched
	}
	return strings.HasPrefix(req.path, r.path)
}

// outranks reports whether r wins a request that both rules match.
func (r requestRule) outranks(other requestRule) bool {
	exactness := func(r requestRule) int {
		if r.pathType == model.PathExact {
			return 1
		}
		return 0
	}
	return cmp.Or(
		cmp.Compare(r.priority, other.priority),
		cmp.Compare(len(strings.TrimPrefix(r.host, "*")), len(strings.TrimPrefix(other.host, "*"))),
		cmp.Compare(exactness(r), exactness(other)),
		cmp.Compare(len(r.path), len(other.path)),
		cmp.Compare(len(r.condition), len(other.condition)),
	) > 0
}

// hostIndex holds the URL rules of a tree by host.
type hostIndex map[string][]*exposure

func indexHosts(all []*exposure) hostIndex {
	index := hostIndex{}
	for _, e := range all {
		if e.rule.path != "" && !e.isCanary {
			index[e.rule.host] = append(index[e.rule.host], e)
		}
	}
	return index
}

// winners returns the rule that serves a request at an entrance, for each cluster that has one. It prefers the clusters
// of the named root.
func (index hostIndex) winners(req request, entrance, root string) (winners []*exposure) {
	hosts := []string{req.host}
	if _, domain, ok := strings.Cut(req.host, "."); ok {
		hosts = append(hosts, "*."+domain, "")
	}

	hostOwners := map[*Cluster]string{}
	for _, host := range slices.Compact(hosts) {
		for _, e := range index[host] {
			owner, isOwned := hostOwners[e.cluster]
			if !slices.Contains(e.rule.entrances, entrance) || (isOwned && owner != host) {
				continue
			}
			if e.rule.ownsHost {
				hostOwners[e.cluster] = host
			}
			if !e.rule.matches(req) {
				continue
			}

			i := slices.IndexFunc(winners, func(w *exposure) bool { return w.cluster == e.cluster })
			if i < 0 {
				winners = append(winners, e)
			} else if e.rule.outranks(winners[i].rule) {
				winners[i] = e
			}
		}
	}
	return prefer(winners, func(e *exposure) bool { return e.cluster.Root == root })
}

// requestComparison finds the requests that lose protection because a rule with another address now wins them.
type requestComparison struct {
	before, after hostIndex
	groups        *effectGroups
}

// compare judges the sample requests of a rule that only one tree has. It reports whether one of them lost protection.
func (c requestComparison) compare(changed *exposure, condition string) (isLoss bool) {
	for _, entrance := range changed.rule.entrances {
		var reported []*exposure
		for _, req := range changed.rule.samples(condition) {
			for _, now := range c.after.winners(req, entrance, changed.cluster.Root) {
				losses := c.listLosses(c.before.winners(req, entrance, now.cluster.Root), now)
				if len(losses) == 0 || slices.Contains(reported, now) {
					continue
				}
				reported = append(reported, now)
				isLoss = true

				sample := *now
				sample.address = cmp.Or(req.host, "*") + req.path
				for _, what := range losses {
					c.groups.add(what, &sample)
				}
			}
		}
	}
	return isLoss
}

// listLosses returns the protection that a request loses if now serves it instead of the old rules.
func (c requestComparison) listLosses(old []*exposure, now *exposure) (losses []effect) {
	isIncomparable := func(o *exposure) bool { return o.isRedirect || o.address == now.address }
	if len(old) == 0 || now.isRedirect || slices.ContainsFunc(old, isIncomparable) {
		return nil
	}

	// A rule for all hosts with its own backend is a fallback page, which exposes nothing of the other rule.
	sharesBackend := slices.ContainsFunc(old[0].backends, func(s model.ServiceName) bool {
		return slices.Contains(now.backends, s)
	})
	isOtherHost := old[0].rule.host != now.rule.host
	if !sharesBackend && isOtherHost && (old[0].rule.host == "" || now.rule.host == "") {
		return nil
	}

	// Both rules are at one entrance, so they do not differ in TLS.
	compared := *now
	compared.hasTLS = old[0].hasTLS
	isDoubtful := !sharesBackend && (isOtherHost || old[0].rule.outranks(now.rule))
	for _, what := range commonEffects(old, &compared) {
		if what.code != model.ProtectionLost || what.severity == check.Note {
			continue
		}
		if what.severity == check.Broken && isDoubtful {
			what = effect{check.Doubtful, what.code, "may have " + what.text}
		}
		losses = append(losses, what)
	}
	return losses
}
