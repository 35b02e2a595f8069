package manifest

import (
	"cmp"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"

	"minato/internal/gather/manifest/document"
)

// rbacIndex indexes the RBAC roles and bindings in the files. It shows which workloads may create or relabel pods.
type rbacIndex struct {
	rulesByRole    map[objectKey][]rbacv1.PolicyRule
	rolesBySubject map[objectKey][]objectKey
}

// add indexes a Role, a ClusterRole or a binding.
func (r *rbacIndex) add(o *object) {
	if r.rulesByRole == nil {
		r.rulesByRole = map[objectKey][]rbacv1.PolicyRule{}
		r.rolesBySubject = map[objectKey][]objectKey{}
	}

	roleKey := func(kind, name string) objectKey {
		if kind == "ClusterRole" {
			return objectKey{kind, "", name}
		}
		return objectKey{kind, o.namespace, name}
	}
	if o.kind == "Role" || o.kind == "ClusterRole" {
		r.rulesByRole[roleKey(o.kind, o.name)] = document.DecodeLenient[rbacv1.Role](o.json).Rules
		return
	}

	binding := document.DecodeLenient[rbacv1.RoleBinding](o.json)
	for _, subject := range binding.Subjects {
		account := objectKey{subject.Kind, cmp.Or(subject.Namespace, o.namespace), subject.Name}
		r.rolesBySubject[account] = append(r.rolesBySubject[account], roleKey(binding.RoleRef.Kind, binding.RoleRef.Name))
	}
}

// allowsAny reports whether the pod's ServiceAccount may use any of the verbs on any of the resources.
func (r *rbacIndex) allowsAny(p *pod, verbs []string, resources ...string) bool {
	overlaps := func(allowed, wanted []string) bool {
		return slices.ContainsFunc(allowed, func(a string) bool { return a == "*" || slices.Contains(wanted, a) })
	}

	account := objectKey{rbacv1.ServiceAccountKind, p.Namespace, p.Spec.ServiceAccountName}
	for _, role := range r.rolesBySubject[account] {
		if role.kind == "ClusterRole" && slices.Contains([]string{"cluster-admin", "admin", "edit"}, role.name) {
			return true
		}
		for _, rule := range r.rulesByRole[role] {
			if overlaps(rule.Verbs, verbs) && overlaps(rule.Resources, resources) &&
				overlaps(rule.APIGroups, []string{"", "apps", "discovery.k8s.io"}) {
				return true
			}
		}
	}
	return false
}
