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
	"minato/internal/text/legacyroute"
	"minato/internal/text/redact"
)

// Kind describes a Kubernetes kind that minato reads for Gateways. Names are unique, even across API groups.
type Kind struct {
	Group, Name, Resource string
	Versions              []string // API versions with the same fields, newest first
}

// Kinds returns the Gateway API kinds that minato reads.
func Kinds() []Kind {
	newKind := func(name, resource string, versions ...string) Kind {
		return Kind{Group: model.GatewayGroup, Name: name, Resource: resource, Versions: versions}
	}
	return []Kind{
		newKind(model.KindGatewayClass, "gatewayclasses", "v1", "v1beta1"),
		newKind(model.KindGateway, "gateways", "v1", "v1beta1"),
		newKind(model.KindListenerSet, "listenersets", "v1"),
		newKind(model.KindHTTPRoute, "httproutes", "v1", "v1beta1"),
		newKind(model.KindGRPCRoute, "grpcroutes", "v1", "v1alpha2"),
		newKind(model.KindTLSRoute, "tlsroutes", "v1", "v1alpha3", "v1alpha2"),
		newKind(model.KindTCPRoute, "tcproutes", "v1", "v1alpha2"),
		newKind(model.KindUDPRoute, "udproutes", "v1", "v1alpha2"),
		newKind(model.KindReferenceGrant, "referencegrants", "v1", "v1beta1", "v1alpha2"),
		newKind(model.KindBackendTLSPolicy, "backendtlspolicies", "v1", "v1alpha3"),
	}
}

// AllKinds returns Kinds followed by ThirdPartyKinds.
func AllKinds() []Kind { return append(Kinds(), ThirdPartyKinds()...) }

// GroupVersionResource returns the resource of the kind in one version.
func (k Kind) GroupVersionResource(version string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: k.Group, Version: version, Resource: k.Resource}
}

// IsSupportedKind reports whether Convert accepts objects with this apiVersion and kind.
func IsSupportedKind(apiVersion, kind string) bool {
	group, version, _ := strings.Cut(apiVersion, "/")
	return slices.ContainsFunc(AllKinds(), func(k Kind) bool {
		return k.Group == group && k.Name == kind && slices.Contains(k.Versions, version)
	})
}

// Object is a converted object of one of AllKinds. Its references to other objects are not resolved yet.
type Object struct {
	*spec
	reportedStatus *model.ReportedStatus // nil for ReferenceGrants and third-party policies
}

// spec holds an object without its status. Exactly one field of the last group is set, depending on the object's kind.
type spec struct {
	model.ObjectMeta
	// UnknownFields is an error message that lists the spec fields unknown to Gateway API 1.7. It is empty if there are
	// none.
	UnknownFields        string
	labels               string              // as "a=b,c=d", so that objects can share one string
	annotations          *parsedAnnotations  // nil if no annotation is relevant
	newerAPIRestrictions map[string][]string // Gateway API 1.7 fields that restrict access, by listener
	prunedListeners      []string            // the listeners whose filters the API server has pruned

	class       *v1.GatewayClassSpec
	gateway     *v1.GatewaySpec
	listenerSet *v1.ListenerSetSpec
	grant       *v1.ReferenceGrantSpec
	policy      *v1.BackendTLSPolicySpec
	route       *routeSpec
	thirdParty  *thirdPartyPolicy
}

