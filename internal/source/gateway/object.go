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
	stable := []string{"v1", "v1beta1"}
	young := []string{"v1", "v1alpha2"}
	return []Kind{
		{model.GatewayGroup, model.KindGatewayClass, "gatewayclasses", stable},
		{model.GatewayGroup, model.KindGateway, "gateways", stable},
		{model.GatewayGroup, model.KindListenerSet, "listenersets", []string{"v1"}},
		{model.GatewayGroup, model.KindHTTPRoute, "httproutes", stable},
		{model.GatewayGroup, model.KindGRPCRoute, "grpcroutes", young},
		{model.GatewayGroup, model.KindTLSRoute, "tlsroutes", []string{"v1", "v1alpha3", "v1alpha2"}},
		{model.GatewayGroup, model.KindTCPRoute, "tcproutes", young},
		{model.GatewayGroup, model.KindUDPRoute, "udproutes", young},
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
	Unknown   string
	labels    string              // as a text, which equal ones share
	annotated *annotated          // nil if no annotation matters
	newer     map[string][]string // see newerProtection

	class   *v1.GatewayClassSpec
	gateway *v1.GatewaySpec
	set     *v1.ListenerSetSpec
	grant   *v1.ReferenceGrantSpec
	policy  *v1.BackendTLSPolicySpec
	route   *routeSpec
	vendor  *vendorPolicy
}

// Convert converts an object. It fills in the defaults of the CRDs, because files lack them.
// protects reports whether an annotation asks some controller to keep requests out.
func Convert(u *unstructured.Unstructured, protects func(key, value string) bool) (*Object, error) {
	ref := model.ObjectRef{Kind: shared(u.GetKind()), ObjectName: model.ObjectName{Name: u.GetName()}}
	if ref.Kind != model.KindGatewayClass {
		ref.Namespace = shared(cmp.Or(u.GetNamespace(), metav1.NamespaceDefault))
	}

	s := &spec{ObjectMeta: model.ObjectMeta{
		Ref:        ref,
		UID:        string(u.GetUID()),
		Created:    u.GetCreationTimestamp().UTC(),
		Generation: u.GetGeneration(),
	}}

	s.vendor = readVendorPolicy(u, ref)
	if s.vendor != nil {
		return &Object{spec: s}, nil
	}

	s.labels, s.annotated = shared(labels.Set(u.GetLabels()).String()), readAnnotations(u, protects)
	if s.annotated != nil {
		s.IgnoredAnnotations = s.annotated.ignored
	}

	var err error
	switch ref.Kind {
	case model.KindGatewayClass:
		s.class, err = decode[v1.GatewayClassSpec](u, s)
	case model.KindGateway:
		s.gateway, err = decode[v1.GatewaySpec](u, s)
	case model.KindListenerSet:
		s.set, err = decode[v1.ListenerSetSpec](u, s)
	case model.KindReferenceGrant:
		s.grant, err = decode[v1.ReferenceGrantSpec](u, s)
		return &Object{spec: s}, err
	case model.KindBackendTLSPolicy:
		s.policy, err = decode[v1.BackendTLSPolicySpec](u, s)
	default:
		s.route, err = readRoute(u, s)
	}

	if s.Unknown != "" && (s.gateway != nil || s.set != nil) {
		s.newer = newerProtection(u)
	}
	return &Object{s, readStatus(u, ref.Namespace)}, err
}

// decode reads the field spec, and records unknown fields in s.
func decode[T any](u *unstructured.Unstructured, s *spec) (*T, error) {
	var whole struct {
		Spec T `json:"spec"`
	}
	only := map[string]any{"spec": u.Object["spec"]}
	err := runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(only, &whole, true)
	if runtime.IsStrictDecodingError(err) {
		s.Unknown = strings.TrimPrefix(err.Error(), "strict decoding error: ")
		err = nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the spec: %w", err)
	}
	return &whole.Spec, nil
}

// sameSpec reports whether two versions of an object differ at most in their status. Either may be nil.
func sameSpec(a, b *Object) bool { return a != nil && b != nil && reflect.DeepEqual(a.spec, b.spec) }

// text returns an optional field as a string, or its default.
func text[T ~string](field *T, byDefault string) string {
	if field == nil {
		return byDefault
	}
	return string(*field)
}

// maxMessage is far below the API's limit, so that people can read a status.
const maxMessage = 2000

// condition returns a condition for the present generation of the object.
func (s *spec) condition(kind string, status bool, reason, message string) model.Condition {
	if runes := []rune(message); len(runes) > maxMessage {
		message = string(runes[:maxMessage]) + "..."
	}
	return model.Condition{Type: kind, True: status, Reason: reason, Message: message, Generation: s.Generation}
}

// accepted returns Accepted=True. Its message names the settings that have no effect.
func (s *spec) accepted(ignored ...string) model.Condition {
	if s.Unknown != "" {
		ignored = append(slices.Clip(ignored), s.Unknown)
	}
	message := "accepted by minato" + withoutEffect(ignored)
	if s.IgnoredAnnotations != nil && len(s.IgnoredAnnotations.Metadata) > 0 {
		message += "; " + strings.Join(s.IgnoredAnnotations.Metadata.Texts(), "; ")
	}
	return s.condition(model.Accepted, true, model.Accepted, message)
}

// withoutEffect returns the end of a message that names settings; empty if there are none.
func withoutEffect(ignored []string) string {
	if len(ignored) == 0 {
		return ""
	}
	return "; without effect: " + strings.Join(ignored, "; ")
}

// resolved returns the condition ResolvedRefs for the problems of the references.
func (s *spec) resolved(all problems) model.Condition {
	if len(all) == 0 {
		return s.condition(model.ResolvedRefs, true, model.ResolvedRefs, "all references are valid")
	}
	return s.condition(model.ResolvedRefs, false, all[0].reason, all.String())
}

// problem is the reason and the message of a condition that is not as it should be.
type problem struct{ reason, message string }

func problemf[R ~string](reason R, format string, v ...any) *problem {
	return &problem{string(reason), redact.Text(fmt.Sprintf(format, v...))}
}

// problems are those of one condition. The first one gives the reason.
type problems []problem

// add adds p, unless it is nil or known.
func (all *problems) add(p *problem) {
	if p != nil && !slices.Contains(*all, *p) {
		*all = append(*all, *p)
	}
}

func (all problems) String() string {
	messages := make([]string, len(all))
	for i, p := range all {
		messages[i] = p.message
	}
	return strings.Join(messages, "; ")
}
