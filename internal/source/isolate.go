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
	t := &trial{plan}
	if good == nil || !t.passes(good.WithoutDeadNodes()) {
		good = model.EmptySnapshot()
	}
	b.publish(b.held.admit(t, good.WithoutDeadNodes(), current))
}

// Isolate is as Builder.Isolate. The plans see the peers of this View.
func (v *NodeView) Isolate(good *model.Snapshot, plan model.Planner) {
	v.from.Isolate(good, withPeers(plan, v.node, v.Current().Peers, model.EmptySnapshot()))
}

func withPeers(plan model.Planner, node string, peers []model.Peer, last *model.Snapshot) model.Planner {
	return func(s *model.Snapshot) model.Planner {
		s = s.WithPeers(peers).WithDeadNodes(model.DeadNodes(node, peers), last)
		return withPeers(plan(s), node, peers, s)
	}
}

// trial has the Planner that starts from the last snapshot that it planned without a panic.
type trial struct{ plan model.Planner }

func (t *trial) try(s *model.Snapshot) *guard.PanicError {
	return guard.Run(func() { t.plan = t.plan(s) })
}

func (t *trial) passes(s *model.Snapshot) bool { return t.try(s) == nil }

// held has the parts whose plans panic. The published snapshot has their fallbacks.
type held map[model.SnapshotPart]hold

type hold struct {
	trial   *trial          // that the next version must pass
	good    *model.Snapshot // has the last good version, if there is one
	objects []model.QuarantinedObject
}

// admit goes from good to next, and returns next with fallbacks for the parts that do not pass the trial. It finds them
// by halving the changes, so it also finds an object that panics only together with another one.
func (h held) admit(t *trial, good, next *model.Snapshot) *model.Snapshot {
	parts := model.ChangedParts(good, next)
	found := false
	admitted := next.Edit(func(e *model.Editor) { e.CopyParts(good, parts...) })
	if !t.passes(admitted) {
		return next // none of the changes is the cause
	}

	var add func(parts []model.SnapshotPart)
	add = func(parts []model.SnapshotPart) {
		s := admitted.Edit(func(e *model.Editor) { e.CopyParts(next, parts...) })
		switch failure := t.try(s); {
		case failure == nil:
			admitted = s
		case len(parts) > 1:
			add(parts[:len(parts)/2])
			add(parts[len(parts)/2:])
		case len(parts) == 1:
			admitted = h.setAside(t, parts[0], admitted, next, failure)
			found = true
		}
	}

	add(parts)
	if !found {
		return next // a new revision would make the caller try again at once
	}
	return admitted
}

// setAside returns good with the first fallback for a part of next that passes the trial.
func (h held) setAside(
	t *trial, p model.SnapshotPart, good, next *model.Snapshot, failure *guard.PanicError,
) *model.Snapshot {
	objects, known := objectsOf(p, good, next)
	instead := lastOrNothing(known)
	result := good
	for _, fallback := range fallbacksForUnplanned(p, next, good) {
		if s := good.Edit(fallback.set); t.passes(s) {
			result = s
			instead = fallback.instead
			break
		}
	}

	var all []model.QuarantinedObject
	for _, o := range objects {
		all = append(all, model.QuarantinedObject{Object: o, Failure: bug("plan it", failure).Error(), Fallback: instead})
	}

	h[p] = hold{t, good, all}
	return result
}

// follow returns next with the fallbacks that published has. It tries a part again when it has changed since last, or
// when something that rarely changes may have been the other half of the cause.
func (h held) follow(published, last, next *model.Snapshot) *model.Snapshot {
	changed := model.ChangedParts(last, next)
	all := slices.ContainsFunc(changed, func(p model.SnapshotPart) bool { return p.Kind != model.ServicePart })
	trials := map[*trial]bool{}
	good := published
	for p, hold := range h {
		if all || slices.Contains(changed, p) {
			trials[hold.trial] = true
			good = good.Edit(func(e *model.Editor) { e.CopyParts(hold.good, p) })
			delete(h, p)
		}
	}

	next = next.Edit(func(e *model.Editor) { e.CopyParts(published, slices.Collect(maps.Keys(h))...) })
	for t := range trials {
		next = h.admit(t, good, next)
	}
	return next
}

// objectsOf returns the API objects behind the change of a part, and whether good has a version of the part.
func objectsOf(p model.SnapshotPart, good, next *model.Snapshot) (all []model.ConfigObject, known bool) {
	object := func(kind string, name model.ObjectName, uid string) []model.ConfigObject {
		return []model.ConfigObject{{APIVersion: apiVersion(kind), Kind: kind, Name: name, UID: uid}}
	}

	switch p.Kind {
	case model.NodePart:
		return object("Node", p.Name, p.Name.Name), good.NodeByName(p.Name.Name) != nil // Events have its name as UID
	case model.ServicePart:
		return object("Service", p.Name, ""), good.Service(p.Name) != nil
	case model.IngressPart:
		return object("Ingress", p.Name, cmp.Or(next.Ingress(p.Name), &model.Ingress{}).UID), good.Ingress(p.Name) != nil
	case model.GatewayPart:
		return []model.ConfigObject{gatewayObject(&model.ObjectMeta{Ref: model.ObjectRef{
			Kind:       p.ObjectKind,
			ObjectName: p.Name,
		}})}, false
	case model.DNSPart:
		for _, name := range []model.ObjectName{mainDNSConfig, customDNSConfig} {
			if !maps.Equal(filesOf(good.DNS, name), filesOf(next.DNS, name)) {
				all = append(all, object("ConfigMap", name, "")...)
			}
		}
		known = good.DNSSynced
	case model.LoadBalancingPart:
		all = changedPools(good.LoadBalancing, next.LoadBalancing)
		known = good.LoadBalancing != nil
	}

	if len(all) == 0 {
		all = []model.ConfigObject{{}}
	}
	return all, known
}

// filesOf returns the files that a DNS configuration has from one ConfigMap.
func filesOf(c *model.DNSConfig, configMap model.ObjectName) map[string]string {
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

// changedPools returns the objects of the pools and the peers that are new or changed in next.
func changedPools(good, next *model.LoadBalancing) (all []model.ConfigObject) {
	if next == nil {
		return nil
	}

	for _, p := range next.Pools {
		if good == nil || !slices.ContainsFunc(good.Pools, func(o model.Pool) bool { return reflect.DeepEqual(o, p) }) {
			all = append(all, p.Object)
		}
	}

	for _, p := range next.Peers {
		if good == nil || !slices.ContainsFunc(good.Peers, func(o model.BGPPeer) bool { return reflect.DeepEqual(o, p) }) {
			all = append(all, p.Object)
		}
	}
	return all
}
