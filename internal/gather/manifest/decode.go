package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/text/width"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
	strictjson "sigs.k8s.io/json"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/thirdparty"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/text/typo"
)

// builtInKind is a kind that the package reads.
type builtInKind struct {
	apiVersion    string
	prototype     runtime.Object
	betaRemovedIn string // the release of Kubernetes that removed the last of its beta versions
}

func (b builtInKind) kind() string { return reflect.TypeOf(b.prototype).Elem().Name() }

var builtInKinds = []builtInKind{
	{"v1", &corev1.Service{}, ""},
	{"v1", &corev1.Endpoints{}, ""}, //lint:ignore SA1019 manifests still have Endpoints
	{"v1", &corev1.Pod{}, ""},
	{"v1", &corev1.ReplicationController{}, ""},
	{"v1", &corev1.Namespace{}, ""},
	{"v1", &corev1.ConfigMap{}, ""},
	{"apps/v1", &appsv1.Deployment{}, "1.16"},
	{"apps/v1", &appsv1.StatefulSet{}, "1.16"},
	{"apps/v1", &appsv1.DaemonSet{}, "1.16"},
	{"apps/v1", &appsv1.ReplicaSet{}, "1.16"},
	{"batch/v1", &batchv1.Job{}, ""},
	{"batch/v1", &batchv1.CronJob{}, "1.25"},
	{"discovery.k8s.io/v1", &discoveryv1.EndpointSlice{}, "1.25"},
	{"networking.k8s.io/v1", &networkingv1.Ingress{}, "1.22"},
	{"networking.k8s.io/v1", &networkingv1.IngressClass{}, "1.22"},
	{"networking.k8s.io/v1", &networkingv1.NetworkPolicy{}, "1.16"},
}

// rawHeader has the fields that tell what a document is. They are raw, because other YAML may have them with any type.
type rawHeader struct {
	APIVersion json.RawMessage `json:"apiVersion"`
	Kind       json.RawMessage `json:"kind"`
	Metadata   json.RawMessage `json:"metadata"`
	Spec       json.RawMessage `json:"spec"`
	Items      json.RawMessage `json:"items"`
}

func (s *Set) readDocument(d *document.Document) {
	if value, problem := d.JSON(); problem != nil {
		s.addProblems(*problem)
	} else {
		s.readObject(&object{doc: d, json: value}, d.Discovered)
	}
}

// readObject reads an object, or the items of a List. The kind and apiVersion of o are the defaults.
func (s *Set) readObject(o *object, discovered bool) {
	h := document.DecodeLenient[rawHeader](o.json)
	o.apiVersion = cmp.Or(document.DecodeLenient[string](h.APIVersion), o.apiVersion)
	o.kind = cmp.Or(document.DecodeLenient[string](h.Kind), o.kind)
	report := func(reason string, warning bool) {
		s.Problems = append(s.Problems, document.Diagnostic{Position: o.locateField(""), Reason: reason, Warning: warning})
	}

	switch {
	case string(o.json) == "null":
	case strings.HasPrefix(o.apiVersion, "kustomize.config.k8s.io/"):
		report("a kustomization counts only in a file with the name kustomization.yaml; give its folder to -k", discovered)
	case o.json[0] == '[' && (!discovered || (bytes.Contains(o.json, []byte(`"apiVersion"`)) &&
		document.DecodeLenient[[]rawHeader](o.json)[0].Metadata != nil)):
		report(`this is an array, not a Kubernetes object; put a line "---" between objects, or use a List`, false)
	case o.apiVersion == "" || o.kind == "":
		named := o.doc.Header().Metadata.Name != ""
		if !discovered || (h.Metadata != nil && (o.apiVersion+o.kind != "" || (h.Spec != nil && named))) {
			report("this is not a Kubernetes object: it needs both apiVersion and kind", false)
		}
	case strings.HasSuffix(o.kind, "List") && h.Items != nil:
		var items []json.RawMessage
		if json.Unmarshal(h.Items, &items) != nil {
			report("the items of a List must be an array", false)
		}
		if strings.Count(o.path, "items") > 8 {
			report("the Lists are nested too deeply", false)
			return
		}

		for i, item := range items {
			s.readObject(&object{
				objectKey:  objectKey{kind: strings.TrimSuffix(o.kind, "List")},
				apiVersion: o.apiVersion,
				doc:        o.doc,
				path:       fmt.Sprintf("%sitems[%d].", o.path, i),
				json:       item,
			}, false)
		}
	default:
		s.objectCount++
		s.readByKind(o)
	}
}

