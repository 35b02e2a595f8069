package gateway

import (
	"reflect"
	"slices"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// ConfigMaps and password Secrets are read only once something refers to them. If a change replaces one with another,
// as Kustomize's hashed names do, the last settings stay in effect until the new object has been read. Failing closed
// would reject allowed requests at every such change. Any other change applies at once, and fails closed.

// dependOnWatched is like dependOn, for a ConfigMap or a password Secret. It also counts the object if it is unread.
func (j *resolveJob) dependOnWatched(ref model.ObjectRef) (isUnread bool) {
	j.dependOn(ref)
	isUnread = j.snapshot.Synced && !j.IsLoaded(ref)
	if isUnread {
		j.unreadRefs++
	}
	return isUnread
}

// lastProtection returns the settings that a ConfigMap has so far given a rule of the route. ok is false if the rule
// was closed, or if it has changed in any other way: the last settings were not meant for new hosts or backends.
func (b *backendResolver) lastProtection(rule *model.RouteRule) (last nginx.Protection, ok bool) {
	old := b.snapshot.Route(b.Ref)
	if old == nil || old.UID != b.UID || !old.IsServed() {
		return last, false
	}

	sameParent := func(parent model.RouteParent, ref model.ParentRef) bool { return parent.Ref == ref }
	if !slices.Equal(old.Hostnames, b.route.hostnames) || !slices.EqualFunc(old.Parents, b.route.parents, sameParent) {
		return last, false
	}

	wanted := withoutProtection(*rule)
	for _, oldRule := range old.Rules {
		isProtected := oldRule.HasProtectionFilter() && oldRule.Problem == ""
		if !isProtected || !reflect.DeepEqual(withoutProtection(oldRule), wanted) {
			continue
		}

		policy := oldRule.Policy
		last = nginx.Protection{Limits: policy.Limits, MaxBody: policy.MaxBody}
		if access := policy.Access; access != nil && (len(access.Allow)+len(access.Deny) > 0 || access.Basic != nil) {
			last.Access = new(*access)
			last.Access.External = nil // it comes from the ExternalAuth filter
		}
		return last, true
	}
	return last, false
}

// withoutProtection returns a rule without the name and the settings of its ConfigMap.
func withoutProtection(rule model.RouteRule) model.RouteRule {
	policy := *rule.Policy
	policy.ProtectionConfigMap = ""
	policy.Limits = nil
	policy.MaxBody = 0
	policy.Access = &model.AccessControl{}
	if rule.Policy.Access != nil {
		policy.Access.External = rule.Policy.Access.External
	}

	rule.Policy = &policy
	return rule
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
