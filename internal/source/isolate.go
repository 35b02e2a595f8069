package source

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

// Isolate sets aside the objects for which plan panics, and publishes a snapshot with their fallbacks. A component
// calls it after a panic, with the last snapshot that it took without one, or nil. So planning costs nothing extra
// until something panics.
func (b *Builder) Isolate(good *model.Snapshot, plan model.Planner) {
	b.mu.Lock()
	defer b.mu.Unlock()
	current := b.Current()
	t := &planTrial{plan}
	if good == nil || !t.passes(good.WithoutDeadNodes()) {
		good = model.EmptySnapshot()
	}
	b.publish(b.quarantine.admitChanges(t, good.WithoutDeadNodes(), current))
}

// Isolate is as Builder.Isolate. The plans see the peers of this View.
func (v *NodeView) Isolate(good *model.Snapshot, plan model.Planner) {
	v.builder.Isolate(good, withPeers(plan, v.node, v.Current().Peers, model.EmptySnapshot()))
}

func withPeers(plan model.Planner, node string, peers []model.Peer, last *model.Snapshot) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		s = s.WithPeers(peers).WithDeadNodes(model.DeadNodes(node, peers), last)
		return withPeers(plan(s), node, peers, s)
	}
}

// planTrial has the Planner that starts from the last snapshot that it planned without a panic.
type planTrial struct{ plan model.Planner }

func (t *planTrial) runPlan(s *model.Snapshot) *guard.PanicError {
	return guard.Run(func() { t.plan = t.plan(s) })
}

func (t *planTrial) passes(s *model.Snapshot) bool { return t.runPlan(s) == nil }

// quarantine has the parts whose plans panic. The published snapshot has their fallbacks.
type quarantine map[model.SnapshotPart]quarantinedPart

type quarantinedPart struct {
	trial    *planTrial      // that the next version must pass
	lastGood *model.Snapshot // has the last good version, if there is one
	objects  []model.QuarantinedObject
}

// admitChanges goes from good to next, and returns next with fallbacks for the parts that do not pass the trial. It finds them
// by halving the changes, so it also finds an object that panics only together with another one.
func (q quarantine) admitChanges(t *planTrial, good, next *model.Snapshot) *model.Snapshot {
	parts := model.ChangedParts(good, next)
	found := false
	admitted := next.Edit(func(e *model.Editor) { e.CopyParts(good, parts...) })
	if !t.passes(admitted) {
		return next // none of the changes is the cause
	}

	var add func(parts []model.SnapshotPart)
	add = func(parts []model.SnapshotPart) {
		s := admitted.Edit(func(e *model.Editor) { e.CopyParts(next, parts...) })
		switch failure := t.runPlan(s); {
		case failure == nil:
			admitted = s
		case len(parts) > 1:
			add(parts[:len(parts)/2])
			add(parts[len(parts)/2:])
		case len(parts) == 1:
			admitted = q.quarantinePart(t, parts[0], admitted, next, failure)
			found = true
		}
	}

	add(parts)
	if !found {
		return next // a new revision would make the caller try again at once
	}
	return admitted
}

// quarantinePart returns good with the first fallback for a part of next that passes the trial.
func (q quarantine) quarantinePart(
	t *planTrial, p model.SnapshotPart, good, next *model.Snapshot, failure *guard.PanicError,
) *model.Snapshot {
	objects, known := objectsForPart(p, good, next)
	instead := describeDefaultFallback(known)
	result := good
	for _, fallback := range planFallbacks(p, next, good) {
		if s := good.Edit(fallback.apply); t.passes(s) {
			result = s
			instead = fallback.description
			break
		}
	}

	var all []model.QuarantinedObject
	for _, o := range objects {
		all = append(all, model.QuarantinedObject{Object: o, Failure: panicError("plan it", failure).Error(), Fallback: instead})
	}

	q[p] = quarantinedPart{t, good, all}
	return result
}

