package route

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// addressRoutes holds the routes that are served at one IP address. IngressClasses share one address, unless a class
// has a dedicated address.
type addressRoutes struct {
	ingresses *ingress.Compiled
	table     table.Table
}

// emptyAddressRoutes returns routes that have the two Ingress ports, but no hosts.
func emptyAddressRoutes() addressRoutes {
	ingresses := ingress.New()
	return addressRoutes{ingresses: ingresses, table: ingresses.AddPorts(table.Table{}, nil, nil, nil)}
}

// withChanges returns the routes for the new snapshot s, and the hosts that changed. last is the previous snapshot.
// dedicatedClass is the class that owns the address, or empty for the shared address.
func (r addressRoutes) withChanges(
	dedicatedClass string, changes []model.IngressChange, last, s *model.Snapshot,
) (addressRoutes, []ingress.HostChange) {
	var hosts []ingress.HostChange
	r.ingresses, hosts = r.ingresses.Next(changesAtAddress(dedicatedClass, changes))

	// config provides the settings of ports 80 and 443. healthClass is the class whose health check path they answer.
	config := s.TakenOverConfig(dedicatedClass)
	if dedicatedClass == "" {
		config = cmp.Or(r.soleClassAtSharedAddress(s), s.SharedAddressParameters())
	}
	healthClass := firstTakenOverClass(dedicatedClass, s)

	portsUnchanged := len(hosts) == 0 &&
		s.DefaultCertificate == last.DefaultCertificate &&
		config == r.portConfig() &&
		healthClass == firstTakenOverClass(dedicatedClass, last)
	if portsUnchanged {
		return r, hosts
	}

	// Rebuild the ports. Return their default backend as a changed host too, so that the caller updates the reference
	// count of its pool.
	oldFallback := r.fallbackHost()
	r.table = r.ingresses.AddPorts(r.table, s.DefaultCertificate, config, healthClass)
	return r, append(hosts, ingress.HostChange{Old: oldFallback, New: r.fallbackHost()})
}

// changesAtAddress returns the changes that affect one address. An Ingress that moves between addresses appears as
// deleted at the old one, and as created at the new one.
func changesAtAddress(dedicatedClass string, changes []model.IngressChange) []model.IngressChange {
	var relevant []model.IngressChange
	for _, change := range changes {
		if change.Old != nil && change.Old.DedicatedClass != dedicatedClass {
			change.Old = nil
		}
		if change.New != nil && change.New.DedicatedClass != dedicatedClass {
			change.New = nil
		}
		if change.Old != nil || change.New != nil {
			relevant = append(relevant, change)
		}
	}
	return relevant
}

// firstTakenOverClass returns the first class at an address that minato has taken over from ingress-nginx, or nil.
// dedicatedClass is the class that owns the address, or "" for the shared address.
func firstTakenOverClass(dedicatedClass string, s *model.Snapshot) *model.ProxyConfig {
	for _, config := range s.TakenOverConfigs {
		if config.IsServedAt(dedicatedClass) {
			return config
		}
	}
	return nil
}

// soleClassAtSharedAddress returns the class taken over from ingress-nginx if all Ingresses at the shared address
// belong to it, or else nil. Only such a class may configure the shared ports, so that its settings never affect
// another class.
func (r addressRoutes) soleClassAtSharedAddress(s *model.Snapshot) *model.ProxyConfig {
	for _, config := range s.TakenOverConfigs {
		// A class with AtExclusiveAddress qualifies even beside other Ingresses, if no other class was taken over.
		isExclusive := config.Placement == model.AtExclusiveAddress && len(s.TakenOverConfigs) == 1
		if isExclusive || (config.Placement != model.AtDedicatedAddress && r.ingresses.HasOnlyClass(config.Class)) {
			return config
		}
	}
	return nil
}

// portConfig returns the class settings that currently apply to the Ingress ports, or nil.
func (r addressRoutes) portConfig() *model.ProxyConfig {
	return r.table.Port(ingress.HTTPPort).ProxyConfig
}

// fallbackHost returns a dummy host that holds the ports' default backend rule, or nil if there is no such rule. This
// lets the pool of that rule be reference-counted like the pools of real hosts.
func (r addressRoutes) fallbackHost() *table.Host {
	if rule := r.table.Port(ingress.HTTPPort).Fallback; rule != nil {
		return &table.Host{Rules: table.NewRules(rule)}
	}
	return nil
}

