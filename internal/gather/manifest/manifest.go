// Package manifest reads Kubernetes manifests, and computes the cluster that they would make.
//
//	roots ─► documents ─► objects, with the API's defaults ─► pods, addresses, EndpointSlices
//	             └─ Problems ─┘
//
// It parses YAML and JSON with the libraries of kubectl. It does the work of the API server and of the controllers only
// as far as connections depend on it: all pods are ready and run on one node, and all addresses are made up.
package manifest

import (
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

// maxObjects limits the objects that are read, and the pods that are made for them.
const maxObjects = 100_000

// Set is the content of the manifests that are deployed together.
type Set struct {
	// Root names the kustomization or the root of Flux or Argo CD; it is empty if there are only plain manifests.
	Root string
	// Placeholders has the values that something else fills in.
	Placeholders *Placeholders
	// Unrendered says why something that the Set lacks may exist.
	Unrendered *UnrenderedSources
	// Objects are the objects of the cluster that the manifests would make. They include a node, the cluster's DNS and
	// the Service of the API.
	Objects []runtime.Object
	// Problems are the faults of files and objects, in the order of reading.
	Problems []document.Diagnostic
	// UnknownKinds are the kinds that were not read, as "ServiceMonitor.monitoring.coreos.com"; sorted.
	UnknownKinds []string
	// SkippedFiles are the files in folders that contain no manifest.
	SkippedFiles []string
	// Routes are the objects that send requests to Services.
	Routes Routes
	// ThirdParty are the policies and routes of other APIs.
	ThirdParty thirdparty.Input

	defaultNamespace  string
	objectCount       int // objects of any kind
	objects           []*object
	byKey             map[objectKey]*object
	operatorResources map[string][]*object // resources that may make pods and Services, by namespace
	podsByNamespace   map[string][]*pod    // by namespace
	podsByLabel       map[label][]*pod
	rbac              rbacIndex
	allocator         *allocator
	secrets           map[objectKey]*object // the value is the Certificate that makes one; nil if it is in the files

	declaredSecrets      []*object
	unsupportedResources []*object // all custom resources that minato does not read
}

// Position is a place in a file.
type Position = document.Position

// objectKey identifies an object. The namespace is empty for the kinds that have none.
type objectKey struct{ kind, namespace, name string }

func (k objectKey) ref() model.ObjectRef {
	return model.ObjectRef{Kind: k.kind, ObjectName: model.ObjectName{Namespace: k.namespace, Name: k.name}}
}

func (k objectKey) String() string {
	return strings.TrimSpace(k.kind + " " + strings.TrimPrefix(k.namespace+"/"+k.name, "/"))
}

// object is an object of the manifests, or a pod that stands for a template.
type object struct {
	objectKey
	apiVersion string
	doc        *document.Document // nil if the object is made up
	path       string             // of the object in its document, such as "items[2]."
	json       []byte
	meta       metav1.ObjectMeta
	typed      runtime.Object     // nil for a custom resource that minato does not read
	thirdParty *thirdparty.Object // nil unless package thirdparty reads it
	workload   *workload          // nil if it has no pod template
	variables  []variableField
	rejected   bool // the API would not store it
	borrowed   bool // from another root
	reported   bool // it has a Problem
}

// FormatPosition returns "file:line" of a field such as "spec.ports[1].targetPort". If the field is not written, the
// line is that of its closest parent, or of the object. The name of Helm's template follows in parentheses, if there is
// one.
// The position of a pod is that of its template. Position returns "" for an object that is not in the files.
func (s *Set) FormatPosition(kind, namespace, name, field string) string {
	return s.Locate(kind, namespace, name, field).String()
}

// Locate is Position in parts.
func (s *Set) Locate(kind, namespace, name, field string) Position {
	if o := s.byKey[objectKey{kind, namespace, name}]; o != nil {
		return o.locateField(field)
	}
	return Position{}
}

// Has reports whether an object is in the files.
func (s *Set) Has(kind, namespace, name string) bool {
	o := s.byKey[objectKey{kind, namespace, name}]
	return o != nil && o.doc != nil
}

// sourceChart is zero for an object that Helm has not rendered. o may be nil.
func (o *object) sourceChart() document.Chart {
	if o == nil || o.doc == nil || o.doc.Chart == nil {
		return document.Chart{}
	}
	return *o.doc.Chart
}

// MissingValuesNote says so if an object was rendered without some values of its release; empty otherwise.
func (s *Set) MissingValuesNote(ref model.ObjectRef) string {
	return s.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}].sourceChart().MissingValuesNote
}

// IsChartDefault reports whether only the templates of charts decide about a port of a Service: no value of the user
// leads to the field, no route leads to the Service, and the user has written no NetworkPolicy beside it.
func (s *Set) IsChartDefault(name model.ServiceName, field string) bool {
	o := s.byKey[objectKey{"Service", name.Namespace, name.Name}]
	return o.sourceChart().Downloaded && o.locateField(field) == o.locateField("") &&
		s.Routes.RouteToService(name.Namespace, name.Name) == "" &&
		!slices.ContainsFunc(s.objects, func(p *object) bool {
			return p.kind == "NetworkPolicy" && p.namespace == o.namespace && !p.sourceChart().Downloaded
		})
}

// Annotations returns those of an object in the files, even if the API would reject it.
func (s *Set) Annotations(ref model.ObjectRef) map[string]string {
	if o := s.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}]; o != nil {
		return o.meta.Annotations
	}
	return nil
}

func (o *object) locateField(field string) Position {
	if o.doc == nil {
		return Position{}
	}
	return o.doc.Locate(o.path + field)
}

// Warn adds a warning about an object of the files, unless that has a Problem already, which is the likely cause.
func (s *Set) Warn(kind string, name model.ObjectName, reason string) {
	if o := s.byKey[objectKey{kind, name.Namespace, name.Name}]; o != nil && o.doc != nil && !o.reported {
		s.reportProblem(o, "", reason, true)
	}
}

// reportProblem records a Problem of an object.
func (s *Set) reportProblem(o *object, field, reason string, warning bool) {
	o.reported = true
	position := o.locateField(field)
	if !warning && (strings.Contains(position.Text, "{{") || reason == document.ReasonUnrendered) {
		reason = document.ReasonUnrendered
		warning = o.doc.Discovered
	}
	s.Problems = append(s.Problems, document.Diagnostic{
		Position: position,
		Object:   o.objectKey.ref(),
		Field:    field,
		Reason:   redact.Text(reason),
		Warning:  warning || o.sourceChart().MissingValuesNote != "",
	})
}

// rejectObject records why the API would not store an object.
func (s *Set) rejectObject(o *object, field, reason string) {
	s.reportProblem(o, field, reason, false)
	o.rejected = true
}

// LocateSetting returns the line of a setting of a pod. Only a literal block, or a file of its own, has the lines of
// its value.
func (s *Set) LocateSetting(pod model.ObjectName, setting facts.Setting) Position {
	position := s.Locate("Pod", pod.Namespace, pod.Name, setting.Field)
	if setting.ConfigMap != "" {
		position = s.Locate("ConfigMap", pod.Namespace, setting.ConfigMap, setting.Field)
	}
	if (position.File != "" && position.Line == 0) || strings.HasSuffix(strings.TrimRight(position.Text, "+- \r\n"), "|") {
		position.Line += 1 + setting.Line
	}
	return position
}
