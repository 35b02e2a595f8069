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

func (e effect) isLoss() bool { return e.code == model.ProtectionLost && e.severity != check.Note }

// doubted turns a certain loss into a warning.
func (e effect) doubted() effect {
	if e.severity != check.Broken {
		return e
	}
	return effect{check.Doubtful, e.code, "may have " + e.text}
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

func (g *effectGroups) add(what effect, e *exposure, address string) {
	key := effectGroup{what, e.object, e.cluster}
	if g.addresses[key] == nil {
		g.order = append(g.order, key)
	}
	g.addresses[key] = append(g.addresses[key], address)
}

// addHandovers adds the first sample for each effect and pair of addresses. It returns the addresses of the rules that
// take part in a loss.
func (g *effectGroups) addHandovers(handovers []handover) (isInLoss map[string]bool) {
	type key struct {
		effectGroup
		from, to string
	}

	// Put certain losses first, so that they hide the same loss as a warning.
	slices.SortStableFunc(handovers, func(a, b handover) int {
		return model.CompareBool(a.severity != check.Broken, b.severity != check.Broken)
	})

	isInLoss = map[string]bool{}
	seen := map[key]bool{}
	for _, h := range handovers {
		k := key{effectGroup{h.doubted(), h.now.object, h.now.cluster}, h.old.address, h.now.address}
		if seen[k] {
			continue
		}
		seen[k] = true

		g.add(h.effect, h.now, h.address)
		if h.isLoss() {
			isInLoss[h.old.address] = true
			isInLoss[h.now.address] = true
		}
	}
	return isInLoss
}

// compareExposures reports the URLs and Service ports that were added or removed, that lost protection, or that fail.
func (c *comparison) compareExposures() {
	before, after := indexExposures(c.before), indexExposures(c.after)
	c.nameLostURLs(after.served, before.byAddress)

	groups := effectGroups{addresses: map[effectGroup][]string{}}
	isInLoss := groups.addHandovers(compareRequests(before, after))
	for _, e := range after.served {
		if len(before.byAddress[e.address]) == 0 && !isInLoss[e.address] {
			text := "now reachable from outside" + describeProtection(e)
			groups.add(effect{check.Note, model.ExposureAdded, text}, e, e.address)
		}
	}
	for _, e := range before.served {
		if len(after.byAddress[e.address]) == 0 && !isInLoss[e.address] {
			groups.add(effect{check.Note, model.ExposureRemoved, "no longer reachable from outside"}, e, e.address)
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

func describeProtection(e *exposure) string {
	if len(e.Allowlist)+len(e.Recognized) > 0 || e.HasLogin || e.HasClientCertificate {
		return ", with access control"
	}
	return ""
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

	switch admitted := uncoveredRanges(old.Denylist, now.Denylist); {
	case len(admitted) == 0:
	case len(now.Denylist) == 0:
		lose("its denylist", isCertain && (len(now.Allowlist) == 0 || len(old.Allowlist) > 0))
	default:
		effects = append(effects, effect{check.Note, model.ExposureAdded, "no longer denies " + plural.List(admitted, 3)})
	}

	if lost := lostLimits(old.Limits, now.Limits); len(lost) > 0 {
		text := "lost its " + strings.Join(lost, ", ")
		if !isCertain {
			text = "may have " + text
		}
		effects = append(effects, effect{check.Doubtful, model.ProtectionLost, text})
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

	switch isPlainer := now.servesPlainHTTP > old.servesPlainHTTP; {
	case old.hasTLS != netpol.Yes:
	case now.hasTLS == netpol.No:
		lose("TLS", true)
	case isPlainer && now.servesPlainHTTP == netpol.Yes:
		effects = append(effects, effect{check.Doubtful, model.ProtectionLost, "now also served over plain HTTP"})
	case isPlainer && old.entrance.proxy == now.entrance.proxy: // another proxy may redirect all requests itself
		effects = append(effects, effect{check.Doubtful, model.ProtectionLost, "may now also be served over plain HTTP"})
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

// lostLimits names the limits that certainly applied, and certainly no longer do.
func lostLimits(old, now facts.Limits) (lost []string) {
	compare := func(name string, before, after facts.Limit) {
		if before == facts.Limited && after == facts.Unlimited {
			lost = append(lost, name)
		}
	}
	compare("rate limit", old.Rate, now.Rate)
	compare("connection limit", old.Connections, now.Connections)
	compare("body size limit", old.BodySize, now.BodySize)
	return lost
}

// difference returns the distinct items of a that b lacks, sorted.
func difference(a, b []string) []string {
	sorted := slices.Compact(slices.Sorted(slices.Values(a)))
	return slices.DeleteFunc(sorted, func(item string) bool { return slices.Contains(b, item) })
}

// uncoveredRanges returns the ranges that another list does not cover.
func uncoveredRanges(ranges, other []string) []string {
	return slices.DeleteFunc(difference(ranges, other), func(text string) bool {
		return text == facts.NoClients || facts.AllowlistCovers(other, text)
	})
}

// maxTracedURLs limits the URLs that are traced for one finding. They only illustrate it.
const maxTracedURLs = 5

// nameLostURLs adds to each new finding the URLs of its object that worked before, and now fail.
func (c *comparison) nameLostURLs(after []*exposure, oldIndex variants[string, *exposure]) {
	byObject := map[model.ObjectRef][]*exposure{}
	for i, e := range after {
		isOtherEntrance := i > 0 && after[i-1].address == e.address && after[i-1].object == e.object &&
			slices.Equal(after[i-1].backends, e.backends)
		if e.isURL && !isOtherEntrance && len(oldIndex[e.address]) > 0 {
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
