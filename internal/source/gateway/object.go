package gateway

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Kind is a kind that minato reads for Gateways. No two have the same name.
type Kind struct {
	Group, Name, Resource string
	Versions              []string // that have the same fields, the newest first
}

// Kinds lists those of the Gateway API.
func Kinds() []Kind {
	betaVersions := []string{"v1", "v1beta1"}
	alphaVersions := []string{"v1", "v1alpha2"}
	return []Kind{
		{model.GatewayGroup, model.KindGatewayClass, "gatewayclasses", betaVersions},
		{model.GatewayGroup, model.KindGateway, "gateways", betaVersions},
		{model.GatewayGroup, model.KindListenerSet, "listenersets", []string{"v1"}},
		{model.GatewayGroup, model.KindHTTPRoute, "httproutes", betaVersions},
		{model.GatewayGroup, model.KindGRPCRoute, "grpcroutes", alphaVersions},
		{model.GatewayGroup, model.KindTLSRoute, "tlsroutes", []string{"v1", "v1alpha3", "v1alpha2"}},
		{model.GatewayGroup, model.KindTCPRoute, "tcproutes", alphaVersions},
		{model.GatewayGroup, model.KindUDPRoute, "udproutes", alphaVersions},
		{model.GatewayGroup, model.KindReferenceGrant, "referencegrants", []string{"v1", "v1beta1", "v1alpha2"}},
		{model.GatewayGroup, model.KindBackendTLSPolicy, "backendtlspolicies", []string{"v1", "v1alpha3"}},
	}
}

// AllKinds lists Kinds and ThirdPartyKinds.
func AllKinds() []Kind { return append(Kinds(), ThirdPartyKinds()...) }

// GroupVersionResource returns the resource of the kind in one version.
func (k Kind) GroupVersionResource(version string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: k.Group, Version: version, Resource: k.Resource}
}

// IsSupportedKind reports whether Read takes objects with this apiVersion and kind.
func IsSupportedKind(apiVersion, kind string) bool {
	group, version, _ := strings.Cut(apiVersion, "/")
	return slices.ContainsFunc(AllKinds(), func(k Kind) bool {
		return k.Group == group && k.Name == kind && slices.Contains(k.Versions, version)
	})
}

// Object is an object of any of AllKinds, before it is joined with others.
type Object struct {
	*spec
	reported *model.ReportedStatus // nil for a ReferenceGrant, and for the policy of a vendor
}

// spec has everything of an object but its status. One of the pointers is set.
type spec struct {
	model.ObjectMeta
	// Unknown names the fields that v1.6 does not have, as an error text; empty if there are none.
	Unknown           string
	labels            string              // as a text, which equal ones share
	annotations       *parsedAnnotations  // nil if no annotation matters
	newerRestrictions map[string][]string // see newerFieldRestrictions

	class       *v1.GatewayClassSpec
	gateway     *v1.GatewaySpec
	listenerSet *v1.ListenerSetSpec
	grant       *v1.ReferenceGrantSpec
	policy      *v1.BackendTLSPolicySpec
	route       *routeSpec
	thirdParty  *thirdPartyPolicy
}

// Convert converts an object. It fills in the defaults of the CRDs, because files lack them.
// protects reports whether an annotation asks some controller to keep requests out.
func Convert(u *unstructured.Unstructured, protects func(key, value string) bool) (*Object, error) {
	ref := model.ObjectRef{Kind: internString(u.GetKind()), ObjectName: model.ObjectName{Name: u.GetName()}}
	if ref.Kind != model.KindGatewayClass {
		ref.Namespace = internString(cmp.Or(u.GetNamespace(), metav1.NamespaceDefault))
	}

	s := &spec{ObjectMeta: model.ObjectMeta{
		Ref:        ref,
		UID:        string(u.GetUID()),
		Created:    u.GetCreationTimestamp().UTC(),
		Generation: u.GetGeneration(),
	}}

	s.thirdParty = readThirdPartyPolicy(u, ref)
	if s.thirdParty != nil {
		return &Object{spec: s}, nil
	}

	s.labels, s.annotations = internString(labels.Set(u.GetLabels()).String()), readAnnotations(u, protects)
	if s.annotations != nil {
		s.IgnoredAnnotations = s.annotations.ignored
	}

	var err error
	switch ref.Kind {
	case model.KindGatewayClass:
		s.class, err = decodeSpec[v1.GatewayClassSpec](u, s)
	case model.KindGateway:
		s.gateway, err = decodeSpec[v1.GatewaySpec](u, s)
	case model.KindListenerSet:
		s.listenerSet, err = decodeSpec[v1.ListenerSetSpec](u, s)
	case model.KindReferenceGrant:
		s.grant, err = decodeSpec[v1.ReferenceGrantSpec](u, s)
		return &Object{spec: s}, err
	case model.KindBackendTLSPolicy:
		s.policy, err = decodeSpec[v1.BackendTLSPolicySpec](u, s)
	default:
		s.route, err = readRoute(u, s)
	}

	if s.Unknown != "" && (s.gateway != nil || s.listenerSet != nil) {
		s.newerRestrictions = newerFieldRestrictions(u)
	}
	return &Object{s, readStatus(u, ref.Namespace)}, err
}

