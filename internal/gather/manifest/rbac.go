package manifest

import (
	"cmp"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"

	"minato/internal/gather/manifest/document"
)

// rights are the roles and bindings of the files. They show which programs can make or relabel pods.
type rights struct {
	rules map[key][]rbacv1.PolicyRule // by role
	roles map[key][]key               // by ServiceAccount
}

func (r *rights) add(o *object) {
	if r.rules == nil {
		r.rules = map[key][]rbacv1.PolicyRule{}
		r.roles = map[key][]key{}
	}

	roleKey := func(kind, name string) key {
		if kind == "ClusterRole" {
			return key{kind, "", name}
		}
		return key{kind, o.namespace, name}
	}
	if o.kind == "Role" || o.kind == "ClusterRole" {
		r.rules[roleKey(o.kind, o.name)] = document.DecodeLenient[rbacv1.Role](o.json).Rules
		return
	}

	binding := document.DecodeLenient[rbacv1.RoleBinding](o.json)
	for _, subject := range binding.Subjects {
		account := key{subject.Kind, cmp.Or(subject.Namespace, o.namespace), subject.Name}
		r.roles[account] = append(r.roles[account], roleKey(binding.RoleRef.Kind, binding.RoleRef.Name))
	}
}

// allow reports whether a pod may use one of the verbs on one of the resources.
func (r *rights) allow(p *pod, verbs []string, resources ...string) bool {
	anyOf := func(allowed, wanted []string) bool {
		return slices.ContainsFunc(allowed, func(a string) bool { return a == "*" || slices.Contains(wanted, a) })
	}

	for _, role := range r.roles[key{rbacv1.ServiceAccountKind, p.Namespace, p.Spec.ServiceAccountName}] {
		if role.kind == "ClusterRole" && slices.Contains([]string{"cluster-admin", "admin", "edit"}, role.name) {
			return true
		}
		for _, rule := range r.rules[role] {
			if anyOf(rule.Verbs, verbs) && anyOf(rule.Resources, resources) &&
				anyOf(rule.APIGroups, []string{"", "apps", "discovery.k8s.io"}) {
				return true
			}
		}
	}
	return false
}
