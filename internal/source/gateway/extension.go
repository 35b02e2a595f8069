package gateway

import (
	"cmp"
	"fmt"
	"slices"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// Users holds the users in a Secret for basic authentication. Its messages never contain any part of a password.
type Users struct {
	Passwords model.Passwords
	Problem   string // why the Secret is unusable, which makes an Ingress or a rule fail closed
	Warning   string // describes users who cannot log in
}

// readExtensionRef stores the name of the ConfigMap that an ExtensionRef filter refers to. Any other kind fails the
// rule.
func (r *ruleReader) readExtensionRef(api *v1.LocalObjectReference, policy *model.RoutePolicy) {
	kind := qualifiedKind(string(api.Group), string(api.Kind))
	name := model.ObjectName{Namespace: r.route.Namespace, Name: string(api.Name)}

	switch {
	case kind != KindConfigMap:
		r.failRule(problemf(v1.RouteReasonInvalidKind, "minato does not have the filter %s %s", kind, api.Name))
	case IsInvalidName(name):
		r.failUnsupported("no ConfigMap can have the name %q", api.Name)
	case policy.ProtectionConfigMap != "":
		r.failRule(problemf(v1.RouteReasonIncompatibleFilters, "a rule can have only one ConfigMap as a filter; "+
			"put the keys of %s and %s into one", policy.ProtectionConfigMap, api.Name))
	default:
		policy.ProtectionConfigMap = name.Name
	}
}

// resolveProtection gives a rule a policy with the settings of its ConfigMap. If the ConfigMap or its Secret is
// unusable, the rule fails closed.
func (b *backendResolver) resolveProtection(index int, rule *model.RouteRule) {
	policy, failure := b.protectedPolicy(rule)
	if failure != nil {
		rule.Problem = cmp.Or(rule.Problem, failure.message)
		b.unresolvedRefs.add(ruleProblem(index, rule, failure))
		return
	}
	rule.Policy = policy
}

// protectedPolicy returns the policy of a rule with the settings of its ProtectionConfigMap.
func (b *backendResolver) protectedPolicy(rule *model.RouteRule) (*model.RoutePolicy, *problem) {
	policy := *rule.Policy
	configMap := newObjectRef(KindConfigMap, b.Ref.Namespace, policy.ProtectionConfigMap)
	isUnread := b.dependOnWatched(configMap)
	protection := b.Protection(configMap.ObjectName)
	if isUnread {
		if last, ok := b.lastProtection(rule); ok {
			protection = last
		}
	}
	if protection.Problem != "" {
		return nil, problemf(model.ReasonInvalidProtection, "%s cannot be used: %s", configMap, protection.Problem)
	}

	policy.Limits = protection.Limits
	policy.MaxBody = protection.MaxBody
	if protection.Access == nil {
		return &policy, nil
	}

	// All rules that name the ConfigMap share its settings, so complete a copy.
	access := *protection.Access
	if policy.Access != nil { // the rule also has an ExternalAuth filter
		access.External = policy.Access.External
	}
	if access.Basic != nil {
		if failure := b.resolvePasswords(&access, configMap, rule); failure != nil {
			return nil, failure
		}
	}

	policy.Access = &access
	return &policy, nil
}

// resolvePasswords sets the passwords of access, which comes from configMap. With AnalyzeAllGateways, an unusable
// Secret is no problem, and nobody can log in.
func (b *backendResolver) resolvePasswords(
	access *model.AccessControl, configMap model.ObjectRef, rule *model.RouteRule,
) *problem {
	basic := new(*access.Basic)
	access.Basic = basic

	secret := newObjectRef(KindSecret, b.Ref.Namespace, basic.Secret)
	if IsInvalidName(secret.ObjectName) { // minato cannot watch such a Secret
		return problemf(model.ReasonInvalidProtection, "%s cannot be used: no Secret can have the name %q",
			configMap, basic.Secret)
	}

	isUnread := b.dependOnWatched(model.ObjectRef{Kind: KindPasswordSecret, ObjectName: secret.ObjectName})
	if isUnread {
		// Keep the last address lists too, or the old passwords could work from addresses that they never did.
		if last, ok := b.lastProtection(rule); ok && last.Access != nil && last.Access.Basic != nil {
			last.Access.External = access.External
			*access = *last.Access
			return nil
		}
	}

	users := b.Users(secret.ObjectName, basic.KeyPerUser)
	if users.Problem != "" && !b.AnalyzeAllGateways {
		return problemf(model.ReasonInvalidProtection, "%s, which %s names, cannot be used: %s",
			secret, configMap, users.Problem)
	}
	basic.Passwords = users.Passwords

	if users.Warning != "" {
		warning := fmt.Sprintf("a part of %s (%s)", secret, users.Warning)
		if !slices.Contains(b.ignoredSettings, warning) {
			b.ignoredSettings = append(b.ignoredSettings, warning)
		}
	}
	return nil
}
