// Package manifest reads Kubernetes manifests and simulates the cluster that applying them would produce.
//
//	roots ─► documents ─► objects, with the API's defaults ─► pods, addresses, EndpointSlices
//	             └─ Problems ─┘
//
// It parses YAML and JSON with the same libraries as kubectl. It emulates the API server and the controllers only where
// they affect connections: all pods are ready and run on one node, and all addresses are synthetic.
package manifest

import (
	"cmp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest/document"
	"minato/internal/gather/thirdparty"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// maxObjects limits the number of objects that are read, and the number of pods simulated for them.
const maxObjects = 100_000

// Set holds a group of manifests that are deployed together, and the cluster simulated from them.
type Set struct {
	// Root names the top-level kustomization, or the Flux or Argo CD entry point. It is empty if there are only plain
	// manifests.
	Root string
	// Placeholders tracks variables such as ${DOMAIN}, which are substituted at deploy time.
	Placeholders *Placeholders
	// Unrendered explains why an object that is missing from the Set may still exist in the real cluster.
	Unrendered *UnrenderedSources
	// Objects is the content of the simulated cluster. It includes a node, the cluster DNS and the "kubernetes" Service.
	Objects []runtime.Object
	// Problems lists the errors and warnings about files and objects, in the order in which they were found.
	Problems []document.Diagnostic
	// UnknownKinds are the kinds that were not read, as "ServiceMonitor.monitoring.coreos.com"; sorted.
	UnknownKinds []string
	// SkippedFiles lists the files that were found in a directory and resemble a manifest, but contain none.
	SkippedFiles []string
	// Routes records which Services are backends of an Ingress or a route.
	Routes Routes
	// ThirdParty holds the policies and routes of third-party APIs.
	ThirdParty thirdparty.Input

	defaultNamespace  string
	objectCount       int // counts objects of all kinds
	objects           []*object
	byKey             map[objectKey]*object
	operatorResources map[string][]*object // custom resources that may create pods and Services, by namespace
	podsByNamespace   map[string][]*pod
	podsByLabel       map[label][]*pod
	rbac              rbacIndex
	allocator         *allocator
	// the Certificate that creates each Secret; nil if the Secret itself is in the files
	certificatesBySecret map[objectKey]*object

	replacements         []replacement
	unparsedDocuments    []*document.Document
	declaredSecrets      []*object
	unsupportedResources []*object // all custom resources that minato does not read
	unsupportedByKey     map[objectKey]*object
}

// Position is a place in a file.
type Position = document.Position

// objectKey identifies an object. The namespace is empty for cluster-scoped kinds.
type objectKey struct{ kind, namespace, name string }

func (k objectKey) ref() model.ObjectRef {
	return model.ObjectRef{Kind: k.kind, ObjectName: model.ObjectName{Namespace: k.namespace, Name: k.name}}
}

func (k objectKey) String() string {
	return strings.TrimSpace(k.kind + " " + strings.TrimPrefix(k.namespace+"/"+k.name, "/"))
}

// object is an object read from the manifests, or a synthetic one such as the pod of a pod template.
type object struct {
	objectKey
	apiVersion    string
	doc           *document.Document // nil if the object is synthetic or comes from another root
	fieldPrefix   string             // field path within the document, such as "items[2]."
	json          []byte
	meta          metav1.ObjectMeta
	typed         runtime.Object     // nil for a custom resource that minato does not read
	thirdParty    *thirdparty.Object // nil unless package thirdparty reads it
	workload      *workload          // nil if it has no pod template
	variables     []variableField
	rejected      bool // the API server would reject it
	fromOtherRoot bool
	hasProblem    bool
}

// FormatPosition returns "file:line" for a field such as "spec.ports[1].targetPort", followed by the Helm template in
// parentheses if there is one. It returns "" if the object is not in the files.
//
// An omitted field resolves to its closest parent, or to the object. A pod resolves to its pod template.
func (s *Set) FormatPosition(kind, namespace, name, field string) string {
	return s.Locate(kind, namespace, name, field).String()
}

// Locate is like FormatPosition, but returns the position as a struct.
func (s *Set) Locate(kind, namespace, name, field string) Position {
	if o := s.findAnyKind(objectKey{kind, namespace, name}); o != nil {
		return o.locateField(field)
	}
	return Position{}
}

// findAnyKind looks up an object, even if it is a custom resource that minato does not read.
func (s *Set) findAnyKind(k objectKey) *object { return cmp.Or(s.byKey[k], s.unsupportedByKey[k]) }

// Has reports whether an object is in the files.
func (s *Set) Has(kind, namespace, name string) bool {
	o := s.byKey[objectKey{kind, namespace, name}]
	return o != nil && o.doc != nil
}

// sourceChart returns the Helm chart that o was rendered from. It returns the zero value if o is nil or does not come
// from a chart.
func (o *object) sourceChart() document.Chart {
	if o == nil || o.doc == nil || o.doc.Chart == nil {
		return document.Chart{}
	}
	return *o.doc.Chart
}

// MissingValuesNote returns a note if the object was rendered without some values of its Helm release, and ""
// otherwise.
func (s *Set) MissingValuesNote(ref model.ObjectRef) string {
	return s.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}].sourceChart().MissingValuesNote
}

