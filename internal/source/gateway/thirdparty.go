package gateway

import (
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// ThirdPartyKinds returns the kinds of other implementations' policies, which minato cannot enforce.
func ThirdPartyKinds() (kinds []Kind) {
	for _, k := range model.ThirdPartyKinds() {
		kinds = append(kinds, Kind{Group: k.Group, Name: k.Name, Resource: k.Resource, Versions: k.Versions})
	}
	return kinds
}

func thirdPartyKind(name string) (model.ThirdPartyPolicyKind, bool) {
	for _, kind := range model.ThirdPartyKinds() {
		if kind.Name == name {
			return kind, true
		}
	}
	return model.ThirdPartyPolicyKind{}, false
}

// onlyLimits reports whether no policy of a kind restricts access.
func onlyLimits(kind model.ThirdPartyPolicyKind) bool {
	return kind.RestrictingFields == "" && kind.LimitingFields != ""
}

// thirdPartyPolicy is an object of one of ThirdPartyKinds. It has no targets if it protects nothing.
type thirdPartyPolicy struct {
	apiGroup    string
	description string // such as "SecurityPolicy default/login (oidc)"
	targets     []thirdPartyTarget
	onlyLimits  bool // it limits rates or sizes, but does not restrict access
}

// thirdPartyTarget selects objects by name or, if Name is empty, by label.
type thirdPartyTarget struct {
	Kind        string `json:"kind"`
	Namespace   string `json:"namespace"`
	Name        string `json:"name"`
	SectionName string `json:"sectionName"` // a listener, a rule or a port

	metav1.LabelSelector `json:",inline"`
	Namespaces           v1.RouteNamespaces `json:"namespaces"`
}

// thirdPartySpec combines the fields that the various implementations use to attach a policy to its targets.
type thirdPartySpec struct {
	TargetRef       *thirdPartyTarget  `json:"targetRef"`
	TargetRefs      []thirdPartyTarget `json:"targetRefs"`
	TargetSelectors []thirdPartyTarget `json:"targetSelectors"`

	Selector metav1.LabelSelector `json:"selector"` // Istio selects the pods of a Gateway with it
	Action   string               `json:"action"`
}

// readThirdPartyPolicy converts an object of one of ThirdPartyKinds, and returns nil for any other kind. A policy whose
// targets cannot be decoded is assumed to target all Gateways and routes in its namespace.
func readThirdPartyPolicy(u *unstructured.Unstructured, ref model.ObjectRef) *thirdPartyPolicy {
	kind, ok := thirdPartyKind(ref.Kind)
	if !ok {
		return nil
	}
	policy := &thirdPartyPolicy{apiGroup: kind.Group, description: ref.String()}

	// Most kinds protect their targets only if a field such as "oidc" is enabled.
	restricting, limiting := enabledFields(u, kind.RestrictingFields), enabledFields(u, kind.LimitingFields)
	if enabled := slices.Concat(restricting, limiting); len(enabled) > 0 {
		policy.description += " (" + strings.Join(enabled, ", ") + ")"
		policy.onlyLimits = len(restricting) == 0
	} else if kind.RestrictingFields != "" || kind.LimitingFields != "" {
		return policy
	}

	api, err := decodeSpec[thirdPartySpec](u, new(spec))
	if err != nil {
		policy.description += ", whose targets cannot be read"
		policy.targets = make([]thirdPartyTarget, 1) // one empty target, which matches every object
		return policy
	}

	// Drop the targets in other namespaces, and all targets of an Istio policy that only logs.
	isIstio := kind.Group == model.IstioGroup
	logsOnly := api.Action == "AUDIT" || u.GetAnnotations()["istio.io/dry-run"] == "true"
	policy.targets = slices.DeleteFunc(api.collectTargets(isIstio), func(target thirdPartyTarget) bool {
		if target.Namespace != "" && target.Namespace != ref.Namespace {
			return true
		}
		// An Istio policy that targets a Service is enforced by the mesh, so minato need not fail closed.
		return isIstio && (logsOnly || target.Kind == KindService)
	})
	return policy
}

// collectTargets merges all target fields into one list. An Istio policy without targets applies to the Gateways whose
// pods match its selector.
func (s *thirdPartySpec) collectTargets(isIstio bool) []thirdPartyTarget {
	targets := append(s.TargetRefs, s.TargetSelectors...)
	if s.TargetRef != nil {
		targets = append(targets, *s.TargetRef)
	}

	if isIstio && len(targets) == 0 {
		const classLabel = model.GatewayGroup + "/gateway-class-name"
		if s.Selector.MatchLabels[classLabel] != "istio-waypoint" {
			// Do not match on the class label, because migrating to minato has changed the Gateway's class.
			delete(s.Selector.MatchLabels, classLabel)
		}
		targets = []thirdPartyTarget{{Kind: model.KindGateway, LabelSelector: s.Selector}}
	}

	for i, target := range targets {
		if target.Kind == "XListenerSet" { // the former name of the kind
			targets[i].Kind = model.KindListenerSet
		}
	}
	return targets
}

// enabledFields returns those of the space-separated spec fields that turn a feature on.
func enabledFields(u *unstructured.Unstructured, fields string) []string {
	return slices.DeleteFunc(strings.Fields(fields), func(field string) bool { return !isFieldEnabled(u, field) })
}

// isFieldEnabled reports whether a spec field, given as a dotted path, turns a feature on. A field whose only content
// is "defaultAction: Allow" or "disable" does not.
func isFieldEnabled(u *unstructured.Unstructured, field string) bool {
	path := strings.Split("spec."+field, ".")
	value, _, _ := unstructured.NestedFieldNoCopy(u.Object, path...)
	object, ok := value.(map[string]any)
	if !ok {
		return value != nil && value != false && value != ""
	}
	if len(object) != 1 {
		return true
	}

	allowsAll := object["defaultAction"] == "Allow"
	disabled := object["disable"] != nil && object["disable"] != false
	return !allowsAll && !disabled
}

// OnlyLimits reports whether the object is a third-party policy that limits rates or sizes, and closes nothing.
func (o *Object) OnlyLimits() bool { return o.thirdParty != nil && o.thirdParty.onlyLimits }

// RestrictsAccess reports whether the object is a third-party policy that makes its targets fail closed.
func (o *Object) RestrictsAccess() bool {
	return o.thirdParty != nil && len(o.thirdParty.targets) > 0 && !o.thirdParty.onlyLimits
}

// targetGroups returns the dependency groups that the policy belongs to, one per target. Each target looks up its
// policies in those groups. The result is never nil.
func (p *thirdPartyPolicy) targetGroups(namespace string) []model.ObjectRef {
	groups := []model.ObjectRef{}
	for _, t := range p.targets {
		if t.Name == "" {
			groups = append(groups, newObjectRef(groupSelectorPolicies, "", namespace))
		} else {
			groups = append(groups, newObjectRef(groupThirdPartyPrefix+t.Kind, namespace, t.Name))
		}
	}
	return groups
}
