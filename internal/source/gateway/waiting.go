package gateway

import (
	"reflect"
	"slices"

	"minato/internal/model"
)

// ConfigMaps and password Secrets are read only once something refers to them. If a change replaces one with another,
// as Kustomize's hashed names do, the last settings stay in effect until the new object has been read. Failing closed
// would reject allowed requests at every such change. A change that adds a check never waits.

// dependOnWatched is like dependOn, for a ConfigMap or a password Secret. It also counts the object if it is unread.
func (j *resolveJob) dependOnWatched(ref model.ObjectRef) {
	j.dependOn(ref)
	if j.snapshot.Synced && !j.IsLoaded(ref) {
		j.unreadRefs++
	}
}

// keepsLastRoute reports whether the last version of a route stays in effect, because rules wait for the objects that
// replace their protection. old may be nil.
func keepsLastRoute(old, route *model.Route, waitingRules []int) bool {
	if len(waitingRules) == 0 || old == nil || old.UID != route.UID || !old.IsServed() {
		return false
	}

	for _, i := range waitingRules {
		isPredecessor := func(rule model.RouteRule) bool {
			return rule.HasProtectionFilter() && reflect.DeepEqual(rule.Matches, route.Rules[i].Matches)
		}
		if !slices.ContainsFunc(old.Rules, isPredecessor) {
			return false
		}
	}
	return true
}

// lastClientCAs returns the CAs with which a listener of the Gateway has verified its clients so far, if any.
func (j *resolveJob) lastClientCAs(ref model.ListenerRef) [][]byte {
	old := j.snapshot.Gateway(j.Ref.ObjectName)
	if old == nil || old.UID != j.UID {
		return nil
	}

	for _, l := range old.AllListeners() {
		if l.Ref == ref && l.ClientValidation != nil {
			return l.ClientValidation.CAs
		}
	}
	return nil
}
