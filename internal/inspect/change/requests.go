package change

import (
	"cmp"
	"maps"
	"slices"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// The limit on steps keeps the cost linear even if most rules overlap. A step compares one rule with one request.
const (
	minStepLimit = 5_000_000
	stepsPerRule = 500
)

// handover is an effect on the requests that old served before, and that now serves after the change.
type handover struct {
	effect
	old, now *exposure
	address  string
}

// tableDiff compares the rules that win the same requests in two clusters.
//
// A request can only change hands if its old or its new winner has changed. The most general request that both winners
// take then has the same winners. So it is enough to try the host and the path of each rule, with the conditions of up
// to two rules.
type tableDiff struct {
	before, after *ruleTable
	changed       map[string][]*exposure // by host: the rules that only one table has; filled on demand
	stepsLeft     *int                   // shared by all clusters
}

func (d *tableDiff) hasChanged(e *exposure) bool { return !d.before.has(e) || !d.after.has(e) }

func (d *tableDiff) rulesOf(host string) []*exposure {
	return slices.Concat(d.before.rulesOf(host), d.after.rulesOf(host))
}

func (d *tableDiff) changedRulesOf(host string) []*exposure {
	if _, isKnown := d.changed[host]; !isKnown {
		d.changed[host] = filter(d.rulesOf(host), d.hasChanged)
	}
	return d.changed[host]
}

// spend counts steps, and reports whether the limit allows them.
func (d *tableDiff) spend(steps int) bool {
	*d.stepsLeft -= steps
	return *d.stepsLeft >= 0
}

// compareHost returns the effects on the requests for the host of a rule, which may be in either table.
func (d *tableDiff) compareHost(example *exposure) (handovers []handover) {
	name := example.sampleHost()
	oldHosts, newHosts := d.before.coveringHosts(name), d.after.coveringHosts(name)
	ownChanges := d.changedRulesOf(example.host)
	if example.path == "" { // wildcards are only for URLs
		isOther := func(host string) bool { return host != name }
		oldHosts = slices.DeleteFunc(oldHosts, isOther)
		newHosts = slices.DeleteFunc(newHosts, isOther)
	}

	// Two rules of wildcards are compared under their own hosts, so here only the overlap with this host's rules counts.
	var sampled []*exposure
	for _, host := range difference(slices.Concat(oldHosts, newHosts), nil) {
		if len(ownChanges) > 0 {
			sampled = append(sampled, d.rulesOf(host)...)
		} else {
			sampled = append(sampled, d.changedRulesOf(host)...)
		}
	}
	if len(sampled) == 0 {
		return nil
	}

	if d.spend(len(sampled)) {
		for _, path := range listSamplePaths(append(sampled, d.rulesOf(example.host)...)) {
			url := request{host: name, path: path}
			u := urlDiff{d, d.before.findCandidates(oldHosts, url), d.after.findCandidates(newHosts, url)}
			if !d.spend(len(u.old) + len(u.now)) {
				break
			}
			handovers = append(handovers, u.compare(url)...)
		}
	}

	if *d.stepsLeft < 0 {
		what := effect{check.Doubtful, model.NoLongerChecked, "too many rules overlap to compare their protection"}
		blamed := *example
		blamed.cluster = d.after.cluster // the rule of a removed host is in the old one
		handovers = append(handovers, handover{what, example, &blamed, cmp.Or(name, "*")})
	}
	return append(compareEdits(ownChanges, d.before.cluster), handovers...)
}

func listSamplePaths(rules []*exposure) []string {
	paths := map[string]bool{}
	for _, e := range rules {
		for _, path := range e.samplePaths() {
			paths[path] = true
		}
	}
	return slices.Sorted(maps.Keys(paths))
}

// compareEdits compares the changed rules that keep their object and their match, whether or not they win a sample.
// Samples of regular expressions are incomplete, and a controller may order rules differently than minato expects.
func compareEdits(changed []*exposure, oldCluster *Cluster) (handovers []handover) {
	type identity struct {
		object   model.ObjectRef
		entrance entrance
		matchKey string
	}

	old := map[identity][]*exposure{}
	for _, e := range changed { // the old rules come first
		switch id := (identity{e.object, e.entrance, e.matchKey}); {
		case e.isRedirect:
		case e.cluster == oldCluster:
			old[id] = append(old[id], e)
		case len(old[id]) == 1: // with several, only a request shows which one counts
			for _, what := range listEffects(old[id][0], e) {
				handovers = append(handovers, handover{what, old[id][0], e, e.address})
			}
		}
	}
	return handovers
}

// urlDiff compares the rules that are candidates for one URL.
type urlDiff struct {
	*tableDiff
	old, now []*exposure
}

func (u urlDiff) compare(url request) (handovers []handover) {
	all := slices.Concat(u.old, u.now)
	changed := filter(all, u.hasChanged)
	if len(changed) == 0 || len(u.now) == 0 {
		return nil
	}

	others := listConditions(all)
	for _, first := range listConditions(changed) {
		for _, other := range others {
			if !u.spend(1) {
				return handovers
			}

			// With another value for the same header, the request is not one for the first rule.
			url.conditions = combineConditions(other, first)
			if allHold(first, url) && u.spend(len(all)) {
				handovers = append(handovers, u.compareRequest(url)...)
			}
		}
	}
	return handovers
}

// listConditions returns the distinct conditions that rules have, alone and together with each of their exceptions.
func listConditions(rules []*exposure) [][]condition {
	lists := [][]condition{nil}
	for _, e := range rules {
		lists = append(lists, e.conditions)
		for _, exception := range e.exceptions {
			lists = append(lists, combineConditions(exception.conditions, e.conditions))
		}
	}

	slices.SortFunc(lists, func(a, b []condition) int { return slices.CompareFunc(a, b, condition.compare) })
	return slices.CompactFunc(lists, slices.Equal)
}

// compareRequest returns the effects on one request, at each entrance.
func (u urlDiff) compareRequest(req request) (handovers []handover) {
	oldWinners, newWinners := findWinners(u.old, req), findWinners(u.now, req)
	isSettled := func(e *exposure) bool {
		return slices.ContainsFunc(oldWinners, func(o *exposure) bool { return o.signature == e.signature })
	}
	if !u.spend(len(oldWinners) * len(newWinners)) {
		return nil
	}

	for _, now := range newWinners {
		if now.isRedirect {
			continue
		}

		here := filter(oldWinners, func(o *exposure) bool { return o.entrance == now.entrance })
		served := filter(here, func(o *exposure) bool { return !o.isRedirect })
		if !isSettled(now) {
			handovers = append(handovers, u.judge(req, served, now)...)
			handovers = append(handovers, u.judge(req, u.findOrigins(oldWinners, here, now), now)...)
		}

		// Any of several equal rules may have won, so a protected one must not vanish from among them.
		for _, old := range served {
			isKept := func(e *exposure) bool {
				return e.entrance == old.entrance && !e.isRedirect && !slices.ContainsFunc(listEffects(old, e), effect.isLoss)
			}
			if len(served) > 1 && !slices.ContainsFunc(newWinners, isKept) {
				for _, h := range u.judge(req, []*exposure{old}, now) {
					h.effect = h.doubted()
					handovers = append(handovers, h)
				}
			}
		}
	}
	return handovers
}

// findOrigins returns the old rules whose requests now takes over from another entrance, as when a URL moves from an
// Ingress to a route. here are the old winners at the entrance of now.
func (u urlDiff) findOrigins(oldWinners, here []*exposure, now *exposure) []*exposure {
	wasServed := slices.ContainsFunc(here, func(o *exposure) bool { return !o.isRedirect })
	if wasServed && u.before.hasAddress(now) {
		return nil
	}

	wasRedirected := len(here) > 0 && !wasServed
	origins := filter(oldWinners, func(o *exposure) bool {
		if o.isRedirect || o.entrance == now.entrance || o.host != now.host {
			return false
		}
		isCopied := !wasServed && o.address == now.address
		return isCopied || !u.after.hasAddress(o) || (wasRedirected && o.entrance.proxy == now.entrance.proxy)
	})

	// No rule took this request, so another method or header of a protected URL must not be open.
	if len(origins) == 0 && !wasServed {
		u.spend(len(u.before.addresses[now.address]))
		return u.before.addresses[now.address]
	}
	return origins
}

// judge returns the effects that a request has in common, whichever of the old rules served it before now.
func (u urlDiff) judge(req request, old []*exposure, now *exposure) (handovers []handover) {
	if len(old) == 0 {
		return nil
	}

	// Several objects may serve one address, such as an internal and a public one.
	old = prefer(old, func(o *exposure) bool { return o.object == now.object })
	common := u.listRequestEffects(req, old[0], now)
	for _, other := range old[1:] {
		effects := u.listRequestEffects(req, other, now)
		common = slices.DeleteFunc(common, func(what effect) bool { return !slices.Contains(effects, what) })
	}

	address := now.address
	if old[0].address != now.address && req.path != "" {
		address = cmp.Or(req.host, "*") + req.path
	}
	for _, what := range common {
		handovers = append(handovers, handover{what, old[0], now, address})
	}
	return handovers
}

// listRequestEffects is like listEffects, but allows for two rules that take different requests.
func (u urlDiff) listRequestEffects(req request, old, now *exposure) (effects []effect) {
	// A rule for all hosts with its own backend is a fallback page, which exposes nothing of the other rule.
	sharesBackend := slices.ContainsFunc(old.backends, func(s model.ServiceName) bool {
		return slices.Contains(now.backends, s)
	})
	if !sharesBackend && old.host != now.host && (old.host == "" || now.host == "") {
		return nil
	}

	compared := *old
	if old.entrance == now.entrance && old.address != now.address {
		compared.hasTLS = min(old.hasTLS, now.hasTLS) // the request arrives as before
	}
	if u.wasOpenToOtherClients(req, old, now) {
		compared.Allowlist = old.allowlistOfFilters
	}

	// The backend of a removed rule is out of reach, unless the wider rule leads to it by another name.
	isWider := len(now.path) < len(old.path) || len(now.conditions) < len(old.conditions) || now.isDefaultBackend
	isDoubtful := !sharesBackend && old.signature != now.signature && (old.host != now.host || isWider)
	for _, what := range listEffects(&compared, now) {
		switch {
		case what.isLoss() && isDoubtful:
			effects = append(effects, what.doubted())
		case what.isLoss() || old.address == now.address:
			effects = append(effects, what)
		}
	}
	return effects
}

// wasOpenToOtherClients reports whether old took the requests of some addresses, while now served all others. These
// addresses then chose a rule, and were no allowlist.
func (u urlDiff) wasOpenToOtherClients(req request, old, now *exposure) bool {
	isClient := func(c condition) bool { return c.key == clientKey }
	if !slices.ContainsFunc(old.conditions, isClient) {
		return false
	}

	req.conditions = slices.DeleteFunc(slices.Clone(req.conditions), isClient)
	return slices.ContainsFunc(findWinners(u.old, req), func(o *exposure) bool {
		return o.entrance == now.entrance && o.matchKey == now.matchKey && slices.Equal(o.backends, now.backends)
	})
}