// readByKind reads an object by its kind.
func (s *Set) readByKind(o *object) {
	originalJSON := o.json
	s.Placeholders.substituteObject(o)
	o.meta = document.DecodeLenient[metav1.ObjectMeta](document.DecodeLenient[rawHeader](o.json).Metadata)
	if o.meta.Name == "" && o.meta.GenerateName != "" {
		o.meta.Name = fmt.Sprint(o.meta.GenerateName, s.objectCount)
	}

	o.name, o.namespace = o.meta.Name, cmp.Or(o.meta.Namespace, s.Placeholders.Substitute(o.doc.Namespace()), s.defaultNamespace)
	_, run := o.doc.Origin()
	if s.Unrendered.hasRenderedDocuments && o.doc.Namespace() == "" &&
		s.defaultNamespace == corev1.NamespaceDefault &&
		slices.Contains([]string{"Service", "Ingress", "Deployment", "StatefulSet", "DaemonSet"}, o.kind) {
		s.Unrendered.namespacelessSource = map[bool]string{true: "a file outside the kustomizations", false: "the kustomization"}[run == ""]
	}

	if o.kind == "Namespace" || o.kind == "IngressClass" || o.kind == model.KindGatewayClass {
		o.namespace = ""
	}

	i := slices.IndexFunc(builtInKinds, func(b builtInKind) bool { return b.kind() == o.kind })
	isKnownKind := scheme.Scheme.Recognizes(schema.FromAPIVersionAndKind(o.apiVersion, o.kind)) ||
		o.kind == "CustomResourceDefinition" || o.kind == "APIService"
	if i < 0 && !isKnownKind {
		i = slices.IndexFunc(builtInKinds, func(b builtInKind) bool { return isSimilar(b.kind(), o.kind) })
	}

	intendedKind := ""
	if i < 0 && !isKnownKind {
		intendedKind = similarKind(o.apiVersion, o.kind)
	}

	s.recordSecret(o)
	switch group := o.apiGroup(); {
	case strings.Contains(o.apiVersion+o.kind, "{{"):
		s.rejectObject(o, "kind", document.ReasonUnrendered)
	case isHelmTest(o), strings.HasPrefix(o.kind, "ENC["): // SOPS may encrypt even the kind
	case intendedKind != "":
		if o.name == "" { // such as a List, which has no namespace either
			o.namespace = ""
		}
		s.rejectKind(o, intendedKind)
	case group == "rbac.authorization.k8s.io":
		s.rbac.add(o)
	case group == admissionv1.GroupName && strings.HasSuffix(o.kind, "WebhookConfiguration"): // both have these fields
		s.Objects = append(s.Objects, new(document.DecodeLenient[admissionv1.ValidatingWebhookConfiguration](o.json)))
	case slices.Contains(thirdparty.Kinds(group), o.kind):
		s.readThirdParty(o, originalJSON)
	case group == model.GatewayGroup:
		s.readGatewayAPI(o)
	case strings.Contains(group, ".") && !strings.HasSuffix(group, ".k8s.io"):
		s.readCustomResource(o)
	case i >= 0:
		s.decodeBuiltIn(o, builtInKinds[i])
		s.addObject(o)
	case !isKnownKind: // it may be a kind of a newer Kubernetes
		s.UnknownKinds = append(s.UnknownKinds, strings.TrimSuffix(o.kind+"."+group, "."))
	}
}

// similarKind returns the kind of an API version that an unknown kind is probably a typo for, or "".
func similarKind(apiVersion, kind string) string {
	version, err := schema.ParseGroupVersion(apiVersion)
	if err != nil {
		return ""
	}

	kinds := slices.Sorted(maps.Keys(scheme.Scheme.KnownTypes(version)))
	switch apiVersion { // client-go lacks these two groups
	case "apiextensions.k8s.io/v1":
		kinds = append(kinds, "CustomResourceDefinition")
	case "apiregistration.k8s.io/v1":
		kinds = append(kinds, "APIService")
	}

	kind = width.Narrow.String(kind) // input methods for Japanese and Chinese type full-width letters
	for _, known := range kinds {
		if isSimilar(known, kind) {
			return known
		}
	}
	return ""
}

// rejectKind reports a kind that is close to a known one. Two letters turn a short word into another, as Host into
// List, so the known kind is only suggested for a likely typo.
func (s *Set) rejectKind(o *object, closest string) {
	written := strings.ToLower(width.Narrow.String(o.kind))
	known := strings.ToLower(closest)
	advice := "check its spelling and its apiVersion"
	if written == known || typo.IsSimilar(written, known) {
		advice = "write " + closest
	}
	s.rejectObject(o, "kind", fmt.Sprintf("the API has no kind %q; %s", o.kind, advice))
}

func (o *object) apiGroup() string {
	group, _, found := strings.Cut(o.apiVersion, "/")
	if !found {
		return ""
	}
	return group
}

// isHelmTest reports whether only `helm test` creates an object. `helm template` prints those too.
func isHelmTest(o *object) bool {
	hooks := o.meta.Annotations["helm.sh/hook"]
	return strings.HasPrefix(hooks, "test") && !strings.Contains(hooks, "install")
}

