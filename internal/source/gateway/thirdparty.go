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
func ThirdPartyKinds() (all []Kind) {
	for _, k := range model.ThirdPartyKinds() {
		all = append(all, Kind{k.Group, k.Name, k.Resource, k.Versions})
	}
	return all
}

// vendorPolicy is such a policy. It has no targets if it protects nothing.
type vendorPolicy struct {
	group   string
	title   string // such as "SecurityPolicy default/login (oidc)"
	targets []vendorTarget
}

// vendorTarget selects objects by their name, or else by their labels.
type vendorTarget struct {
	Kind        string `json:"kind"`
	Namespace   string `json:"namespace"`
	Name        string `json:"name"`
	SectionName string `json:"sectionName"` // a listener, a rule or a port

	metav1.LabelSelector `json:",inline"`
	Namespaces           v1.RouteNamespaces `json:"namespaces"`
}

// vendorSpec has the fields by which all vendors attach their policies.
type vendorSpec struct {
	TargetRef       *vendorTarget  `json:"targetRef"`
	TargetRefs      []vendorTarget `json:"targetRefs"`
	TargetSelectors []vendorTarget `json:"targetSelectors"`

	Selector metav1.LabelSelector `json:"selector"` // Istio's, for the pods of a Gateway
	Action   string               `json:"action"`
}

// readVendorPolicy returns nil if the object has another kind. If its targets cannot be read, it protects all Gateways
// and routes of its namespace.
func readVendorPolicy(u *unstructured.Unstructured, ref model.ObjectRef) *vendorPolicy {
	i := slices.IndexFunc(model.ThirdPartyKinds(), func(k model.ThirdPartyKind) bool { return k.Name == ref.Kind })
	if i < 0 {
		return nil
	}

	k := model.ThirdPartyKinds()[i]
	p := &vendorPolicy{group: k.Group, title: ref.String()}
	if used := slices.DeleteFunc(strings.Fields(k.Fields), func(f string) bool { return !isOn(u, f) }); len(used) > 0 {
		p.title += " (" + strings.Join(used, ", ") + ")"
	} else if k.Fields != "" {
		return p
	}

	api, err := decode[vendorSpec](u, new(spec))
	if err != nil {
		p.title = p.title + ", whose targets cannot be read"
		p.targets = make([]vendorTarget, 1)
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
		p.targets = []vendorTarget{{Kind: model.KindGateway, LabelSelector: api.Selector}}
	}

	for i, t := range p.targets {
		if t.Kind == "XListenerSet" { // the earlier name of the kind
			p.targets[i].Kind = model.KindListenerSet
		}
	}

	logs := api.Action == "AUDIT" || u.GetAnnotations()["istio.io/dry-run"] == "true"
	p.targets = slices.DeleteFunc(p.targets, func(t vendorTarget) bool {
		// The mesh itself enforces a policy for a Service.
		return cmp.Or(t.Namespace, ref.Namespace) != ref.Namespace || (istio && (logs || t.Kind == KindService))
	})
	return p
}

// isOn reports whether a field of the spec is set, and does not just turn something off.
func isOn(u *unstructured.Unstructured, field string) bool {
	value, _, _ := unstructured.NestedFieldNoCopy(u.Object, strings.Split("spec."+field, ".")...)
	if part, ok := value.(map[string]any); ok {
		return len(part) != 1 || (part["defaultAction"] != "Allow" && (part["disable"] == nil || part["disable"] == false))
	}
	return value != nil && value != false && value != ""
}

// RestrictsAccess reports whether the object is the policy of another vendor, and closes its targets.
func (o *Object) RestrictsAccess() bool { return o.vendor != nil && len(o.vendor.targets) > 0 }

func (p *vendorPolicy) groups(namespace string) []model.ObjectRef {
	all := []model.ObjectRef{}
	for _, t := range p.targets {
		if t.Name == "" {
			all = append(all, named(selectingIn, "", namespace))
		} else {
			all = append(all, named(protectorsOf+t.Kind, namespace, t.Name))
		}
	}
	return all
}
