package ingress

import (
	"reflect"
	"slices"

	"minato/internal/model"
)

// sharedBackends finds the Ingresses to which ingress-nginx applies the settings of others. It keeps canaries, session
// cookies and hashes for each port of a Service, while minato keeps them for each path.
func (s *successor) sharedBackends() map[model.IngressName]model.Finding {
	type place struct{ namespace, host, path string }
	type backend struct {
		namespace string
		model.IngressBackend
	}
	type use struct {
		*model.Ingress
		at place
	}
	canaries, uses := map[place]*model.Canary{}, map[backend][]use{}
	for i := range s.snapshot.Ingresses() {
		for _, r := range i.Rules {
			for _, p := range r.Paths {
				switch at, b := (place{i.Name.Namespace, r.Host, p.Path}), (backend{i.Name.Namespace, p.Backend}); {
				case !i.Adopted:
				case i.Canary != nil:
					canaries[at] = i.Canary
				default:
					uses[b] = append(uses[b], use{i, at})
				}
			}
		}
	}
	found := map[model.IngressName]model.Finding{}
	for b, all := range uses {
		first := all[max(0, slices.IndexFunc(all, func(u use) bool { return u.Policy().Affinity != nil }))]
		if !slices.ContainsFunc(all, func(u use) bool {
			return !reflect.DeepEqual(canaries[u.at], canaries[first.at]) ||
				!slices.Equal(u.Policy().HashBy, first.Policy().HashBy) ||
				u.Policy().Affinity != nil && *u.Policy().Affinity != *first.Policy().Affinity
		}) {
			continue
		}
		f := model.SettingIgnored.Findingf("the paths that route to %s have different canaries, session cookies or hashes; "+
			"ingress-nginx uses one setting for all of them, but minato uses each path's own", b.IngressBackend)
		for _, u := range all {
			if f.Text > found[u.Name].Text { // the same one in every run
				found[u.Name] = f
			}
		}
	}
	return found
}
