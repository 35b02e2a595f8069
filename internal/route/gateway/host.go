package gateway

import (
	"cmp"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// hostKey is a hostname of routes at a listener. It is the route's own and not the intersection with the listener's,
// because that decides the precedence.
type hostKey struct {
	listener model.ListenerRef
	name     string
}

// hostEdit is the change of one host.
type hostEdit struct {
	removed map[model.ObjectRef]bool // routes
	added   []*table.Rule
}

type edits map[hostKey]*hostEdit

func (all edits) of(key hostKey) *hostEdit {
	if all[key] == nil {
		all[key] = &hostEdit{}
	}
	return all[key]
}

// hostsOf returns the hosts of a route that may be nil, each with its Gateway.
func hostsOf(r *model.Route) map[hostKey]model.ObjectName {
	if r == nil || r.Ref.Kind == model.KindTCPRoute || r.Ref.Kind == model.KindUDPRoute {
		return nil
	}

	all := map[hostKey]model.ObjectName{}
	for _, p := range r.Parents {
		for _, a := range p.Attachments {
			if len(r.Hostnames) == 0 {
				all[hostKey{a.Listener, ""}] = p.Gateway
			}
			for _, name := range a.Hostnames(r.Hostnames) {
				all[hostKey{a.Listener, name}] = p.Gateway
			}
		}
	}
	return all
}

func (all edits) remove(r *model.Route) {
	for key := range hostsOf(r) {
		e := all.of(key)
		if e.removed == nil {
			e.removed = map[model.ObjectRef]bool{}
		}
		e.removed[r.Ref] = true
	}
}

// add compiles a route once for each Gateway, and lets all its hosts there share the rules.
func (all edits) add(r *model.Route, api *model.GatewayAPI) {
	compiled := map[model.ObjectName][]*table.Rule{}
	for key, name := range hostsOf(r) {
		if compiled[name] == nil {
			compiled[name] = compile(r, api.Gateway(name))
		}
		e := all.of(key)
		e.added = append(e.added, compiled[name]...)
	}
}

// editHost applies an edit, and records it in changes.
func (c *Compiled) editHost(key hostKey, e *hostEdit, changes *Changes) {
	hosts, _ := c.hosts.Get(key.listener)
	var kept []*table.Rule
	if old := hosts.Get(pattern(key.name)); old != nil {
		for _, r := range slices.Concat(old.Rules.All(), old.Streams) {
			if e.removed[r.Source] {
				changes.Removed = append(changes.Removed, r)
			} else {
				kept = append(kept, r)
			}
		}
	}

	changes.Added = append(changes.Added, e.added...)
	if rules := c.merge(kept, e.added); len(rules) == 0 {
		hosts = hosts.Without(pattern(key.name))
	} else {
		h := &table.Host{HostPattern: pattern(key.name), FallThrough: true}
		if rules[0].Passthrough { // a listener takes either TLSRoutes or others
			h.Passthrough = rules[0]
			h.Streams = rules
		} else {
			h.Rules = table.NewRules(rules...)
		}
		hosts = hosts.With(h.HostPattern, h)
	}

	if hosts.Empty() {
		c.hosts = c.hosts.Delete(key.listener)
	} else {
		c.hosts = c.hosts.Set(key.listener, hosts)
	}
}

// merge sorts new rules into those that are in order already. It compares only as often as a search does.
func (c *Compiled) merge(ordered, added []*table.Rule) []*table.Rule {
	slices.SortStableFunc(added, c.compare)
	all := make([]*table.Rule, 0, len(ordered)+len(added))
	for _, r := range added {
		at, _ := slices.BinarySearchFunc(ordered, r, c.compare)
		all = append(append(all, ordered[:at]...), r)
		ordered = ordered[at:]
	}
	return append(all, ordered...)
}

// compare orders rules by their precedence: that of their matches, then the age of their routes, then as written.
func (c *Compiled) compare(a, b *table.Rule) int {
	if order := slices.Compare(b.Rank[:], a.Rank[:]); order != 0 || a.Source == b.Source {
		return cmp.Or(order, cmp.Compare(a.Index, b.Index))
	}
	return c.of.Route(a.Source).CompareAge(&c.of.Route(b.Source).ObjectMeta)
}
