package change

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/text/plural"
)

// effect is one consequence of a change for an exposure. The zero value means none.
type effect struct {
	severity check.Severity
	code     model.Code
	text     string // is followed by the addresses
}

// effectGroups collects the addresses of each object that have the same effect, so that they share an entry.
type effectGroups struct {
	order     []effectGroup
	addresses map[effectGroup][]string
}

type effectGroup struct {
	effect
	object  model.ObjectRef
	cluster *Cluster
}

func (g *effectGroups) add(what effect, e *exposure) {
	key := effectGroup{what, e.object, e.cluster}
	if g.addresses[key] == nil {
		g.order = append(g.order, key)
	}
	g.addresses[key] = append(g.addresses[key], e.address)
}

func indexExposures(tree Tree) (all []*exposure, index variants[string, *exposure]) {
	index = variants[string, *exposure]{}
	for _, cluster := range tree.Merged {
		for _, e := range listExposures(cluster) {
			all = append(all, e)
			if !e.isRedirect && !e.isCanary {
				index.add(e.address, cluster.Root, e)
			}
		}
	}
	return all, index
}

// compareExposures reports the URLs and Service ports that were added or removed, that lost protection, or that fail.
func (c *comparison) compareExposures() {
	before, oldIndex := indexExposures(c.before)
	after, newIndex := indexExposures(c.after)
	c.nameLostURLs(after, oldIndex)

	groups := effectGroups{addresses: map[effectGroup][]string{}}
	requests := requestComparison{indexHosts(before), indexHosts(after), &groups}
	for _, e := range after {
		if e.isRedirect || e.isCanary {
			continue
		}

		old := oldIndex.counterparts(e.address, e.cluster.Root)
		isLoss := !hasSameRule(old, e) && requests.compare(e, e.rule.condition)
		if len(old) == 0 {
			if !isLoss {
				groups.add(effect{check.Note, model.ExposureAdded, "now reachable from outside" + describeProtection(e)}, e)
			}
			continue
		}

		// Several objects may serve one address, such as an internal and a public one. Prefer the same object.
		old = prefer(old, func(o *exposure) bool { return o.object == e.object })
		old = prefer(old, func(o *exposure) bool { return o.rule.condition == e.rule.condition || o.rule.condition == "" })
		old = prefer(old, func(o *exposure) bool { return o.rule.condition == e.rule.condition })
		for _, what := range commonEffects(old, e) {
			groups.add(what, e)
		}
	}
	for _, e := range before {
		if e.isRedirect || e.isCanary {
			continue
		}

		// Requests that miss the condition of a removed rule never had its protection, so judge only plain requests.
		isLoss := !hasSameRule(newIndex.counterparts(e.address, e.cluster.Root), e) && requests.compare(e, "")
		if len(newIndex[e.address]) == 0 && !isLoss {
			groups.add(effect{check.Note, model.ExposureRemoved, "no longer reachable from outside"}, e)
		}
	}

	entries := map[*Cluster][]check.Entry{}
	seenRemovals := map[string]bool{}
	for _, group := range groups.order {
		addresses := slices.Compact(slices.Sorted(slices.Values(groups.addresses[group])))
		reason := group.cluster.Set.Placeholders.Restore(group.text + ": " + plural.List(addresses, 5))
		entry := newEntry(group.severity, group.code, group.object, reason)
		if group.code != model.ExposureRemoved {
			entries[group.cluster] = append(entries[group.cluster], entry)
		} else if !seenRemovals[entry.String()] { // it has no position, because its file may be gone
			seenRemovals[entry.String()] = true
			c.result.Notes = append(c.result.Notes, redacted(entry))
		}
	}
	for _, cluster := range c.after.Merged {
		c.add(cluster, entries[cluster])
	}
}

// prefer returns the exposures that pass a test, or all of them if none does.
func prefer(all []*exposure, isPreferred func(*exposure) bool) []*exposure {
	if !slices.ContainsFunc(all, isPreferred) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(e *exposure) bool { return !isPreferred(e) })
}

func describeProtection(e *exposure) string {
	if len(e.Allowlist)+len(e.Recognized) > 0 || e.HasLogin || e.HasClientCertificate {
		return ", with access control"
	}
	return ""
}

// commonEffects returns the effects that replacing each of the old exposures with e has.
func commonEffects(old []*exposure, e *exposure) []effect {
	common := listEffects(old[0], e)
	for _, other := range old[1:] {
		effects := listEffects(other, e)
		common = slices.DeleteFunc(common, func(what effect) bool { return !slices.Contains(effects, what) })
	}
	return common
}

