package gateway

import (
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// restrictions lists the access restrictions on an object that minato cannot enforce, such as third-party policies. The
// affected traffic is rejected, unless the owner waives them with model.ServeUnprotectedAnnotation.
type restrictions struct {
	// descriptionsBySection is keyed by the name of a listener, rule or port. The key "" means the whole object.
	descriptionsBySection map[string][]string
	limits                []string // the policies that only limit rates or sizes, whose targets are served without them
	owner                 *spec    // the object whose annotation can waive the restrictions
}

// findRestrictions returns the unenforceable restrictions on a Gateway, ListenerSet or route. An object of another
// controller has none, because that controller enforces them itself.
func (j *resolveJob) findRestrictions(s *spec) restrictions {
	result := restrictions{owner: s}
	if j.isForOtherController {
		return result
	}

	if s.annotations != nil {
		result.add("", s.annotations.unenforceableRestrictions...)
	}
	for section, titles := range s.newerAPIRestrictions {
		result.add(section, titles...)
	}

	if s.gateway != nil {
		j.addUnreadableKinds(&result)
	}

	j.addPoliciesByName(&result, s.Ref)
	for _, policy := range j.findPoliciesWithSelectors(s.Ref.Namespace) {
		for _, target := range policy.thirdParty.targets {
			if target.Name == "" && j.selectorMatches(policy, target, s) {
				result.addPolicy(target.SectionName, policy.thirdParty)
			}
		}
	}
	return result
}

// findServiceRestrictions returns the unenforceable restrictions on a backend Service. The labels of Services are not
// stored, so a selector is assumed to match every Service in its namespace.
func (b *backendResolver) findServiceRestrictions(svc *model.Service) restrictions {
	result := restrictions{owner: b.owner}
	if b.isForOtherController {
		return result
	}

	if svc.HasKongPlugins {
		result.add("", "the annotation "+model.KongPluginsAnnotation+" of Service "+svc.Name.String())
	}

	b.addPoliciesByName(&result, model.ObjectRef{Kind: KindService, ObjectName: svc.Name})
	for _, policy := range b.findPoliciesWithSelectors(svc.Name.Namespace) {
		for _, target := range policy.thirdParty.targets {
			if target.Name == "" && target.Kind == KindService && policy.Ref.Namespace == svc.Name.Namespace {
				result.addPolicy(target.SectionName, policy.thirdParty)
			}
		}
	}
	return result
}

// addPoliciesByName finds the third-party policies that target an object by name, and adds them to result.
func (j *resolveJob) addPoliciesByName(result *restrictions, ref model.ObjectRef) {
	group := model.ObjectRef{Kind: groupThirdPartyPrefix + ref.Kind, ObjectName: ref.ObjectName}
	// A ListenerSet must record its dependency on these policies. For other kinds, Graph.Invalidate works out the
	// dependency by itself.
	if ref.Kind == model.KindListenerSet {
		j.dependOn(group)
	}

	for policy := range j.graph.groupMembers[group] {
		for _, target := range policy.thirdParty.targets {
			if target.Kind == ref.Kind && target.Name == ref.Name {
				result.addPolicy(target.SectionName, policy.thirdParty)
			}
		}
	}
}

// findPoliciesWithSelectors returns the third-party policies whose label selectors could match objects in a namespace.
// It searches that namespace, and the namespaces that a ReferenceGrant there allows references from.
func (j *resolveJob) findPoliciesWithSelectors(namespace string) []*vertex {
	// members holds the namespace's policies and ReferenceGrants. Add the members of each namespace that a grant names,
	// without following their grants in turn. Then drop the grants.
	members := j.groupMembersByAge(newObjectRef(groupSelectorPolicies, "", namespace))
	for _, v := range members {
		if v.grant == nil {
			continue
		}
		for _, from := range v.grant.From {
			group := newObjectRef(groupSelectorPolicies, "", string(from.Namespace))
			members = append(members, j.groupMembersByAge(group)...)
		}
	}
	return slices.DeleteFunc(members, func(v *vertex) bool { return v.thirdParty == nil })
}

// selectorMatches reports whether a selector target of a third-party policy matches the object s. An invalid label
// selector matches every object that the policy is allowed to target.
func (j *resolveJob) selectorMatches(policy *vertex, target thirdPartyTarget, s *spec) bool {
	if target.Kind != "" && target.Kind != s.Ref.Kind {
		return false
	}

	// The policy's namespace selector must include the object's namespace. A policy in another namespace also needs a
	// ReferenceGrant.
	namespaces := namespaceFilter{
		from:         ptr.Deref(target.Namespaces.From, v1.NamespacesFromSame),
		ownNamespace: policy.Ref.Namespace,
		selector:     target.Namespaces.Selector,
	}
	object := model.ObjectRef{Kind: qualifiedKind(model.GatewayGroup, s.Ref.Kind), ObjectName: s.Ref.ObjectName}
	if !j.allowsNamespace(namespaces, s.Ref.Namespace) || !j.isGranted(policy.thirdParty.apiGroup, policy.Ref, object) {
		return false
	}

	objectLabels, _ := labels.ConvertSelectorToLabelsMap(s.labels) // cannot fail: the API server validates labels
	if policy.thirdParty.apiGroup == model.IstioGroup && s.gateway != nil {
		objectLabels = istioPodLabels(s, objectLabels)
	}

	selector, err := metav1.LabelSelectorAsSelector(&target.LabelSelector)
	return err != nil || selector.Matches(objectLabels)
}

// istioPodLabels returns the labels of the pods that Istio would create for a Gateway. Istio's policies select those
// pods rather than the Gateway.
func istioPodLabels(s *spec, gatewayLabels labels.Set) labels.Set {
	podLabels := labels.Merge(labels.Set{
		"service.istio.io/canonical-name":     s.Ref.Name + "-istio",
		"service.istio.io/canonical-revision": "latest",
	}, gatewayLabels)

	infrastructure := ptr.Deref(s.gateway.Infrastructure, v1.GatewayInfrastructure{})
	maps.Copy(podLabels, toStringMap(infrastructure.Labels))
	podLabels[model.GatewayGroup+"/gateway-name"] = s.Ref.Name
	podLabels["istio.io/gateway-name"] = s.Ref.Name
	return podLabels
}

func (r *restrictions) add(section string, titles ...string) {
	if r.descriptionsBySection == nil {
		r.descriptionsBySection = map[string][]string{}
	}
	r.descriptionsBySection[section] = append(r.descriptionsBySection[section], titles...)
}

func (r *restrictions) addPolicy(section string, policy *thirdPartyPolicy) {
	if policy.onlyLimits {
		r.limits = append(r.limits, policy.description)
	} else {
		r.add(section, policy.description)
	}
}

// isWaived reports whether the object has the annotation that tells minato to serve it without its restrictions.
func (r *restrictions) isWaived() bool {
	return r.owner.annotations != nil && r.owner.annotations.serveUnprotected
}

// failClosedProblem returns the reason why a listener, rule or port must fail closed, or nil if it can be served.
func (r *restrictions) failClosedProblem(section string) *problem {
	titles := sortedUnion(r.descriptionsBySection[""], r.descriptionsBySection[section])
	if len(titles) == 0 || r.isWaived() {
		return nil
	}
	return problemf(v1.RouteReasonUnsupportedValue, "it is closed, because minato cannot enforce %s; remove that, or "+
		"give %s the annotation %s=true to do without it", strings.Join(titles, " and "),
		r.owner.Ref, model.ServeUnprotectedAnnotation)
}

// describeIgnored describes the limits, and the restrictions that the owner has waived, for its status.
func (r *restrictions) describeIgnored() []string {
	lists := [][]string{r.limits}
	if r.isWaived() {
		lists = slices.AppendSeq(lists, maps.Values(r.descriptionsBySection))
	}
	return sortedUnion(lists...)
}

// recordLimits adds a finding for each limit to the owner's metadata, for `minato explain`.
func (r *restrictions) recordLimits(meta *model.ObjectMeta) {
	if len(r.limits) == 0 {
		return
	}

	ignored := ptr.Deref(meta.Ignored, model.IgnoredSettings{}) // a copy, because the spec shares the original
	for _, policy := range sortedUnion(r.limits) {
		ignored.Limits.Add(model.SettingIgnored.Findingf("%s has no effect, so requests are served without its limits", policy).
			Fixf("set the limits in a ConfigMap, and name it in an ExtensionRef filter of each rule"))
	}
	meta.Ignored = &ignored
}

func sortedUnion(lists ...[]string) []string {
	union := slices.Concat(lists...)
	slices.Sort(union)
	return slices.Compact(union)
}

// failRestrictedRules makes the route's rules fail closed if they have a restriction that minato cannot enforce. It
// adds the failed rules and the ignored policies to routeFindings.
func (j *resolveJob) failRestrictedRules(route *model.Route, spec *routeSpec, routeFindings *findings) {
	restricted := j.findRestrictions(j.spec)
	restricted.recordLimits(&route.ObjectMeta)
	for _, title := range restricted.describeIgnored() {
		if !slices.Contains(routeFindings.ignoredSettings, title) {
			routeFindings.ignoredSettings = append(slices.Clip(routeFindings.ignoredSettings), title)
		}
	}

	for i := range route.Rules {
		rule := &route.Rules[i]
		failure := restricted.failClosedProblem(rule.Name)
		if failure == nil {
			continue
		}

		// Add the widened forms of the rule's invalid matches. Requests that those matches were meant to protect then fail
		// here, instead of reaching another rule.
		rule.Matches = slices.Concat(rule.Matches, routeFindings.widenedMatches[i])
		if spec.rules[i].Problem == "" { // a rule that was already invalid keeps its first problem
			rule.Problem = failure.message
			dropped := ruleProblem(i, rule, failure)
			routeFindings.droppedRules = append(slices.Clip(routeFindings.droppedRules), *dropped)
		}
	}
}

// SetUnreadableKinds records the kinds of policies that exist in the cluster, but that minato may not read.
func (g *Graph) SetUnreadableKinds(kinds []string) {
	if !slices.Equal(kinds, g.unreadableKinds) {
		g.unreadableKinds = kinds
		g.Invalidate(model.ObjectRef{Kind: groupUnreadableKinds})
	}
}

// addUnreadableKinds adds the kinds of policies that minato cannot read to the restrictions of a Gateway. Any such
// policy could protect the Gateway, its routes or its backends.
func (j *resolveJob) addUnreadableKinds(result *restrictions) {
	j.dependOn(model.ObjectRef{Kind: groupUnreadableKinds})
	for _, name := range j.graph.unreadableKinds {
		kind, isThirdParty := thirdPartyKind(name)
		description := "any " + name + ", which it may not read (install the RBAC manifests of this release)"
		result.addPolicy("", &thirdPartyPolicy{description: description, onlyLimits: isThirdParty && onlyLimits(kind)})
	}
}
