package source

import (
	"maps"
	"slices"

	"minato/internal/model"
)

// A host belongs to the namespace of its oldest Ingress, but the API does not record when an Ingress got a host. So the
// joiner notes which hosts an edit adds while another namespace has them. The status writer then saves that in the
// status of the Ingress, which its owner cannot edit.

// hostIndex lists the Ingresses that name each host in their rules, before they are joined.
type hostIndex map[string][]*model.Ingress

// replaceIngress updates the index after an Ingress has changed. Either version may be nil.
func (h hostIndex) replaceIngress(old, current *model.Ingress) {
	for _, host := range old.NamedHosts() {
		h[host] = slices.DeleteFunc(h[host], func(ing *model.Ingress) bool { return ing.Name == old.Name })
		if len(h[host]) == 0 {
			delete(h, host)
		}
	}
	for _, host := range current.NamedHosts() {
		h[host] = append(h[host], current)
	}
}

// addLateRivals adds the Ingresses to stale that wait for a host of a stale Ingress.
func (j *joiner) addLateRivals(stale map[model.IngressName]struct{}, e *model.Editor) {
	hosts := map[string]struct{}{}
	for name := range stale {
		for _, host := range e.Ingress(name).ClaimedHosts() {
			hosts[host] = struct{}{}
		}
	}

	for host := range hosts {
		for _, ing := range j.ingressesByHost[host] {
			if rival := e.Ingress(ing.Name); rival != nil && len(rival.LateHosts()) > 0 {
				stale[ing.Name] = struct{}{}
			}
		}
	}
}

// markLateHosts sets LateHosts in the Ingresses that have just been joined. before has their earlier versions.
func (j *joiner) markLateHosts(e *model.Editor, before map[model.IngressName]*model.Ingress) {
	earlier := func(name model.IngressName) *model.Ingress {
		if old, isStale := before[name]; isStale {
			return old
		}
		return e.Ingress(name)
	}

	// Go in a fixed order, so that all processes mark the same one of two Ingresses that wait for each other.
	for _, name := range slices.SortedFunc(maps.Keys(before), model.IngressName.Compare) {
		old, ing := before[name], e.Ingress(name)
		if old == nil || ing == nil || old.UID != ing.UID {
			continue // a new Ingress is the youngest anyway
		}

		var oldHosts []string
		if old.DedicatedClass == ing.DedicatedClass { // a class with its own address has its own hosts
			oldHosts = old.ClaimedHosts()
		}
		for _, host := range ing.ClaimedHosts() {
			_, hadHost := slices.BinarySearch(oldHosts, host)
			if hadHost && !slices.Contains(old.LateHosts(), host) {
				continue
			}

			holdsHost := func(rival *model.Ingress) bool {
				return earlier(rival.Name).HoldsHostAgainst(ing, host) && e.Ingress(rival.Name).HoldsHostAgainst(ing, host)
			}
			if slices.ContainsFunc(j.ingressesByHost[host], holdsHost) {
				ing.AddLateHost(host)
			}
		}
	}
}
