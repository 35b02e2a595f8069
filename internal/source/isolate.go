package source

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

// QuarantinePanickingObjects finds the objects for which plan panics, quarantines them, and publishes a snapshot with
// their fallbacks. Components call it only after a panic, so normal planning has no extra cost. lastGood is the last
// snapshot that the caller planned successfully, or nil.
func (b *Builder) QuarantinePanickingObjects(lastGood *model.Snapshot, plan model.Planner) {
	b.mu.Lock()
	defer b.mu.Unlock()

	current := b.Current()
	trial := &planTrial{plan: plan}
	// The search needs a snapshot that plans without a panic as its starting point. Use an empty one if lastGood fails.
	if lastGood == nil || !trial.passes(lastGood.WithoutDeadNodes()) {
		lastGood = model.EmptySnapshot()
	}

	safe := b.quarantine.quarantineBadChanges(trial, lastGood.WithoutDeadNodes(), current)
	b.publish(safe)
}

// QuarantinePanickingObjects is like Builder.QuarantinePanickingObjects, but the snapshots that plan receives include
// the liveness of this view.
func (v *NodeView) QuarantinePanickingObjects(lastGood *model.Snapshot, plan model.Planner) {
	v.builder.QuarantinePanickingObjects(lastGood, withLiveness(plan, v.Current().Liveness, model.EmptySnapshot()))
}

// withLiveness returns a Planner that adds a record to each snapshot before calling plan. last is the previously
// planned snapshot.
func withLiveness(plan model.Planner, record model.Liveness, last *model.Snapshot) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		s = s.WithLiveness(record, last)
		return withLiveness(plan(s), record, s)
	}
}

// planTrial tests whether snapshots can be planned without a panic. Planning is incremental, so each test continues
// from the last snapshot that passed.
type planTrial struct{ plan model.Planner }

// runPlan plans s, and returns the panic if there is one.
func (t *planTrial) runPlan(s *model.Snapshot) *guard.PanicError {
	return guard.Run(func() { t.plan = t.plan(s) })
}

// passes reports whether s can be planned without a panic.
func (t *planTrial) passes(s *model.Snapshot) bool { return t.runPlan(s) == nil }

// quarantine holds the parts of a snapshot, such as single Services, that make planning panic. The published snapshot
// has a replacement for each of them.
type quarantine map[model.SnapshotPart]quarantinedPart

// quarantinedPart is the state of one snapshot part in quarantine.
type quarantinedPart struct {
	trial    *planTrial      // tests whether a new version still panics
	lastGood *model.Snapshot // contains the last good version, if there is one
	objects  []model.QuarantinedObject
}

// quarantineBadChanges finds the changes between lastGood and next that make planning panic, and quarantines the
// changed objects. It returns next with replacements for those objects. It bisects the changes, so it also finds an
// object that panics only in combination with another one.
func (q quarantine) quarantineBadChanges(trial *planTrial, lastGood, next *model.Snapshot) *model.Snapshot {
	changed := model.ChangedParts(lastGood, next)
	// Undo all changes. bisect then reapplies them, and splits a group of changes in half whenever it panics.
	admitted := next.Edit(func(e *model.Editor) { e.CopyParts(lastGood, changed...) })
	if !trial.passes(admitted) {
		return next // planning panics even without the changes
	}

	var foundCause bool
	var bisect func(parts []model.SnapshotPart)
	bisect = func(parts []model.SnapshotPart) {
		candidate := admitted.Edit(func(e *model.Editor) { e.CopyParts(next, parts...) })
		panicErr := trial.runPlan(candidate)
		switch {
		case panicErr == nil:
			admitted = candidate
		case len(parts) > 1:
			bisect(parts[:len(parts)/2])
			bisect(parts[len(parts)/2:])
		case len(parts) == 1:
			admitted = q.quarantinePart(trial, parts[0], admitted, next, panicErr)
			foundCause = true
		}
	}
	bisect(changed)

	// If no cause was found, return next itself. A copy would be published as a new revision, and the caller would
	// immediately retry and panic again.
	if !foundCause {
		return next
	}
	return admitted
}

// quarantinePart quarantines one part of next. It returns lastGood, edited with the first fallback that passes the
// trial. If no fallback passes, it returns lastGood unchanged.
func (q quarantine) quarantinePart(
	trial *planTrial, part model.SnapshotPart, lastGood, next *model.Snapshot, panicErr *guard.PanicError,
) *model.Snapshot {
	objects, hasLastGood := objectsForPart(part, lastGood, next)

	result := lastGood
	description := describeDefaultFallback(hasLastGood)
	for _, fallback := range fallbacksForPart(part, next, lastGood) {
		candidate := lastGood.Edit(fallback.apply)
		if trial.passes(candidate) {
			result = candidate
			description = fallback.description
			break
		}
	}

	var quarantined []model.QuarantinedObject
	for _, obj := range objects {
		quarantined = append(quarantined, model.QuarantinedObject{
			Object:   obj,
			Failure:  panicError("plan it", panicErr).Error(),
			Fallback: description,
		})
	}

	q[part] = quarantinedPart{trial: trial, lastGood: lastGood, objects: quarantined}
	return result
}