// addObject keeps an object. A second one of the same name replaces the first, as with `kubectl apply`.
func (s *Set) addObject(o *object) {
	first := s.byKey[o.objectKey]
	if first != nil && o.rejected {
		return
	}
	if first != nil && !first.rejected {
		first.rejected = true
		if !bytes.Equal(first.json, o.json) && o.meta.Annotations["helm.sh/hook"] == "" {
			s.reportProblem(o, "", fmt.Sprintf("it replaces the object of the same name at %s, which is not checked",
				first.locateField("")), true)
		}
	}
	s.byKey[o.objectKey], s.objects = o, append(s.objects, o)
	s.checkWorkloadAnnotations(o)
}

// decodeBuiltIn reads an object of a built-in kind, fills in its defaults and validates it.
func (s *Set) decodeBuiltIn(o *object, b builtInKind) {
	switch kind := b.kind(); {
	case o.kind != kind:
		s.rejectKind(o, kind)
		return
	case o.apiVersion != b.apiVersion && b.betaRemovedIn != "" && strings.Contains(o.apiVersion, "beta"):
		s.rejectObject(o, "apiVersion", fmt.Sprintf("Kubernetes %s and later do not serve %s; use %s", b.betaRemovedIn,
			o.apiVersion, b.apiVersion))
		return
	case o.apiVersion != b.apiVersion:
		s.rejectObject(o, "apiVersion", fmt.Sprintf("the API has no %s in %s; use %s", kind, o.apiVersion, b.apiVersion))
		return
	}

	o.typed = b.prototype.DeepCopyObject()
	unknownFields, err := strictjson.UnmarshalStrict(o.json, o.typed, strictjson.DisallowUnknownFields)
	if err != nil {
		field, reason := describeDecodeError(o.json, err)
		s.rejectObject(o, field, reason)
		return
	}

	for _, err := range unknownFields {
		if f := strictjson.FieldError(nil); errors.As(err, &f) {
			// A field of a workload may well be one of a newer Kubernetes.
			affectsConnections := slices.Contains([]string{"Service", "Endpoints", "EndpointSlice", "Ingress", "NetworkPolicy"},
				o.kind) || o.apiGroup() == model.GatewayGroup || connectionField.MatchString(f.FieldPath())
			s.reportProblem(o, f.FieldPath(), "unknown field "+f.FieldPath()+"; check its spelling and its indentation",
				!affectsConnections || o.doc.Chart != nil) // Helm lets the API drop it
		}
	}

	meta := o.typed.(metav1.Object)
	meta.SetName(o.name)
	meta.SetNamespace(o.namespace)
	setDefaults(o.typed)
	o.workload = parseWorkload(o)
	for _, fieldErr := range validateObject(o) {
		switch value := o.variableAt(fieldErr.Field); {
		case value == nil:
			s.rejectObject(o, fieldErr.Field, "the API rejects it: "+fieldErr.Error())
		case value.standIn == "":
			s.reportProblem(o, fieldErr.Field, dependsOnReason(value.variable), true)
			o.rejected = true
		}
	}

	if err := source.CheckSize(meta); err != nil {
		s.rejectObject(o, "", err.Error())
	}
}

var connectionField = regexp.MustCompile(`(?i)\.(ports?|labels?|selector)\b`)

// describeDecodeError describes an error of decoding in the words of YAML.
func describeDecodeError(text []byte, err error) (field, reason string) {
	typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return "", "the API rejects it: " + err.Error()
	}

	// A type with a decoder of its own, such as that of targetPort, counts the offset from its own start.
	field = fieldAtOffset(text, typeErr.Offset)
	if last := typeErr.Field[strings.LastIndex(typeErr.Field, ".")+1:]; !strings.Contains(field, last) {
		field = typeErr.Field
	}

	want := "a whole number"
	switch typeErr.Type.Kind() {
	case reflect.String:
		want = "a string in quotes"
	case reflect.Bool:
		want = "true or false"
	case reflect.Slice:
		want = "a list"
	case reflect.Map, reflect.Struct:
		want = "a map"
	}

	got := strings.NewReplacer("array", "a list", "object", "a map", "bool", "a boolean", "string", "a string",
		"number ", "", "number", "a number").Replace(typeErr.Value)
	return field, fmt.Sprintf("the API rejects it: %s must be %s, but is %s", field, want, got)
}

// fieldAtOffset returns the path of the value that ends or opens at an offset of a JSON text.
func fieldAtOffset(text []byte, offset int64) string {
	decoder := json.NewDecoder(bytes.NewReader(text))
	var visit func(path string) (string, bool)
	visit = func(path string) (string, bool) {
		token, err := decoder.Token()
		if err != nil || decoder.InputOffset() >= offset {
			return path, true
		}
		if _, nested := token.(json.Delim); !nested {
			return "", false
		}

		for i := 0; decoder.More(); i++ {
			next := fmt.Sprintf("%s[%d]", path, i)
			if token == json.Delim('{') {
				name, _ := decoder.Token() // an error comes again with the value
				next = fmt.Sprint(path, ".", name)
			}
			if found, ok := visit(next); ok {
				return found, true
			}
		}

		_, err = decoder.Token()
		return path, err != nil
	}

	path, _ := visit("")
	return strings.TrimPrefix(path, ".")
}
