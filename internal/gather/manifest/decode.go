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

// builtInKind describes a Kubernetes kind that this package decodes into its Go type.
type builtInKind struct {
	apiVersion    string
	prototype     runtime.Object
	betaRemovedIn string // the Kubernetes release that removed its last beta version
}

func (b builtInKind) kind() string { return reflect.TypeOf(b.prototype).Elem().Name() }

func (b builtInKind) isWorkload() bool {
	return b.apiVersion == "apps/v1" || b.apiVersion == "batch/v1"
}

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

// rawHeader holds the fields that identify a document. They are left undecoded, because YAML that is not a manifest may
// use the same keys with any type.
type rawHeader struct {
	APIVersion json.RawMessage `json:"apiVersion"`
	Kind       json.RawMessage `json:"kind"`
	Metadata   json.RawMessage `json:"metadata"`
	Spec       json.RawMessage `json:"spec"`
	Items      json.RawMessage `json:"items"`
}

func (s *Set) readDocument(d *document.Document) {
	value, problem := d.JSON()
	if problem != nil {
		s.addProblems(*problem)
		s.unparsedDocuments = append(s.unparsedDocuments, d)
		return
	}

	if rest := d.IgnoredRest(); rest != nil {
		s.addProblems(*rest)
	}
	s.readObject(&object{doc: d, json: value}, d.FoundInDirectory)
}

// readObject reads a single object, or each item of a List. The kind and apiVersion already set on o serve as defaults.
// If discovered is true, the document was found in a directory and is ignored unless it resembles a manifest.
func (s *Set) readObject(o *object, discovered bool) {
	h := document.DecodeLenient[rawHeader](o.json)
	o.apiVersion = cmp.Or(document.DecodeLenient[string](h.APIVersion), o.apiVersion)
	o.kind = cmp.Or(document.DecodeLenient[string](h.Kind), o.kind)
	report := func(reason string, warning bool) {
		s.Problems = append(s.Problems, document.Diagnostic{Position: o.locateField(""), Reason: reason, Warning: warning})
	}

	switch {
	case string(o.json) == "null": // an empty document
	case strings.HasPrefix(o.apiVersion, "kustomize.config.k8s.io/"):
		report("a kustomization counts only in a file with the name kustomization.yaml; give its folder to -k", discovered)
	case o.json[0] == '[' && (!discovered || isArrayOfObjects(o.json)):
		report(`this is an array, not a Kubernetes object; put a line "---" between objects, or use a List`, false)
	case o.apiVersion == "" || o.kind == "":
		hasName := o.doc.Header().Metadata.Name != ""
		hasType := o.apiVersion != "" || o.kind != ""
		resemblesObject := h.Metadata != nil && (hasType || (h.Spec != nil && hasName))
		if !discovered || resemblesObject {
			report("this is not a Kubernetes object: it needs both apiVersion and kind", false)
		}
	case strings.HasSuffix(o.kind, "List") && h.Items != nil:
		var items []json.RawMessage
		if json.Unmarshal(h.Items, &items) != nil {
			report("the items of a List must be an array", false)
		}
		if strings.Count(o.fieldPrefix, "items") > 8 {
			report("the Lists are nested too deeply", false)
			return
		}

		// The items of a typed list, such as ServiceList, may omit their kind and apiVersion.
		for i, item := range items {
			s.readObject(&object{
				objectKey:   objectKey{kind: strings.TrimSuffix(o.kind, "List")},
				apiVersion:  o.apiVersion,
				doc:         o.doc,
				fieldPrefix: fmt.Sprintf("%sitems[%d].", o.fieldPrefix, i),
				json:        item,
			}, false)
		}
	default:
		s.objectCount++
		s.readByKind(o)
	}
}

func isArrayOfObjects(array []byte) bool {
	return bytes.Contains(array, []byte(`"apiVersion"`)) && document.DecodeLenient[[]rawHeader](array)[0].Metadata != nil
}

// recordNamespacelessSource records a kustomization or file that sets no namespace for o, if -n sets none either. Such
// an object is read as "default", but may be applied to any namespace.
func (s *Set) recordNamespacelessSource(o *object) {
	if !s.Unrendered.hasRenderedDocuments || o.doc.Namespace() != "" || s.defaultNamespace != corev1.NamespaceDefault {
		return
	}
	if !slices.Contains([]string{"Service", "Ingress", "Deployment", "StatefulSet", "DaemonSet"}, o.kind) {
		return
	}

	s.Unrendered.namespacelessSource = "the kustomization"
	if _, run := o.doc.Origin(); run == "" {
		s.Unrendered.namespacelessSource = "a file outside the kustomizations"
	}
}