// decodeSpec reads the field spec, and records unknown fields in s.
func decodeSpec[T any](u *unstructured.Unstructured, s *spec) (*T, error) {
	var wrapper struct {
		Spec T `json:"spec"`
	}
	specOnly := map[string]any{"spec": u.Object["spec"]}
	err := runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(specOnly, &wrapper, true)
	if runtime.IsStrictDecodingError(err) {
		s.Unknown = strings.TrimPrefix(err.Error(), "strict decoding error: ")
		err = nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the spec: %w", err)
	}
	return &wrapper.Spec, nil
}

// sameSpec reports whether two versions of an object differ at most in their status. Either may be nil.
func sameSpec(a, b *Object) bool { return a != nil && b != nil && reflect.DeepEqual(a.spec, b.spec) }

// stringOr returns an optional field as a string, or its default.
func stringOr[T ~string](field *T, fallback string) string {
	if field == nil {
		return fallback
	}
	return string(*field)
}

// maxMessageLength is far below the API's limit, so that people can read a status.
const maxMessageLength = 2000

// newCondition returns a condition for the present generation of the object.
func (s *spec) newCondition(conditionType string, status bool, reason, message string) model.Condition {
	if runes := []rune(message); len(runes) > maxMessageLength {
		message = string(runes[:maxMessageLength]) + "..."
	}
	return model.Condition{Type: conditionType, True: status, Reason: reason, Message: message, Generation: s.Generation}
}

// acceptedCondition returns Accepted=True. Its message names the settings that have no effect.
func (s *spec) acceptedCondition(ignored ...string) model.Condition {
	if s.Unknown != "" {
		ignored = append(slices.Clip(ignored), s.Unknown)
	}
	message := "accepted by minato" + ignoredSuffix(ignored)
	if s.IgnoredAnnotations != nil && len(s.IgnoredAnnotations.Metadata) > 0 {
		message += "; " + strings.Join(s.IgnoredAnnotations.Metadata.Texts(), "; ")
	}
	return s.newCondition(model.Accepted, true, model.Accepted, message)
}

// ignoredSuffix returns the end of a message that names settings; empty if there are none.
func ignoredSuffix(ignored []string) string {
	if len(ignored) == 0 {
		return ""
	}
	return "; without effect: " + strings.Join(ignored, "; ")
}

// resolvedRefsCondition returns the condition ResolvedRefs for the problems of the references.
func (s *spec) resolvedRefsCondition(unresolved problems) model.Condition {
	if len(unresolved) == 0 {
		return s.newCondition(model.ResolvedRefs, true, model.ResolvedRefs, "all references are valid")
	}
	return s.newCondition(model.ResolvedRefs, false, unresolved[0].reason, unresolved.String())
}

// problem is the reason and the message of a condition that is not as it should be.
type problem struct{ reason, message string }

func problemf[R ~string](reason R, format string, v ...any) *problem {
	return &problem{string(reason), redact.Text(fmt.Sprintf(format, v...))}
}

// problems are those of one condition. The first one gives the reason.
type problems []problem

// add adds p, unless it is nil or known.
func (ps *problems) add(p *problem) {
	if p != nil && !slices.Contains(*ps, *p) {
		*ps = append(*ps, *p)
	}
}

func (ps problems) String() string {
	messages := make([]string, len(ps))
	for i, p := range ps {
		messages[i] = p.message
	}
	return strings.Join(messages, "; ")
}
