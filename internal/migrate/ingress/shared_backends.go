package ingress

import (
	"reflect"
	"slices"

	"minato/internal/model"
)

// backend is a port of a Service, which ingress-nginx calls an upstream.
type backend struct {
	namespace string
	model.IngressBackend
}

// pathKey identifies a host and path among the Ingresses of one namespace.
type pathKey struct{ namespace, host, path string }

// canarySplit describes the canary Ingress that takes a share of a path's traffic. The zero value means no canary.
type canarySplit struct {
	ingress model.IngressName
	canary  model.Canary
	backend backend
}

// backendPath is a path of a non-canary Ingress that routes to a backend.
type backendPath struct {
	*model.Ingress
	split canarySplit
}

// findSharedBackends finds the Ingresses whose behaviour would change because they share a Service port. ingress-nginx
// applies one canary, session cookie and hash setting to all paths that route to the port. minato applies each path's
// own settings.
func (rp *replacement) findSharedBackends() map[model.IngressName]model.Finding {
	findings := map[model.IngressName]model.Finding{}
	report := func(name model.IngressName, f model.Finding) {
		if f.Text > findings[name].Text { // of several findings, always keep the same one, whatever the map order
			findings[name] = f
		}
	}

	splits := rp.canarySplits()
	uses := rp.pathsByBackend(splits)
	for b, paths := range uses {
		if haveSameSettings(paths) {
			continue
		}
		f := model.SettingIgnored.Findingf("the paths that route to %s have different canaries, session cookies or hashes; "+
			"ingress-nginx uses one setting for all of them, but minato uses each path's own", b.IngressBackend)
		for _, u := range paths {
			report(u.Name, f)
		}
	}

	for _, c := range splits {
		if len(uses[c.backend]) > 0 {
			report(c.ingress, model.SettingIgnored.Findingf("%s is the backend of this canary and of a main Ingress; "+
				"ingress-nginx uses it for only one of the two, but minato for both", c.backend.IngressBackend))
		}
	}
	return findings
}

// canarySplits returns the canary of each path that minato would take over from ingress-nginx.
func (rp *replacement) canarySplits() map[pathKey]canarySplit {
	splits := map[pathKey]canarySplit{}
	for i := range rp.snapshot.Ingresses() {
		for _, p := range rp.plan.CanaryPaths(i) {
			if i.TakenOver && !p.SameBackend {
				namespace := i.Name.Namespace
				canary := *i.Canary
				canary.IgnoredAnnotations = nil // they do not change the split
				splits[pathKey{namespace, p.Host, p.Path}] = canarySplit{
					ingress: i.Name,
					canary:  canary,
					backend: backend{namespace, p.Backend},
				}
			}
		}
	}
	return splits
}

// pathsByBackend groups the paths of all non-canary Ingresses by backend.
func (rp *replacement) pathsByBackend(splits map[pathKey]canarySplit) map[backend][]backendPath {
	uses := map[backend][]backendPath{}
	for i := range rp.snapshot.Ingresses() {
		if !i.TakenOver || i.Canary != nil {
			continue
		}
		for _, r := range i.Rules {
			for _, p := range r.Paths {
				b := backend{i.Name.Namespace, p.Backend}
				split := splits[pathKey{i.Name.Namespace, r.Host, p.Path}]
				uses[b] = append(uses[b], backendPath{Ingress: i, split: split})
			}
		}
	}
	return uses
}

// haveSameSettings reports whether all paths to one backend have the same canary, session cookie and hash settings.
// Having no session cookie does not count as a difference.
func haveSameSettings(uses []backendPath) bool {
	// Compare with a path that has a session cookie, if there is one.
	withCookie := slices.IndexFunc(uses, func(u backendPath) bool { return u.Policy().Affinity != nil })
	reference := uses[max(0, withCookie)]

	for _, u := range uses {
		sameCanary := reflect.DeepEqual(u.split.canary, reference.split.canary) && u.split.backend == reference.split.backend
		sameHash := slices.Equal(u.Policy().HashBy, reference.Policy().HashBy)
		sameCookie := u.Policy().Affinity == nil || *u.Policy().Affinity == *reference.Policy().Affinity
		if !sameCanary || !sameHash || !sameCookie {
			return false
		}
	}
	return true
}
