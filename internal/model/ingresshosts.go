package model

import (
	"cmp"
	"slices"
)

// LostHostSuffix follows a host in status.loadBalancer.ingress[].ports[].error of an Ingress, if that host belongs to
// another namespace. An example is "shop.example.com/HostTaken".
const LostHostSuffix = "/" + string(HostTaken)

// yieldedHosts are the hosts of an Ingress that another namespace had first.
type yieldedHosts struct{ lost, late []string }

// LostHosts returns the hosts that belong to another namespace according to the status of the Ingress.
func (i *Ingress) LostHosts() []string { return cmp.Or(i.yieldedHosts, &yieldedHosts{}).lost }

// LateHosts returns the hosts that an edit has added while another namespace had them. The status may still lack them.
func (i *Ingress) LateHosts() []string { return cmp.Or(i.yieldedHosts, &yieldedHosts{}).late }

// AddLostHost adds a host to LostHosts. It does not change copies of the Ingress.
func (i *Ingress) AddLostHost(host string) {
	i.yieldedHosts = &yieldedHosts{lost: append(slices.Clip(i.LostHosts()), host), late: i.LateHosts()}
}

// AddLateHost adds a host to LateHosts. It does not change copies of the Ingress.
func (i *Ingress) AddLateHost(host string) {
	i.yieldedHosts = &yieldedHosts{lost: i.LostHosts(), late: append(slices.Clip(i.LateHosts()), host)}
}

// ClaimedHosts returns the hosts that the Ingress could own: its NamedHosts, if minato serves it and it is no canary. i
// may be nil.
func (i *Ingress) ClaimedHosts() []string {
	if i == nil || !i.Served || i.Canary != nil {
		return nil
	}
	return i.NamedHosts()
}

// NamedHosts returns the sorted hosts of the Ingress's rules, without aliases. i may be nil.
func (i *Ingress) NamedHosts() (hosts []string) {
	if i == nil {
		return nil
	}

	for _, rule := range i.Rules {
		if rule.Host != "" && !rule.IsAlias {
			hosts = append(hosts, rule.Host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// YieldsHost reports whether the Ingress leaves a host to other namespaces even if it is older, because one of them had
// the host first.
func (i *Ingress) YieldsHost(host string) bool {
	return slices.Contains(i.LostHosts(), host) || slices.Contains(i.LateHosts(), host)
}

// HoldsHostAgainst reports whether the Ingress has a claim to a host that can keep other from using it. i may be nil.
func (i *Ingress) HoldsHostAgainst(other *Ingress, host string) bool {
	isRival := i != nil && i.Name.Namespace != other.Name.Namespace && i.DedicatedClass == other.DedicatedClass
	return isRival && !i.YieldsHost(host) && slices.Contains(i.ClaimedHosts(), host)
}