// applyIngressChanges updates p with the changes to Ingresses and their classes since last. It returns the hosts that
// changed at any address.
func (p *Plan) applyIngressChanges(last *Plan, changes []model.IngressChange) []ingress.HostChange {
	var hosts []ingress.HostChange
	p.addressRoutes, hosts = last.addressRoutes.withChanges("", changes, last.snapshot, p.snapshot)

	// Create an entry for each class with a dedicated address that does not have one yet.
	p.dedicatedClasses = maps.Clone(last.dedicatedClasses)
	ensureClass := func(class string) {
		if _, ok := p.dedicatedClasses[class]; !ok && class != "" {
			p.dedicatedClasses[class] = emptyAddressRoutes()
		}
	}
	for _, config := range p.snapshot.TakenOverConfigs {
		if config.Placement == model.AtDedicatedAddress {
			ensureClass(config.Class)
		}
	}
	for _, change := range changes {
		if change.New != nil {
			ensureClass(change.New.DedicatedClass)
		}
	}

	// Update every dedicated class, and forget those that have neither a configuration nor Ingresses left.
	for class, old := range p.dedicatedClasses {
		routes, classHosts := old.withChanges(class, changes, last.snapshot, p.snapshot)
		p.dedicatedClasses[class] = routes
		hosts = append(hosts, classHosts...)

		isUnused := routes.portConfig() == nil && routes.ingresses.Hosts().Empty() && routes.ingresses.Empty()
		if isUnused {
			delete(p.dedicatedClasses, class)
		}
	}
	return hosts
}

// ShareIngresses returns an equivalent plan that reuses the compiled Ingresses of other, so that a process keeps only
// one copy in memory. It returns p if other is nil, or was planned from different Ingresses or classes.
func (p *Plan) ShareIngresses(other *Plan) *Plan {
	if other == nil || !p.snapshot.SameIngresses(other.snapshot) {
		return p
	}

	shared := *p
	shared.ingresses = other.ingresses
	shared.dedicatedClasses = other.dedicatedClasses
	shared.table = p.table.With(other.table.Port(ingress.HTTPPort)).With(other.table.Port(ingress.HTTPSPort))
	return &shared
}

// SameTables reports whether two plans have the same routes at all addresses.
func (p *Plan) SameTables(other *Plan) bool {
	sameTable := func(a, b addressRoutes) bool { return a.table.Equal(b.table) }
	return p.table.Equal(other.table) && maps.EqualFunc(p.dedicatedClasses, other.dedicatedClasses, sameTable)
}

// DedicatedClasses returns the sorted names of the classes that have dedicated addresses.
func (p *Plan) DedicatedClasses() []string { return slices.Sorted(maps.Keys(p.dedicatedClasses)) }

// ClassView returns the plan as seen at the dedicated address of a class. Its ports 80 and 443 have only the hosts of
// that class, and it has no other ports. If class is empty, it returns p. Use the result only for lookups.
func (p *Plan) ClassView(class string) *Plan {
	if class == "" {
		return p
	}

	view := *p
	view.viewClass = class
	view.addressRoutes = p.dedicatedClasses[class]
	if view.ingresses == nil { // an unknown class has no hosts
		view.addressRoutes = emptyAddressRoutes()
	}
	if p.upcoming != nil {
		view.upcoming = p.upcoming.ClassView(class)
	}
	return &view
}

// TargetPorts returns the ports on which the proxies listen for a class with a dedicated address. They are zero unless
// the class's Service has both ports.
func (p *Plan) TargetPorts(class string) Ports {
	ports := Ports{
		HTTP:  p.snapshot.ClassTargetPort(class, DefaultPorts.HTTP),
		HTTPS: p.snapshot.ClassTargetPort(class, DefaultPorts.HTTPS),
	}
	if ports.HTTP == 0 || ports.HTTPS == 0 {
		return Ports{}
	}
	return ports
}

// UnreachableReason explains why the proxies do not listen for a class with a dedicated address. It is empty if they
// do.
func (p *Plan) UnreachableReason(class string) string {
	if p.TargetPorts(class) != (Ports{}) {
		return ""
	}
	return fmt.Sprintf("class %q is not served, because it needs a Service %s whose ports 80 and 443 lead to the "+
		"proxies, with target ports from %d to %d that no other class has", class, model.ClassService(class),
		model.FirstClassTargetPort, model.LastClassTargetPort)
}

// ClassProblems returns findings for the administrator about the settings of a class that do not work as written.
func (p *Plan) ClassProblems(config *model.ProxyConfig) model.Findings {
	findings := config.Findings
	if len(config.IgnoredKeys) > 0 {
		findings.Add(model.SettingIgnored.Findingf("these keys of its ConfigMap have no effect: %s",
			strings.Join(config.IgnoredKeys, ", ")))
	}
	if config.Placement == model.AtSharedAddress && p.portConfig() != config {
		findings.Add(model.AddressShared.Findingf("its settings for connections and for unknown hosts have no effect " +
			"while Ingresses of other classes are served at the same address"))
	}
	return findings
}

// AllClassProblems returns the problems of all classes taken over from ingress-nginx. Each message names its class.
func (p *Plan) AllClassProblems() []string {
	var problems []string
	for _, config := range p.snapshot.TakenOverConfigs {
		for _, finding := range p.ClassProblems(config) {
			problems = append(problems, fmt.Sprintf("class %s: %s", config.Class, finding))
		}

		if config.Placement != model.AtDedicatedAddress {
			continue
		}
		if reason := p.UnreachableReason(config.Class); reason != "" {
			problems = append(problems, reason)
		}
	}
	return problems
}

// DefaultCertificate returns the certificate for a host without a TLS Secret. If the result is nil, the proxy falls
// back to its own certificate.
func (p *Plan) DefaultCertificate(host string) *model.Certificate {
	return p.Port(ingress.HTTPSPort).DefaultCertificate(table.NormalizeHost(host))
}
