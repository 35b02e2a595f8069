package gateway

import (
	"cmp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// ThirdPartyKinds lists the policies of other vendors that close what they protect.
func ThirdPartyKinds() (kinds []Kind) {
	for _, k := range model.ThirdPartyKinds() {
		kinds = append(kinds, Kind{k.Group, k.Name, k.Resource, k.Versions})
	}
	return kinds
}

// thirdPartyPolicy is such a policy. It has no targets if it protects nothing.
type thirdPartyPolicy struct {
	group   string
	title   string // such as "SecurityPolicy default/login (oidc)"
	targets []thirdPartyTarget
}

// thirdPartyTarget selects objects by their name, or else by their labels.
type thirdPartyTarget struct {
	Kind        string `json:"kind"`
	Namespace   string `json:"namespace"`
	Name        string `json:"name"`
	SectionName string `json:"sectionName"` // a listener, a rule or a port

	metav1.LabelSelector `json:",inline"`
	Namespaces           v1.RouteNamespaces `json:"namespaces"`
}

// thirdPartySpec has the fields by which all vendors attach their policies.
type thirdPartySpec struct {
	TargetRef       *thirdPartyTarget  `json:"targetRef"`
	TargetRefs      []thirdPartyTarget `json:"targetRefs"`
	TargetSelectors []thirdPartyTarget `json:"targetSelectors"`

	Selector metav1.LabelSelector `json:"selector"` // Istio's, for the pods of a Gateway
	Action   string               `json:"action"`
}

// readThirdPartyPolicy returns nil if the object has another kind. If its targets cannot be read, it protects all Gateways
// and routes of its namespace.
func readThirdPartyPolicy(u *unstructured.Unstructured, ref model.ObjectRef) *thirdPartyPolicy {
	i := slices.IndexFunc(model.ThirdPartyKinds(), func(k model.ThirdPartyKind) bool { return k.Name == ref.Kind })
	if i < 0 {
		return nil
	}

	k := model.ThirdPartyKinds()[i]
	p := &thirdPartyPolicy{group: k.Group, title: ref.String()}
	if used := slices.DeleteFunc(strings.Fields(k.Fields), func(f string) bool { return !isFieldEnabled(u, f) }); len(used) > 0 {
		p.title += " (" + strings.Join(used, ", ") + ")"
	} else if k.Fields != "" {
		return p
	}

	api, err := decodeSpec[thirdPartySpec](u, new(spec))
	if err != nil {
		p.title = p.title + ", whose targets cannot be read"
		p.targets = make([]thirdPartyTarget, 1)
		return p
	}

	p.targets = append(api.TargetRefs, api.TargetSelectors...)
	if api.TargetRef != nil {
		p.targets = append(p.targets, *api.TargetRef)
	}

	istio := k.Group == model.IstioGroup
	if istio && len(p.targets) == 0 {
		if class := model.GatewayGroup + "/gateway-class-name"; api.Selector.MatchLabels[class] != "istio-waypoint" {
			delete(api.Selector.MatchLabels, class) // the move to minato has changed it
		}
		p.targets = []thirdPartyTarget{{Kind: model.KindGateway, LabelSelector: api.Selector}}
	}

	for i, t := range p.targets {
		if t.Kind == "XListenerSet" { // the earlier name of the kind
			p.targets[i].Kind = model.KindListenerSet
		}
	}

	logs := api.Action == "AUDIT" || u.GetAnnotations()["istio.io/dry-run"] == "true"
	p.targets = slices.DeleteFunc(p.targets, func(t thirdPartyTarget) bool {
		// The mesh itself enforces a policy for a Service.
		return cmp.Or(t.Namespace, ref.Namespace) != ref.Namespace || (istio && (logs || t.Kind == KindService))
	})
	return p
}

// isFieldEnabled reports whether a field of the spec is set, and does not just turn something off.
func isFieldEnabled(u *unstructured.Unstructured, field string) bool {
	value, _, _ := unstructured.NestedFieldNoCopy(u.Object, strings.Split("spec."+field, ".")...)
	if part, ok := value.(map[string]any); ok {
		return len(part) != 1 || (part["defaultAction"] != "Allow" && (part["disable"] == nil || part["disable"] == false))
	}
	return value != nil && value != false && value != ""
}

// RestrictsAccess reports whether the object is the policy of another vendor, and closes its targets.
func (o *Object) RestrictsAccess() bool { return o.thirdParty != nil && len(o.thirdParty.targets) > 0 }

func (p *thirdPartyPolicy) targetGroups(namespace string) []model.ObjectRef {
	groups := []model.ObjectRef{}
	for _, t := range p.targets {
		if t.Name == "" {
			groups = append(groups, newObjectRef(groupSelectors, "", namespace))
		} else {
			groups = append(groups, newObjectRef(groupThirdPartyPrefix+t.Kind, namespace, t.Name))
		}
	}
	return groups
}
