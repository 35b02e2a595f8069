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

// protection is what an object is protected by, and minato cannot enforce.
type protection struct {
	bySection map[string][]string // the titles of policies and annotations; the empty section is the whole object
	owner     *spec               // its annotation can do without them
}

// protectionOf finds the protection of a Gateway, a ListenerSet or a route. Another controller enforces its own.
func (j *join) protectionOf(s *spec) protection {
	p := protection{owner: s}
	if j.foreign {
		return p
	}
	if s.annotated != nil {
		p.add("", s.annotated.protecting...)
	}

	for section, titles := range s.newer {
		p.add(section, titles...)
	}

	j.addNaming(&p, s.Ref)
	for _, v := range j.selecting(s.Ref.Namespace) {
		for _, t := range v.vendor.targets {
			if t.Name == "" && j.selects(v, t, s) {
				p.add(t.SectionName, v.vendor.title)
			}
		}
	}
	return p
}

// protectionOf finds the protection of a backend. The labels of Services are not kept, so a selector takes all.
func (b *backends) protectionOf(svc *model.Service) protection {
	p := protection{owner: b.spec}
	if b.foreign {
		return p
	}
	if svc.HasKongPlugins {
		p.add("", "the annotation "+model.KongPluginsAnnotation+" of Service "+svc.Name.String())
	}

	b.addNaming(&p, model.ObjectRef{Kind: KindService, ObjectName: svc.Name})
	for _, v := range b.selecting(svc.Name.Namespace) {
		for _, t := range v.vendor.targets {
			if t.Name == "" && t.Kind == KindService && v.Ref.Namespace == svc.Name.Namespace {
				p.add(t.SectionName, v.vendor.title)
			}
		}
	}
	return p
}

// addNaming adds the policies that name an object.
func (j *join) addNaming(p *protection, ref model.ObjectRef) {
	group := model.ObjectRef{Kind: protectorsOf + ref.Kind, ObjectName: ref.ObjectName}
	if ref.Kind == model.KindListenerSet { // for the other kinds, see Graph.Invalidate
		j.read(group)
	}
	for v := range j.graph.members[group] {
		for _, t := range v.vendor.targets {
			if t.Kind == ref.Kind && t.Name == ref.Name {
				p.add(t.SectionName, v.vendor.title)
			}
		}
	}
}

// selecting returns the policies with selectors in a namespace, and in those that its grants name.
func (j *join) selecting(namespace string) []*vertex {
	all := j.all(named(selectingIn, "", namespace))
	for _, v := range all {
		for _, from := range ptr.Deref(v.grant, v1.ReferenceGrantSpec{}).From {
			all = append(all, j.all(named(selectingIn, "", string(from.Namespace)))...)
		}
	}
	return slices.DeleteFunc(all, func(v *vertex) bool { return v.vendor == nil })
}

// selects reports whether a selector of a policy takes an object. An invalid one takes all that it may.
func (j *join) selects(policy *vertex, t vendorTarget, s *spec) bool {
	in := namespaces{ptr.Deref(t.Namespaces.From, v1.NamespacesFromSame), policy.Ref.Namespace, t.Namespaces.Selector}
	to := model.ObjectRef{Kind: qualified(model.GatewayGroup, s.Ref.Kind), ObjectName: s.Ref.ObjectName}
	if cmp.Or(t.Kind, s.Ref.Kind) != s.Ref.Kind || !j.admits(in, s.Ref.Namespace) ||
		!j.granted(policy.vendor.group, policy.Ref, to) {
		return false
	}

	have, _ := labels.ConvertSelectorToLabelsMap(s.labels)           // the API has checked them
	if policy.vendor.group == model.IstioGroup && s.gateway != nil { // it selects the pods that it makes for a Gateway
		have = labels.Merge(labels.Set{
			"service.istio.io/canonical-name":     s.Ref.Name + "-istio",
			"service.istio.io/canonical-revision": "latest",
		}, have)
		maps.Copy(have, stringMap(ptr.Deref(s.gateway.Infrastructure, v1.GatewayInfrastructure{}).Labels))
		have[model.GatewayGroup+"/gateway-name"], have["istio.io/gateway-name"] = s.Ref.Name, s.Ref.Name
	}

	selector, err := metav1.LabelSelectorAsSelector(&t.LabelSelector)
	return err != nil || selector.Matches(have)
}

func (p *protection) add(section string, titles ...string) {
	if p.bySection == nil {
		p.bySection = map[string][]string{}
	}
	p.bySection[section] = append(p.bySection[section], titles...)
}

func (p *protection) waived() bool { return p.owner.annotated != nil && p.owner.annotated.anyway }

// closes says why a section is not served; nil if it is.
func (p *protection) closes(section string) *problem {
	titles := distinct(p.bySection[""], p.bySection[section])
	if len(titles) == 0 || p.waived() {
		return nil
	}
	return problemf(v1.RouteReasonUnsupportedValue, "it is closed, because minato cannot enforce %s; remove that, or "+
		"give %s the annotation %s=true to do without it", strings.Join(titles, " and "),
		p.owner.Ref, model.ServeUnprotectedAnnotation)
}

// ignored lists what the owner does without.
func (p *protection) ignored() []string {
	if !p.waived() {
		return nil
	}
	return distinct(slices.Collect(maps.Values(p.bySection))...)
}

func distinct(lists ...[]string) []string {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}

// closeRules fails the protected rules of the route, and adds that to what was found in it.
func (j *join) closeRules(rules []model.RouteRule, found *findings) {
	p := j.protectionOf(j.spec)
	for _, title := range p.ignored() {
		if !slices.Contains(found.ignored, title) {
			found.ignored = append(slices.Clip(found.ignored), title)
		}
	}

	for i := range rules {
		r := &rules[i]
		why := p.closes(r.Name)
		if why == nil {
			continue
		}
		// The requests of a match that cannot be read must not go to another rule.
		r.Matches = slices.Concat(r.Matches, found.widened[i])
		if j.route.rules[i].Problem == "" {
			r.Problem, found.dropped = why.message, append(slices.Clip(found.dropped), *ruleProblem(i, r, why))
		}
	}
}

// SetUnreadableKinds names the ThirdPartyKinds that the cluster has, but that minato may not read.
func (g *Graph) SetUnreadableKinds(kinds []string) {
	if !slices.Equal(kinds, g.unread) {
		g.unread = kinds
		g.Invalidate(model.ObjectRef{Kind: unreadKinds})
	}
}

// unreadPolicies says which policies could protect a Gateway or its routes without closing them.
func (j *join) unreadPolicies() []string {
	j.read(model.ObjectRef{Kind: unreadKinds})
	if len(j.graph.unread) == 0 {
		return nil
	}
	return []string{"every " + strings.Join(j.graph.unread, " and ") + ", which minato may not read, so whatever they " +
		"protect is open; install the manifests of this release"}
}