// listEffects compares the protection of one address. A loss is only a warning if something that minato cannot evaluate
// may have replaced the protection, or if minato never evaluated it.
func listEffects(old, now *exposure) (effects []effect) {
	gained := difference(now.Recognized, old.Recognized)
	lose := func(what string, isCertain bool) {
		if isCertain {
			effects = append(effects, effect{check.Broken, model.ProtectionLost, "lost " + what})
		} else {
			effects = append(effects, effect{check.Doubtful, model.ProtectionLost, "may have lost " + what})
		}
	}

	isCertain := len(gained) == 0 && (!now.IsIncomplete || old.IsIncomplete)
	switch added := uncoveredRanges(now.Allowlist, old.Allowlist); {
	case len(old.Allowlist) == 0:
	case len(now.Allowlist) == 0 && old.SatisfyAny && now.HasLogin: // the login was enough before, too
	case len(now.Allowlist) == 0:
		lose("its allowlist", isCertain)
	case now.SatisfyAny && !old.SatisfyAny:
		lose("its allowlist for clients that log in (satisfy: any)", isCertain)
	case len(added) > 0:
		effects = append(effects, effect{check.Note, model.ExposureAdded, "now also admits " + plural.List(added, 3)})
	}

	switch {
	case !old.HasLogin:
	case !now.HasLogin && old.SatisfyAny && len(now.Allowlist) > 0: // the allowlist was enough before, too
	case !now.HasLogin:
		lose("its login", isCertain && (old.HasClientCertificate || !now.HasClientCertificate))
	case now.SatisfyAny && !old.SatisfyAny:
		lose("its login for clients on the allowlist (satisfy: any)", isCertain)
	}

	if old.HasClientCertificate && !now.HasClientCertificate {
		lose("its check of client certificates", isCertain && (old.HasLogin || !now.HasLogin))
	}
	if old.hasTLS == netpol.Yes && now.hasTLS == netpol.No {
		lose("TLS", true)
	}

	isReplaced := len(gained) > 0 || (now.HasLogin && !old.HasLogin) || (len(now.Allowlist) > 0 && len(old.Allowlist) == 0)
	isReplaced = isReplaced || (now.HasClientCertificate && !old.HasClientCertificate)
	if dropped := difference(old.Unknown, now.Unknown); len(dropped) > 0 {
		text := "no longer uses " + strings.Join(dropped, " and ") + ", which the old files did not define"
		effects = append(effects, effect{check.Note, model.ProtectionLost, text})
	}
	if dropped := difference(old.Recognized, now.Recognized); len(dropped) > 0 && !isReplaced {
		lose("access control, without "+strings.Join(dropped, " and "), false)
	}
	return effects
}

// difference returns the distinct items of a that b lacks, sorted.
func difference(a, b []string) []string {
	sorted := slices.Compact(slices.Sorted(slices.Values(a)))
	return slices.DeleteFunc(sorted, func(item string) bool { return slices.Contains(b, item) })
}

// uncoveredRanges returns the entries of an allowlist that the old one does not cover.
func uncoveredRanges(ranges, old []string) []string {
	return slices.DeleteFunc(difference(ranges, old), func(text string) bool {
		return text == facts.NoClients || facts.AllowlistCovers(old, text)
	})
}

// maxTracedURLs limits the URLs that are traced for one finding. They only illustrate it.
const maxTracedURLs = 5

// nameLostURLs adds to each new finding the URLs of its object that worked before, and now fail.
func (c *comparison) nameLostURLs(after []*exposure, oldIndex variants[string, *exposure]) {
	byObject := map[model.ObjectRef][]*exposure{}
	for _, e := range after {
		if e.isURL && !e.isRedirect && len(oldIndex[e.address]) > 0 {
			byObject[e.object] = append(byObject[e.object], e)
			for _, backend := range e.backends {
				byObject[explain.ServiceRef(backend)] = append(byObject[explain.ServiceRef(backend)], e)
			}
		}
	}

	for i, entry := range c.result.Findings {
		candidates := byObject[entry.Object()]
		delete(byObject, entry.Object())

		var lost []string
		for _, e := range candidates[:min(len(candidates), maxTracedURLs)] {
			old := oldIndex.counterparts(e.address, e.cluster.Root)[0]
			if fails(e) == netpol.Yes && fails(old) == netpol.No {
				lost = append(lost, e.cluster.Set.Placeholders.Restore(e.url()))
			}
		}
		if len(lost) > 0 {
			entry.Reason += fmt.Sprintf("; %s worked before", plural.List(difference(lost, nil), 3))
			c.result.Findings[i] = redacted(entry)
		}
	}
}

func (e *exposure) url() string {
	if e.hasTLS == netpol.Yes {
		return "https://" + e.address
	}
	return "http://" + e.address
}

// fails traces a request for the URL of e from outside the cluster.
func fails(e *exposure) netpol.Tristate {
	result, err := e.cluster.Explain(explain.Query{To: e.url(), From: "lan", Namespace: e.object.Namespace})
	if err != nil || (result.Fails() && !result.Certain) {
		return netpol.Unknown
	}
	return netpol.FromBool(result.Fails())
}