// IsChartDefault reports whether a Service port is just a default of a downloaded chart, which the user does not rely
// on. That is the case if the user's values do not set the field, no route points to the Service, and the user has
// written no NetworkPolicy in its namespace.
func (s *Set) IsChartDefault(name model.ServiceName, field string) bool {
	svc := s.byKey[objectKey{"Service", name.Namespace, name.Name}]
	if !svc.sourceChart().Downloaded || svc.locateField(field) != svc.locateField("") {
		return false
	}
	if s.Routes.RouteToService(name.Namespace, name.Name) != "" {
		return false
	}

	isUserPolicy := func(o *object) bool {
		return o.kind == "NetworkPolicy" && o.namespace == svc.namespace && !o.sourceChart().Downloaded
	}
	return !slices.ContainsFunc(s.objects, isUserPolicy)
}

// Annotations returns the annotations of an object in the files, even if the API server would reject the object.
func (s *Set) Annotations(ref model.ObjectRef) map[string]string {
	if o := s.findAnyKind(objectKey{ref.Kind, ref.Namespace, ref.Name}); o != nil {
		return o.meta.Annotations
	}
	return nil
}

func (o *object) locateField(field string) Position {
	if o.doc == nil {
		return Position{}
	}
	return o.doc.Locate(o.fieldPrefix + field)
}

// Warn adds a warning about an object in the files. It does nothing if the object already has a problem, because the
// warning is probably a consequence of that problem.
func (s *Set) Warn(kind string, name model.ObjectName, reason string) {
	if o := s.byKey[objectKey{kind, name.Namespace, name.Name}]; o != nil && o.doc != nil && !o.hasProblem {
		s.reportWarning(o, "", reason)
	}
}

// reportWarning records a problem that does not stop the API server from accepting the object.
func (s *Set) reportWarning(o *object, field, reason string) {
	s.reportProblem(o, field, reason, true)
}

// reportProblem records an error or a warning about a field of an object. An error on a line that contains "{{" is
// reported as an unrendered template instead.
func (s *Set) reportProblem(o *object, field, reason string, warning bool) {
	o.hasProblem = true

	position := o.locateField(field)
	if !warning && (strings.Contains(position.Text, "{{") || reason == document.ReasonUnrendered) {
		reason = document.ReasonUnrendered
		warning = o.doc.FoundInDirectory
	}

	s.Problems = append(s.Problems, document.Diagnostic{
		Position: position,
		Object:   o.objectKey.ref(),
		Field:    field,
		Reason:   redact.Text(reason),
		Warning:  warning || o.sourceChart().MissingValuesNote != "",
	})
}

func (s *Set) rejectObject(o *object, field, reason string) {
	s.reportProblem(o, field, reason, false)
	o.rejected = true
}

// LocateSetting returns the position of a pod's setting. It points to the exact line within a multi-line value only if
// the value is a YAML literal block or comes from a separate file.
func (s *Set) LocateSetting(pod model.ObjectName, setting facts.Setting) Position {
	position := s.Locate("Pod", pod.Namespace, pod.Name, setting.Field)
	if setting.ConfigMap != "" {
		position = s.Locate("ConfigMap", pod.Namespace, setting.ConfigMap, setting.Field)
	}

	isWholeFile := position.File != "" && position.Line == 0
	isLiteralBlock := strings.HasSuffix(strings.TrimRight(position.Text, "+- \r\n"), "|")
	if isWholeFile || isLiteralBlock {
		position.Line += 1 + setting.Line
	}
	return position
}