// Convert parses an object of one of AllKinds. It fills in the defaults of the CRDs, because manifest files lack them.
// restrictsAccess reports whether an annotation asks some controller to restrict access.
func Convert(u *unstructured.Unstructured, restrictsAccess func(key, value string) bool) (*Object, error) {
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

	s.labels = internString(labels.Set(u.GetLabels()).String())
	s.annotations = readAnnotations(u, restrictsAccess)
	if s.annotations != nil {
		s.Ignored = s.annotations.ignored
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
		return &Object{spec: s}, err // a ReferenceGrant has no status
	case model.KindBackendTLSPolicy:
		s.policy, err = decodeSpec[v1.BackendTLSPolicySpec](u, s)
	default:
		const isWithinQuota = false // only the Graph knows the other routes of the namespace
		s.route, err = readRoute(u, s, isWithinQuota)
	}

	if s.gateway != nil || s.listenerSet != nil {
		s.newerAPIRestrictions = newerFieldRestrictions(u)
		s.prunedListeners = findPrunedListeners(u)
	}
	return &Object{spec: s, reportedStatus: readStatus(u, ref.Namespace)}, err
}

// decodeSpec decodes the spec field of an object. Unknown fields are no error; they are recorded in s.UnknownFields.
func decodeSpec[T any](u *unstructured.Unstructured, s *spec) (*T, error) {
	var wrapper struct {
		Spec T `json:"spec"`
	}
	specOnly := map[string]any{"spec": u.Object["spec"]}
	if fields, ok := u.Object["spec"].(legacyroute.Object); ok {
		specOnly["spec"] = legacyroute.Translate(fields)
	}
	err := runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(specOnly, &wrapper, true)
	if runtime.IsStrictDecodingError(err) {
		s.UnknownFields = strings.TrimPrefix(err.Error(), "strict decoding error: ")
		err = nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the spec: %w", err)
	}
	return &wrapper.Spec, nil
}

// sameSpec reports whether two versions of an object differ at most in their status. Either may be nil.
func sameSpec(a, b *Object) bool {
	return a != nil && b != nil && reflect.DeepEqual(a.spec, b.spec)
}

func stringOr[T ~string](field *T, fallback string) string {
	if field == nil {
		return fallback
	}
	return string(*field)
}

// maxMessageLength limits the characters in a condition message. It is far below the API's limit, so that the status
// stays readable.
const maxMessageLength = 2000

// newCondition returns a condition for the current generation of the object. Long messages are truncated.
func (s *spec) newCondition(conditionType string, status bool, reason, message string) model.Condition {
	if runes := []rune(message); len(runes) > maxMessageLength {
		message = string(runes[:maxMessageLength]) + "..."
	}
	return model.Condition{Type: conditionType, True: status, Reason: reason, Message: message, Generation: s.Generation}
}

// acceptedCondition returns the condition Accepted=True. Its message lists the settings that have no effect.
func (s *spec) acceptedCondition(ignored ...string) model.Condition {
	if s.UnknownFields != "" {
		ignored = append(slices.Clip(ignored), s.UnknownFields)
	}

	message := "accepted by minato" + formatIgnoredSettings(ignored)
	if s.Ignored != nil && len(s.Ignored.Metadata) > 0 {
		message += "; " + strings.Join(s.Ignored.Metadata.Texts(), "; ")
	}

	return s.newCondition(model.Accepted, true, model.Accepted, message)
}

func formatIgnoredSettings(ignored []string) string {
	if len(ignored) == 0 {
		return ""
	}
	return "; without effect: " + strings.Join(ignored, "; ")
}

func (s *spec) resolvedRefsCondition(unresolved problems) model.Condition {
	if len(unresolved) == 0 {
		return s.newCondition(model.ResolvedRefs, true, model.ResolvedRefs, "all references are valid")
	}
	return s.newCondition(model.ResolvedRefs, false, unresolved[0].reason, unresolved.String())
}

// problem holds the reason and message for a status condition that reports an error.
type problem struct{ reason, message string }

// problemf returns a problem with a formatted message, from which credentials are redacted.
func problemf[R ~string](reason R, format string, args ...any) *problem {
	message := fmt.Sprintf(format, args...)
	return &problem{reason: string(reason), message: redact.Text(message)}
}

// problems lists the problems to report in one condition. The condition takes its reason from the first one.
type problems []problem

// add appends p, unless it is nil or already in the list.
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
