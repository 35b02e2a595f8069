package gateway

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// anyStatus combines the status fields of all Gateway API kinds, so that one type can decode any of them.
type anyStatus struct {
	v1.GatewayStatus `json:",inline"`
	Parents          []v1.RouteParentStatus    `json:"parents"`
	Ancestors        []v1.PolicyAncestorStatus `json:"ancestors"`
	Features         []v1.SupportedFeature     `json:"supportedFeatures"`
}

// readStatus converts the status that an object currently has in the API. If the status is malformed, it keeps the
// fields that could be decoded.
func readStatus(u *unstructured.Unstructured, namespace string) *model.ReportedStatus {
	var s anyStatus
	if status, ok := u.Object["status"].(map[string]any); ok {
		_ = runtime.DefaultUnstructuredConverter.FromUnstructured(status, &s)
	}

	reported := &model.ReportedStatus{
		APIVersion:           internString(u.GetAPIVersion()),
		Conditions:           convertConditions(s.Conditions),
		AttachedListenerSets: int(ptr.Deref(s.AttachedListenerSets, 0)),
		HasFinalizer:         slices.Contains(u.GetFinalizers(), v1.GatewayClassFinalizerGatewaysExist),
	}

	// The ancestors of a policy are treated like the parents of a route.
	for _, a := range s.Ancestors {
		s.Parents = append(s.Parents, v1.RouteParentStatus{
			ParentRef:      a.AncestorRef,
			ControllerName: a.ControllerName,
			Conditions:     a.Conditions,
		})
	}
	for _, p := range s.Parents {
		reported.Parents = append(reported.Parents, model.ReportedParent{
			Ref:        ConvertParentRef(p.ParentRef, namespace),
			Controller: internString(p.ControllerName),
			Conditions: convertConditions(p.Conditions),
		})
	}

	for _, l := range s.Listeners {
		out := model.ReportedListener{
			Name:           string(l.Name),
			AttachedRoutes: int(l.AttachedRoutes),
			Conditions:     convertConditions(l.Conditions),
		}
		for _, k := range l.SupportedKinds {
			out.Kinds = append(out.Kinds, internString(k.Kind))
		}
		reported.Listeners = append(reported.Listeners, out)
	}

	for _, a := range s.Addresses {
		reported.Addresses = append(reported.Addresses, a.Value)
	}

	for _, f := range s.Features {
		reported.Features = append(reported.Features, string(f.Name))
	}
	return reported
}

func convertConditions(api []metav1.Condition) model.Conditions {
	out := slices.Grow(model.Conditions(nil), len(api))
	for _, c := range api {
		out = append(out, model.Condition{
			Type:       internString(c.Type),
			True:       c.Status == metav1.ConditionTrue,
			Reason:     internString(c.Reason),
			Message:    internString(c.Message),
			Generation: c.ObservedGeneration,
		})
	}
	return out
}

// ConvertParentRef converts a parentRef and fills in its defaults. namespace is the namespace of the referring object.
func ConvertParentRef(p v1.ParentReference, namespace string) model.ParentRef {
	name := model.ObjectName{Namespace: internString(stringOr(p.Namespace, namespace)), Name: internString(p.Name)}
	return model.ParentRef{
		Group:     internString(stringOr(p.Group, model.GatewayGroup)),
		ObjectRef: model.ObjectRef{Kind: internString(stringOr(p.Kind, model.KindGateway)), ObjectName: name},
		Section:   internString(stringOr(p.SectionName, "")),
		Port:      uint16(ptr.Deref(p.Port, 0)),
	}
}
