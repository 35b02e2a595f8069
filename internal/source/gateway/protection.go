package gateway

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// restrictions is what an object is protected by, and minato cannot enforce.
type restrictions struct {
	titlesBySection map[string][]string // the titles of policies and annotations; the empty section is the whole object
	owner           *spec               // its annotation can do without them
}

// findRestrictions finds the protection of a Gateway, a ListenerSet or a route. Another controller enforces its own.
func (j *join) findRestrictions(s *spec) restrictions {
	p := restrictions{owner: s}
	if j.forOtherController {
		return p
	}
	if s.annotations != nil {
		p.add("", s.annotations.restrictionTitles...)
	}

	for section, titles := range s.newerRestrictions {
		p.add(section, titles...)
	}

	j.addPoliciesByName(&p, s.Ref)
	for _, v := range j.findSelectorPolicies(s.Ref.Namespace) {
		for _, t := range v.thirdParty.targets {
			if t.Name == "" && j.selectorMatches(v, t, s) {
				p.add(t.SectionName, v.thirdParty.title)
			}
		}
	}
	return p
}

// findServiceRestrictions finds the protection of a backend. The labels of Services are not kept, so a selector takes all.
func (b *backendResolver) findServiceRestrictions(svc *model.Service) restrictions {
	p := restrictions{owner: b.spec}
	if b.forOtherController {
		return p
	}
	if svc.HasKongPlugins {
		p.add("", "the annotation "+model.KongPluginsAnnotation+" of Service "+svc.Name.String())
	}

	b.addPoliciesByName(&p, model.ObjectRef{Kind: KindService, ObjectName: svc.Name})
	for _, v := range b.findSelectorPolicies(svc.Name.Namespace) {
		for _, t := range v.thirdParty.targets {
			if t.Name == "" && t.Kind == KindService && v.Ref.Namespace == svc.Name.Namespace {
				p.add(t.SectionName, v.thirdParty.title)
			}
		}
	}
	return p
}

// addPoliciesByName adds the policies that name an object.
func (j *join) addPoliciesByName(p *restrictions, ref model.ObjectRef) {
	group := model.ObjectRef{Kind: groupThirdPartyPrefix + ref.Kind, ObjectName: ref.ObjectName}
	if ref.Kind == model.KindListenerSet { // for the other kinds, see Graph.Invalidate
		j.dependOn(group)
	}
	for v := range j.graph.groupMembers[group] {
		for _, t := range v.thirdParty.targets {
			if t.Kind == ref.Kind && t.Name == ref.Name {
				p.add(t.SectionName, v.thirdParty.title)
			}
		}
	}
}

// findSelectorPolicies returns the policies with selectors in a namespace, and in those that its grants name.
func (j *join) findSelectorPolicies(namespace string) []*vertex {
	all := j.membersByAge(newObjectRef(groupSelectors, "", namespace))
	for _, v := range all {
		for _, from := range ptr.Deref(v.grant, v1.ReferenceGrantSpec{}).From {
			all = append(all, j.membersByAge(newObjectRef(groupSelectors, "", string(from.Namespace)))...)
		}
	}
	return slices.DeleteFunc(all, func(v *vertex) bool { return v.thirdParty == nil })
}

// selectorMatches reports whether a selector of a policy takes an object. An invalid one takes all that it may.
func (j *join) selectorMatches(policy *vertex, t thirdPartyTarget, s *spec) bool {
	in := namespaceFilter{ptr.Deref(t.Namespaces.From, v1.NamespacesFromSame), policy.Ref.Namespace, t.Namespaces.Selector}
	to := model.ObjectRef{Kind: qualifiedKind(model.GatewayGroup, s.Ref.Kind), ObjectName: s.Ref.ObjectName}
	if cmp.Or(t.Kind, s.Ref.Kind) != s.Ref.Kind || !j.allowsNamespace(in, s.Ref.Namespace) ||
		!j.isGranted(policy.thirdParty.group, policy.Ref, to) {
		return false
	}

	have, _ := labels.ConvertSelectorToLabelsMap(s.labels)               // the API has checked them
	if policy.thirdParty.group == model.IstioGroup && s.gateway != nil { // it selects the pods that it makes for a Gateway
		have = labels.Merge(labels.Set{
			"service.istio.io/canonical-name":     s.Ref.Name + "-istio",
			"service.istio.io/canonical-revision": "latest",
		}, have)
		maps.Copy(have, toStringMap(ptr.Deref(s.gateway.Infrastructure, v1.GatewayInfrastructure{}).Labels))
		have[model.GatewayGroup+"/gateway-name"], have["istio.io/gateway-name"] = s.Ref.Name, s.Ref.Name
	}

	selector, err := metav1.LabelSelectorAsSelector(&t.LabelSelector)
	return err != nil || selector.Matches(have)
}

func (p *restrictions) add(section string, titles ...string) {
	if p.titlesBySection == nil {
		p.titlesBySection = map[string][]string{}
	}
	p.titlesBySection[section] = append(p.titlesBySection[section], titles...)
}

func (p *restrictions) isWaived() bool {
	return p.owner.annotations != nil && p.owner.annotations.serveUnprotected
}

// failClosedProblem says why a section is not served; nil if it is.
func (p *restrictions) failClosedProblem(section string) *problem {
	titles := sortedUnion(p.titlesBySection[""], p.titlesBySection[section])
	if len(titles) == 0 || p.isWaived() {
		return nil
	}
	return problemf(v1.RouteReasonUnsupportedValue, "it is closed, because minato cannot enforce %s; remove that, or "+
		"give %s the annotation %s=true to do without it", strings.Join(titles, " and "),
		p.owner.Ref, model.ServeUnprotectedAnnotation)
}

// waivedTitles lists what the owner does without.
func (p *restrictions) waivedTitles() []string {
	if !p.isWaived() {
		return nil
	}
	return sortedUnion(slices.Collect(maps.Values(p.titlesBySection))...)
}

func sortedUnion(lists ...[]string) []string {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}

// failRestrictedRules fails the protected rules of the route, and adds that to what was found in it.
func (j *join) failRestrictedRules(rules []model.RouteRule, found *findings) {
	p := j.findRestrictions(j.spec)
	for _, title := range p.waivedTitles() {
		if !slices.Contains(found.ignored, title) {
			found.ignored = append(slices.Clip(found.ignored), title)
		}
	}

	for i := range rules {
		r := &rules[i]
		why := p.failClosedProblem(r.Name)
		if why == nil {
			continue
		}
		// The requests of a match that cannot be read must not go to another rule.
		r.Matches = slices.Concat(r.Matches, found.widenedMatches[i])
		if j.route.rules[i].Problem == "" {
			r.Problem, found.dropped = why.message, append(slices.Clip(found.dropped), *ruleProblem(i, r, why))
		}
	}
}

// SetUnreadableKinds names the ThirdPartyKinds that the cluster has, but that minato may not read.
func (g *Graph) SetUnreadableKinds(kinds []string) {
	if !slices.Equal(kinds, g.unreadableKinds) {
		g.unreadableKinds = kinds
		g.Invalidate(model.ObjectRef{Kind: groupUnreadableKinds})
	}
}

// describeUnreadableKinds says which policies could protect a Gateway or its routes without closing them.
func (j *join) describeUnreadableKinds() []string {
	j.dependOn(model.ObjectRef{Kind: groupUnreadableKinds})
	if len(j.graph.unreadableKinds) == 0 {
		return nil
	}
	return []string{"every " + strings.Join(j.graph.unreadableKinds, " and ") + ", which minato may not read, so whatever they " +
		"protect is open; install the manifests of this release"}
}