func (s *Set) readByKind(o *object) {
	originalJSON := o.json
	s.Placeholders.substituteObject(o)

	header := document.DecodeLenient[rawHeader](o.json)
	o.meta = document.DecodeLenient[metav1.ObjectMeta](header.Metadata)
	if o.meta.Name == "" && o.meta.GenerateName != "" {
		o.meta.Name = fmt.Sprint(o.meta.GenerateName, s.objectCount)
	}

	o.name = o.meta.Name
	o.namespace = cmp.Or(o.meta.Namespace, s.Placeholders.Substitute(o.doc.Namespace()), s.defaultNamespace)
	s.recordNamespacelessSource(o)
	if o.kind == "Namespace" || o.kind == "IngressClass" || o.kind == model.KindGatewayClass {
		o.namespace = ""
	}

	// Look up the kind in builtInKinds. If Kubernetes has no such kind, assume a typo. Search for a similar name first in
	// builtInKinds, then among all kinds of the object's API version.
	builtInIndex := slices.IndexFunc(builtInKinds, func(b builtInKind) bool { return b.kind() == o.kind })
	isKnownKind := scheme.Scheme.Recognizes(schema.FromAPIVersionAndKind(o.apiVersion, o.kind)) ||
		o.kind == "CustomResourceDefinition" || o.kind == "APIService"
	if builtInIndex < 0 && !isKnownKind {
		builtInIndex = slices.IndexFunc(builtInKinds, func(b builtInKind) bool { return isSimilar(b.kind(), o.kind) })
	}

	intendedKind := ""
	if builtInIndex < 0 && !isKnownKind {
		intendedKind = similarKind(o.apiVersion, o.kind)
	}

	s.recordSecret(o)
	switch group := o.apiGroup(); {
	case strings.Contains(o.apiVersion+o.kind, "{{"):
		s.rejectObject(o, "kind", document.ReasonUnrendered)
	case isHelmTest(o), strings.HasPrefix(o.kind, "ENC["): // skip Helm tests, and objects whose kind SOPS has encrypted
	case o.meta.Annotations[localConfigAnnotation] == "true":
	case intendedKind != "":
		if o.name == "" { // a nameless object, such as a misspelled List, has no namespace either
			o.namespace = ""
		}
		s.rejectKind(o, intendedKind)
	case group == "rbac.authorization.k8s.io":
		s.rbac.add(o)
	case group == admissionv1.GroupName && strings.HasSuffix(o.kind, "WebhookConfiguration"):
		// A mutating configuration has the same fields, so it is decoded as a validating one.
		s.Objects = append(s.Objects, new(document.DecodeLenient[admissionv1.ValidatingWebhookConfiguration](o.json)))
	case slices.Contains(thirdparty.Kinds(group), o.kind), thirdparty.IsMonitor(group, o.kind):
		s.readThirdParty(o, originalJSON)
	case group == model.GatewayGroup:
		s.readGatewayAPI(o)
	case strings.Contains(group, ".") && !strings.HasSuffix(group, ".k8s.io"):
		s.readCustomResource(o)
	case builtInIndex >= 0:
		s.decodeBuiltIn(o, builtInKinds[builtInIndex])
		if !o.looksLikePatch() {
			s.addObject(o)
		}
	case !isKnownKind: // a newer Kubernetes release may define the kind
		s.UnknownKinds = append(s.UnknownKinds, strings.TrimSuffix(o.kind+"."+group, "."))
	}
}

// similarKind returns the known kind in apiVersion that kind is probably a misspelling of, or "".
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

// rejectKind rejects an object with an unknown kind. closest is the most similar known kind. The message suggests
// closest only for a likely typo, because similar short words can be unrelated, as Host and List are.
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

// localConfigAnnotation marks an object that configures kustomize or kpt, and is never applied.
const localConfigAnnotation = "config.kubernetes.io/local-config"

// isHelmTest reports whether an object is created only by `helm test`. The output of `helm template` includes such
// objects.
func isHelmTest(o *object) bool {
	hooks := o.meta.Annotations["helm.sh/hook"]
	return strings.HasPrefix(hooks, "test") && !strings.Contains(hooks, "install")
}

