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

// addressRoutes has the routes at one address.
type addressRoutes struct {
	ingresses *ingress.Compiled
	table     table.Table
}

// emptyAddressRoutes has the ports of Ingresses, and no hosts.
func emptyAddressRoutes() addressRoutes {
	none := ingress.New()
	return addressRoutes{none, none.AddPorts(table.Table{}, nil, nil, nil)}
}

// withChanges compiles the changes of the Ingresses at the address. own is the class that it belongs to; empty for the shared
// address.
func (f addressRoutes) withChanges(own string, all []model.IngressChange, last, s *model.Snapshot) (addressRoutes, []ingress.HostChange) {
	here := func(i *model.Ingress) *model.Ingress {
		if i == nil || i.DedicatedClass != own {
			return nil
		}
		return i
	}

	var changes []model.IngressChange
	for _, c := range all {
		c.Old, c.New = here(c.Old), here(c.New)
		if c.Old != nil || c.New != nil {
			changes = append(changes, c)
		}
	}

	var hosts []ingress.HostChange
	f.ingresses, hosts = f.ingresses.Next(changes)
	class := s.TakenOverConfig(own)
	if own == "" {
		class = cmp.Or(f.soleClass(s), s.SharedAddressParameters())
	}

	if len(hosts) > 0 || s.DefaultCertificate != last.DefaultCertificate || class != f.portConfig() ||
		firstTakenOverClass(own, s) != firstTakenOverClass(own, last) {
		old := f.fallbackHost()
		f.table = f.ingresses.AddPorts(f.table, s.DefaultCertificate, class, firstTakenOverClass(own, s))
		hosts = append(hosts, ingress.HostChange{Old: old, New: f.fallbackHost()})
	}
	return f, hosts
}

// firstTakenOverClass returns the first class at an address that was taken over; nil if there is none.
func firstTakenOverClass(own string, s *model.Snapshot) *model.ProxyConfig {
	for _, c := range s.TakenOverConfigs {
		if c.IsServedAt(own) {
			return c
		}
	}
	return nil
}

// soleClass returns the class whose settings count for the shared ports: the one that has all Ingresses there.
// So its settings never change what another class gets.
func (f addressRoutes) soleClass(s *model.Snapshot) *model.ProxyConfig {
	for _, c := range s.TakenOverConfigs {
		// also if an Ingress lacks its settings
		alone := c.Placement == model.AtExclusiveAddress && len(s.TakenOverConfigs) == 1
		if alone || (c.Placement != model.AtDedicatedAddress && f.ingresses.HasOnlyClass(c.Class)) {
			return c
		}
	}
	return nil
}

func (f addressRoutes) portConfig() *model.ProxyConfig {
	return f.table.Port(ingress.HTTPPort).Controller
}

// fallbackHost returns a host with the rule for all other requests, so that its pool is counted; nil if there is none.
func (f addressRoutes) fallbackHost() *table.Host {
	if r := f.table.Port(ingress.HTTPPort).Fallback; r != nil {
		return &table.Host{Rules: table.NewRules(r)}
	}
	return nil
}

// applyIngressChanges brings the changes of Ingresses and of their classes since last into p.
func (p *Plan) applyIngressChanges(last *Plan, changes []model.IngressChange) (hosts []ingress.HostChange) {
	p.addressRoutes, hosts = last.addressRoutes.withChanges("", changes, last.snapshot, p.snapshot)
	p.dedicatedClasses = maps.Clone(last.dedicatedClasses)
	add := func(class string) {
		if _, has := p.dedicatedClasses[class]; !has && class != "" {
			p.dedicatedClasses[class] = emptyAddressRoutes()
		}
	}

	for _, c := range p.snapshot.TakenOverConfigs {
		if c.Placement == model.AtDedicatedAddress {
			add(c.Class)
		}
	}

	for _, c := range changes {
		if c.New != nil {
			add(c.New.DedicatedClass)
		}
	}

	for class, f := range p.dedicatedClasses {
		f, more := f.withChanges(class, changes, last.snapshot, p.snapshot)
		p.dedicatedClasses[class], hosts = f, append(hosts, more...)
		if f.portConfig() == nil && f.ingresses.Hosts().Empty() &&
			f.ingresses.Empty() {
			delete(p.dedicatedClasses, class)
		}
	}
	return hosts
}

