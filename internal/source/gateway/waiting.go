package gateway

import (
	"reflect"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// ConfigMaps and password Secrets are read only once something refers to them. If a change replaces one with another,
// as Kustomize's hashed names do, the last settings stay in effect until the new object has been read. Failing closed
// would reject allowed requests at every such change. Everything else in such a change applies at once.

// dependOnWatched is like dependOn, for a ConfigMap or a password Secret. It also counts the object if it is unread.
func (j *resolveJob) dependOnWatched(ref model.ObjectRef) (isUnread bool) {
	j.dependOn(ref)
	isUnread = j.snapshot.Synced && !j.IsLoaded(ref)
	if isUnread {
		j.unreadRefs++
	}
	return isUnread
}

// lastProtection returns the settings that a ConfigMap has so far given the route's rule with these matches. ok is
// false if there was no such rule, or if it was closed.
func (j *resolveJob) lastProtection(matches []model.RouteMatch) (last nginx.Protection, ok bool) {
	old := j.snapshot.Route(j.Ref)
	if old == nil || old.UID != j.UID || !old.IsServed() {
		return last, false
	}

	for _, rule := range old.Rules {
		if !rule.HasProtectionFilter() || rule.Problem != "" || !reflect.DeepEqual(rule.Matches, matches) {
			continue
		}

		last = nginx.Protection{Limits: rule.Policy.Limits, MaxBody: rule.Policy.MaxBody}
		if access := rule.Policy.Access; access != nil && (len(access.Allow)+len(access.Deny) > 0 || access.Basic != nil) {
			last.Access = new(*access)
			last.Access.External = nil // it comes from the ExternalAuth filter
		}
		return last, true
	}
	return last, false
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
