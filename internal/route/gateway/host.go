package gateway

import (
	"cmp"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// hostKey identifies one hostname of a route on one listener. name is the hostname as the route writes it, even if the
// listener's hostname is narrower, because precedence depends on the route's hostname.
type hostKey struct {
	listener model.ListenerRef
	name     string
}

// hostEdit is a pending change to the rules of one host.
type hostEdit struct {
	removedRoutes map[model.ObjectRef]bool
	addedRules    []*table.Rule
}

// hostEdits collects the pending changes of all hosts, so that each host is rebuilt only once.
type hostEdits map[hostKey]*hostEdit

func (e hostEdits) forHost(key hostKey) *hostEdit {
	if e[key] == nil {
		e[key] = &hostEdit{}
	}
	return e[key]
}

// routeHosts returns the hosts that a route is attached to, each with its Gateway. It returns nil for a nil route, and
// for TCP and UDP routes, which the proxy does not serve.
func routeHosts(route *model.Route) map[hostKey]model.ObjectName {
	if route == nil || route.Ref.Kind == model.KindTCPRoute || route.Ref.Kind == model.KindUDPRoute {
		return nil
	}

	gatewayByHost := map[hostKey]model.ObjectName{}
	for _, parent := range route.Parents {
		for _, attachment := range parent.Attachments {
			if len(route.Hostnames) == 0 {
				gatewayByHost[hostKey{listener: attachment.Listener, name: ""}] = parent.Gateway
			}
			for _, name := range attachment.Hostnames(route.Hostnames) {
				gatewayByHost[hostKey{listener: attachment.Listener, name: name}] = parent.Gateway
			}
		}
	}
	return gatewayByHost
}

// removeRoute marks the rules of a route, which may be nil, for removal from all its hosts.
func (e hostEdits) removeRoute(route *model.Route) {
	for key := range routeHosts(route) {
		edit := e.forHost(key)
		if edit.removedRoutes == nil {
			edit.removedRoutes = map[model.ObjectRef]bool{}
		}
		edit.removedRoutes[route.Ref] = true
	}
}

// addRoute adds the rules of a route, which may be nil, to all its hosts. The hosts of one Gateway share the compiled
// rules.
func (e hostEdits) addRoute(route *model.Route, api *model.GatewayAPI) {
	rulesByGateway := map[model.ObjectName][]*table.Rule{}
	for key, gateway := range routeHosts(route) {
		if rulesByGateway[gateway] == nil {
			rulesByGateway[gateway] = compileRoute(route, api.Gateway(gateway))
		}
		edit := e.forHost(key)
		edit.addedRules = append(edit.addedRules, rulesByGateway[gateway]...)
	}
}

// applyHostEdit rebuilds one host, and records its added and removed rules in changes.
func (c *Compiled) applyHostEdit(key hostKey, edit *hostEdit, changes *Changes) {
	hosts, _ := c.hostsByListener.Get(key.listener)
	pattern := hostPattern(key.name)

	var kept []*table.Rule
	if old := hosts.Get(pattern); old != nil {
		for _, rule := range slices.Concat(old.Rules.All(), old.TLSStreamRules) {
			if edit.removedRoutes[rule.Source] {
				changes.Removed = append(changes.Removed, rule)
			} else {
				kept = append(kept, rule)
			}
		}
	}
	changes.Added = append(changes.Added, edit.addedRules...)

	rules := c.mergeRules(kept, edit.addedRules)
	if len(rules) == 0 {
		hosts = hosts.Without(pattern)
	} else {
		hosts = hosts.With(pattern, newHost(pattern, rules))
	}

	if hosts.Empty() {
		c.hostsByListener = c.hostsByListener.Delete(key.listener)
	} else {
		c.hostsByListener = c.hostsByListener.Set(key.listener, hosts)
	}
}

// newHost returns a host with the given rules, which must be sorted and not empty.
func newHost(pattern table.HostPattern, rules []*table.Rule) *table.Host {
	host := &table.Host{HostPattern: pattern, FallThrough: true}
	if rules[0].Passthrough { // a listener never mixes TLSRoutes with other routes
		host.Passthrough = rules[0]
		host.TLSStreamRules = rules
	} else {
		host.Rules = table.NewRules(rules...)
	}
	return host
}

// mergeRules inserts added into the already sorted rules. It uses binary search to keep the number of comparisons low.
func (c *Compiled) mergeRules(sorted, added []*table.Rule) []*table.Rule {
	slices.SortStableFunc(added, c.comparePrecedence)

	merged := make([]*table.Rule, 0, len(sorted)+len(added))
	for _, rule := range added {
		pos, _ := slices.BinarySearchFunc(sorted, rule, c.comparePrecedence)
		merged = append(merged, sorted[:pos]...)
		merged = append(merged, rule)
		sorted = sorted[pos:]
	}
	return append(merged, sorted...)
}

// comparePrecedence orders rules by the rank of their matches, then by the age of their routes, then by their position
// in the route.
func (c *Compiled) comparePrecedence(a, b *table.Rule) int {
	if order := slices.Compare(b.Rank[:], a.Rank[:]); order != 0 {
		return order
	}
	if a.Source == b.Source {
		return cmp.Compare(a.Index, b.Index)
	}
	return c.api.Route(a.Source).CompareAge(&c.api.Route(b.Source).ObjectMeta)
}