// applyFallbacks returns next with each quarantined object replaced by the version in published. A quarantined object
// that has changed since previous gets another chance. If anything other than a Service has changed, all of them do,
// because that change may have removed the cause of the panic.
func (q quarantine) applyFallbacks(published, previous, next *model.Snapshot) *model.Snapshot {
	changed := model.ChangedParts(previous, next)
	retryAll := slices.ContainsFunc(changed, func(p model.SnapshotPart) bool { return p.Kind != model.ServicePart })

	// Take the objects that get another chance out of quarantine, and put their last good versions into lastGood.
	trials := map[*planTrial]bool{}
	lastGood := published
	for part, entry := range q {
		if retryAll || slices.Contains(changed, part) {
			trials[entry.trial] = true
			lastGood = lastGood.Edit(func(e *model.Editor) { e.CopyParts(entry.lastGood, part) })
			delete(q, part)
		}
	}

	// The objects that stay in quarantine keep their published replacements.
	remaining := slices.Collect(maps.Keys(q))
	next = next.Edit(func(e *model.Editor) { e.CopyParts(published, remaining...) })

	// Test the released objects. Any that still makes planning panic goes back into quarantine.
	for trial := range trials {
		next = q.quarantineBadChanges(trial, lastGood, next)
	}
	return next
}

// objectsForPart returns the API objects that caused a snapshot part to change. It also reports whether lastGood
// contains a version of the part.
func objectsForPart(
	part model.SnapshotPart, lastGood, next *model.Snapshot,
) (objects []model.ConfigObject, hasLastGood bool) {
	add := func(kind string, name model.ObjectName, uid string) {
		objects = append(objects, model.ConfigObject{APIVersion: apiVersionForKind(kind), Kind: kind, Name: name, UID: uid})
	}

	switch part.Kind {
	case model.NodePart:
		add("Node", part.Name, part.Name.Name) // Events use the name of a Node as its UID
		hasLastGood = lastGood.NodeByName(part.Name.Name) != nil
	case model.ServicePart:
		add("Service", part.Name, "")
		hasLastGood = lastGood.Service(part.Name) != nil
	case model.IngressPart:
		ing := cmp.Or(next.Ingress(part.Name), &model.Ingress{})
		add("Ingress", part.Name, ing.UID)
		hasLastGood = lastGood.Ingress(part.Name) != nil
	case model.GatewayPart:
		ref := model.ObjectRef{Kind: part.ObjectKind, ObjectName: part.Name}
		objects = []model.ConfigObject{gatewayEventRef(&model.ObjectMeta{Ref: ref})}
	case model.DNSPart:
		for _, name := range []model.ObjectName{mainDNSConfig, customDNSConfig} {
			if !maps.Equal(dnsFilesFrom(lastGood.DNS, name), dnsFilesFrom(next.DNS, name)) {
				add("ConfigMap", name, "")
			}
		}
		hasLastGood = lastGood.DNSSynced
	case model.LoadBalancingPart:
		objects = changedPoolsAndPeers(lastGood.LoadBalancing, next.LoadBalancing)
		hasLastGood = lastGood.LoadBalancing != nil
	}

	if len(objects) == 0 {
		objects = []model.ConfigObject{{}} // no single object is the cause
	}
	return objects, hasLastGood
}

// dnsFilesFrom returns the files of a DNS configuration that come from one ConfigMap.
func dnsFilesFrom(c *model.DNSConfig, configMap model.ObjectName) map[string]string {
	if c == nil {
		return nil
	}

	files := map[string]string{}
	for file, text := range c.CustomFiles {
		if c.ConfigMaps[file] == configMap.Name {
			files[file] = text
		}
	}
	if configMap == mainDNSConfig {
		files["Corefile"] = c.Corefile
	}
	return files
}

// changedPoolsAndPeers returns the API objects of the address pools and BGP peers that are new or changed in next.
func changedPoolsAndPeers(lastGood, next *model.LoadBalancing) []model.ConfigObject {
	if next == nil {
		return nil
	}

	var objects []model.ConfigObject
	for _, pool := range next.Pools {
		isSame := func(old model.Pool) bool { return reflect.DeepEqual(old, pool) }
		if lastGood == nil || !slices.ContainsFunc(lastGood.Pools, isSame) {
			objects = append(objects, pool.Object)
		}
	}

	for _, peer := range next.Peers {
		isSame := func(old model.BGPPeer) bool { return reflect.DeepEqual(old, peer) }
		if lastGood == nil || !slices.ContainsFunc(lastGood.Peers, isSame) {
			objects = append(objects, peer.Object)
		}
	}
	return objects
}