// ShareIngresses returns an equal plan that uses the compiled Ingresses of other, so that a process holds them once. It
// returns p if other is nil, or has planned other Ingresses or classes.
func (p *Plan) ShareIngresses(other *Plan) *Plan {
	if other == nil || !p.snapshot.SameIngresses(other.snapshot) {
		return p
	}
	out := *p
	out.ingresses = other.ingresses
	out.dedicatedClasses = other.dedicatedClasses
	out.table = p.table.With(other.table.Port(ingress.HTTPPort)).With(other.table.Port(ingress.HTTPSPort))
	return &out
}

// sameTables reports whether two plans have the same routes at all addresses.
func (p *Plan) sameTables(o *Plan) bool {
	return p.table.Equal(o.table) && maps.EqualFunc(p.dedicatedClasses, o.dedicatedClasses, func(a, b addressRoutes) bool {
		return a.table.Equal(b.table)
	})
}

// Classes returns the classes that have their own addresses, sorted.
func (p *Plan) Classes() []string { return slices.Sorted(maps.Keys(p.dedicatedClasses)) }

// ClassView returns the plan as it looks at the own address of a class: its ports 80 and 443 have only the hosts of
// that class, and it has no other ports. For the empty class, it returns p. The result is only for look-ups.
func (p *Plan) ClassView(class string) *Plan {
	if class == "" {
		return p
	}
	view := *p
	view.addressRoutes, view.viewClass = p.dedicatedClasses[class], class
	if view.ingresses == nil {
		view.addressRoutes = emptyAddressRoutes()
	}
	if p.next != nil {
		view.next = p.next.ClassView(class)
	}
	return &view
}

// TargetPorts returns the ports at which the proxies listen for a class with its own address. They are zero unless its
// Service has both.
func (p *Plan) TargetPorts(class string) Ports {
	at := Ports{p.snapshot.ClassTargetPort(class, DefaultPorts.HTTP),
		p.snapshot.ClassTargetPort(class, DefaultPorts.HTTPS)}
	if at.HTTP == 0 || at.HTTPS == 0 {
		return Ports{}
	}
	return at
}

// UnreachableReason says why the proxies do not listen for a class with its own address; empty if they do.
func (p *Plan) UnreachableReason(class string) string {
	if p.TargetPorts(class) != (Ports{}) {
		return ""
	}
	return fmt.Sprintf("class %q is not served, because it needs a Service %s whose ports 80 and 443 lead to the "+
		"proxies, with target ports from %d to %d that no other class has", class, model.ClassService(class),
		model.FirstClassTargetPort, model.LastClassTargetPort)
}

// ClassProblems lists the settings of a class that do not work as they are written, for the administrator.
func (p *Plan) ClassProblems(c *model.ProxyConfig) model.Findings {
	all := c.Findings
	if len(c.IgnoredKeys) > 0 {
		all.Add(model.SettingIgnored.Findingf("these keys of its ConfigMap have no effect: %s",
			strings.Join(c.IgnoredKeys, ", ")))
	}
	if c.Placement == model.AtSharedAddress && p.portConfig() != c {
		all.Add(model.AddressShared.Findingf("its settings for connections and for unknown hosts have no effect while " +
			"Ingresses of other classes are served at the same address"))
	}
	return all
}

// AllClassProblems lists what is wrong with the classes. Each text names its class.
func (p *Plan) AllClassProblems() (all []string) {
	for _, c := range p.snapshot.TakenOverConfigs {
		for _, problem := range p.ClassProblems(c) {
			all = append(all, fmt.Sprintf("class %s: %s", c.Class, problem))
		}
		if problem := p.UnreachableReason(c.Class); c.Placement == model.AtDedicatedAddress && problem != "" {
			all = append(all, problem)
		}
	}
	return all
}

// DefaultCertificate returns the certificate for a host that has none of its own; nil for that of the proxy.
func (p *Plan) DefaultCertificate(host string) *model.Certificate {
	return p.Port(ingress.HTTPSPort).DefaultCertificate(table.NormalizeHost(host))
}