// applyFallbacks returns next with the fallbacks that published has. It tries a part again when it has changed since last, or
// when something that rarely changes may have been the other half of the cause.
func (q quarantine) applyFallbacks(published, last, next *model.Snapshot) *model.Snapshot {
	changed := model.ChangedParts(last, next)
	all := slices.ContainsFunc(changed, func(p model.SnapshotPart) bool { return p.Kind != model.ServicePart })
	trials := map[*planTrial]bool{}
	good := published
	for p, hold := range q {
		if all || slices.Contains(changed, p) {
			trials[hold.trial] = true
			good = good.Edit(func(e *model.Editor) { e.CopyParts(hold.lastGood, p) })
			delete(q, p)
		}
	}

	next = next.Edit(func(e *model.Editor) { e.CopyParts(published, slices.Collect(maps.Keys(q))...) })
	for t := range trials {
		next = q.admitChanges(t, good, next)
	}
	return next
}

// objectsForPart returns the API objects behind the change of a part, and whether good has a version of the part.
func objectsForPart(p model.SnapshotPart, good, next *model.Snapshot) (all []model.ConfigObject, known bool) {
	object := func(kind string, name model.ObjectName, uid string) []model.ConfigObject {
		return []model.ConfigObject{{APIVersion: apiVersionForKind(kind), Kind: kind, Name: name, UID: uid}}
	}

	switch p.Kind {
	case model.NodePart:
		return object("Node", p.Name, p.Name.Name), good.NodeByName(p.Name.Name) != nil // Events have its name as UID
	case model.ServicePart:
		return object("Service", p.Name, ""), good.Service(p.Name) != nil
	case model.IngressPart:
		return object("Ingress", p.Name, cmp.Or(next.Ingress(p.Name), &model.Ingress{}).UID), good.Ingress(p.Name) != nil
	case model.GatewayPart:
		return []model.ConfigObject{gatewayEventObject(&model.ObjectMeta{Ref: model.ObjectRef{
			Kind:       p.ObjectKind,
			ObjectName: p.Name,
		}})}, false
	case model.DNSPart:
		for _, name := range []model.ObjectName{mainDNSConfig, customDNSConfig} {
			if !maps.Equal(dnsFilesFrom(good.DNS, name), dnsFilesFrom(next.DNS, name)) {
				all = append(all, object("ConfigMap", name, "")...)
			}
		}
		known = good.DNSSynced
	case model.LoadBalancingPart:
		all = changedPoolsAndPeers(good.LoadBalancing, next.LoadBalancing)
		known = good.LoadBalancing != nil
	}

	if len(all) == 0 {
		all = []model.ConfigObject{{}}
	}
	return all, known
}

// dnsFilesFrom returns the files that a DNS configuration has from one ConfigMap.
func dnsFilesFrom(c *model.DNSConfig, configMap model.ObjectName) map[string]string {
	if c == nil {
		return nil
	}
	files := map[string]string{}
	for file, text := range c.Custom {
		if c.ConfigMaps[file] == configMap.Name {
			files[file] = text
		}
	}
	if configMap == mainDNSConfig {
		files["Corefile"] = c.Corefile
	}
	return files
}

// changedPoolsAndPeers returns the objects of the pools and the peers that are new or changed in next.
func changedPoolsAndPeers(lastGood, next *model.LoadBalancing) (objects []model.ConfigObject) {
	if next == nil {
		return nil
	}

	for _, p := range next.Pools {
		if lastGood == nil || !slices.ContainsFunc(lastGood.Pools, func(o model.Pool) bool { return reflect.DeepEqual(o, p) }) {
			objects = append(objects, p.Object)
		}
	}

	for _, p := range next.Peers {
		if lastGood == nil || !slices.ContainsFunc(lastGood.Peers, func(o model.BGPPeer) bool { return reflect.DeepEqual(o, p) }) {
			objects = append(objects, p.Object)
		}
	}
	return objects
}