// addObject stores an object. As with `kubectl apply`, it replaces an earlier object of the same name.
func (s *Set) addObject(o *object) {
	first := s.byKey[o.objectKey]
	// An invalid object does not replace an earlier one. When a valid object does, mark the earlier one as rejected to
	// keep it out of the simulated cluster.
	if first != nil && o.rejected {
		return
	}
	if first != nil && !first.rejected {
		first.rejected = true
		if !bytes.Equal(first.json, o.json) && o.meta.Annotations["helm.sh/hook"] == "" {
			s.reportWarning(o, "", fmt.Sprintf("it replaces the object of the same name at %s, which is not checked",
				first.locateField("")))
			if first.doc != nil && o.doc != nil {
				s.replacements = append(s.replacements, replacement{first, o, s.Problems[len(s.Problems)-1]})
			}
		}
	}

	s.byKey[o.objectKey] = o
	s.objects = append(s.objects, o)
	s.checkWorkloadAnnotations(o)
}

// decodeBuiltIn reads an object of a built-in kind, fills in its defaults and validates it.
func (s *Set) decodeBuiltIn(o *object, b builtInKind) {
	isRemovedBeta := b.betaRemovedIn != "" && strings.Contains(o.apiVersion, "beta")
	switch kind := b.kind(); {
	case o.kind != kind:
		s.rejectKind(o, kind)
		return
	case isRemovedBeta:
		reason := fmt.Sprintf("Kubernetes %s and later do not serve %s; use %s", b.betaRemovedIn, o.apiVersion, b.apiVersion)
		s.reportProblem(o, "apiVersion", reason, false)
		if kind == "Ingress" {
			o.json = upgradeIngress(o.json)
		} else if !b.isWorkload() {
			o.rejected = true
			return
		}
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
		var unknown strictjson.FieldError
		if errors.As(err, &unknown) {
			s.reportUnknownField(o, unknown.FieldPath())
		}
	}

	meta := o.typed.(metav1.Object)
	meta.SetName(o.name)
	meta.SetNamespace(o.namespace)
	setDefaults(o.typed)
	o.workload = parseWorkload(o)
	if o.looksLikePatch() {
		s.reportWarning(o, "", "it looks like a patch, because it has neither a selector nor labels for its pods")
		return
	}
	if isRemovedBeta {
		setBetaSelector(o)
		o.rejected = len(validateObject(o)) > 0 // the version's error stands for all others
		return
	}

	for _, fieldErr := range validateObject(o) {
		// A field that holds a variable may be valid with the real value. Ignore the error if the field got a stand-in. If
		// the field was removed for lack of a stand-in, warn and leave the object out.
		switch value := o.variableAt(fieldErr.Field); {
		case value == nil:
			s.rejectObject(o, fieldErr.Field, "the API rejects it: "+fieldErr.Error())
		case value.standIn == "":
			s.reportWarning(o, fieldErr.Field, dependsOnReason(value.variable))
			o.rejected = true
		}
	}

	if err := source.CheckSize(meta); err != nil {
		s.rejectObject(o, "", err.Error())
	}
}

// connectionField matches the field paths of a workload that affect connections.
var connectionField = regexp.MustCompile(`(?i)\.(ports?|labels?|selector)\b`)

// reportUnknownField reports an unknown field as an error if it may affect connections. Other fields only get a
// warning, because they may belong to a newer Kubernetes release. A field from a chart only gets a warning too, because
// Helm lets the API server drop it.
func (s *Set) reportUnknownField(o *object, field string) {
	networkKinds := []string{"Service", "Endpoints", "EndpointSlice", "Ingress", "NetworkPolicy"}
	affectsConnections := slices.Contains(networkKinds, o.kind) || o.apiGroup() == model.GatewayGroup ||
		connectionField.MatchString(field)

	isWarning := !affectsConnections || o.doc.Chart != nil
	s.reportProblem(o, field, "unknown field "+field+"; check its spelling and its indentation", isWarning)
}

// describeDecodeError returns the field that a JSON decoding error refers to, and a message that uses YAML terms such
// as "list" and "map".
func describeDecodeError(text []byte, err error) (field, reason string) {
	typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return "", "the API rejects it: " + err.Error()
	}

	// Derive the field path from the error's byte offset, because typeErr.Field lacks list indexes. The offset is wrong
	// for a type with its own decoder, such as targetPort, so fall back to typeErr.Field if the two disagree.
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

// fieldAtOffset returns the path of the JSON value at the given byte offset: a scalar that ends there, or a map or list
// that starts there.
func fieldAtOffset(text []byte, offset int64) string {
	decoder := json.NewDecoder(bytes.NewReader(text))
	// visit reads one value, and reports whether the offset was reached inside it, and at which path.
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
				name, _ := decoder.Token() // on error, the visit call below fails too
				next = fmt.Sprint(path, ".", name)
			}
			if found, ok := visit(next); ok {
				return found, true
			}
		}

		_, err = decoder.Token() // the closing bracket
		return path, err != nil
	}

	path, _ := visit("")
	return strings.TrimPrefix(path, ".")
}
