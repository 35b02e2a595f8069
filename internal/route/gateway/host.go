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
	removedRoutes map[model.ObjectRef]bool // routes
	addedRules    []*table.Rule
}

type hostEdits map[hostKey]*hostEdit

func (all hostEdits) forHost(key hostKey) *hostEdit {
	if all[key] == nil {
		all[key] = &hostEdit{}
	}
	return all[key]
}

// routeHosts returns the hosts of a route that may be nil, each with its Gateway.
func routeHosts(r *model.Route) map[hostKey]model.ObjectName {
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

func (all hostEdits) removeRoute(r *model.Route) {
	for key := range routeHosts(r) {
		e := all.forHost(key)
		if e.removedRoutes == nil {
			e.removedRoutes = map[model.ObjectRef]bool{}
		}
		e.removedRoutes[r.Ref] = true
	}
}

// addRoute compiles a route once for each Gateway, and lets all its hosts there share the rules.
func (all hostEdits) addRoute(r *model.Route, api *model.GatewayAPI) {
	compiled := map[model.ObjectName][]*table.Rule{}
	for key, name := range routeHosts(r) {
		if compiled[name] == nil {
			compiled[name] = compileRoute(r, api.Gateway(name))
		}
		e := all.forHost(key)
		e.addedRules = append(e.addedRules, compiled[name]...)
	}
}

// applyHostEdit applies an edit, and records it in changes.
func (c *Compiled) applyHostEdit(key hostKey, e *hostEdit, changes *Changes) {
	hosts, _ := c.hostsByListener.Get(key.listener)
	var kept []*table.Rule
	if old := hosts.Get(hostPattern(key.name)); old != nil {
		for _, r := range slices.Concat(old.Rules.All(), old.Streams) {
			if e.removedRoutes[r.Source] {
				changes.Removed = append(changes.Removed, r)
			} else {
				kept = append(kept, r)
			}
		}
	}

	changes.Added = append(changes.Added, e.addedRules...)
	if rules := c.mergeRules(kept, e.addedRules); len(rules) == 0 {
		hosts = hosts.Without(hostPattern(key.name))
	} else {
		h := &table.Host{HostPattern: hostPattern(key.name), FallThrough: true}
		if rules[0].Passthrough { // a listener takes either TLSRoutes or others
			h.Passthrough = rules[0]
			h.Streams = rules
		} else {
			h.Rules = table.NewRules(rules...)
		}
		hosts = hosts.With(h.HostPattern, h)
	}

	if hosts.Empty() {
		c.hostsByListener = c.hostsByListener.Delete(key.listener)
	} else {
		c.hostsByListener = c.hostsByListener.Set(key.listener, hosts)
	}
}

// mergeRules sorts new rules into those that are in order already. It compares only as often as a search does.
func (c *Compiled) mergeRules(ordered, added []*table.Rule) []*table.Rule {
	slices.SortStableFunc(added, c.comparePrecedence)
	all := make([]*table.Rule, 0, len(ordered)+len(added))
	for _, r := range added {
		at, _ := slices.BinarySearchFunc(ordered, r, c.comparePrecedence)
		all = append(append(all, ordered[:at]...), r)
		ordered = ordered[at:]
	}
	return append(all, ordered...)
}

// comparePrecedence orders rules by their precedence: that of their matches, then the age of their routes, then as written.
func (c *Compiled) comparePrecedence(a, b *table.Rule) int {
	if order := slices.Compare(b.Rank[:], a.Rank[:]); order != 0 || a.Source == b.Source {
		return cmp.Or(order, cmp.Compare(a.Index, b.Index))
	}
	return c.api.Route(a.Source).CompareAge(&c.api.Route(b.Source).ObjectMeta)
}
