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

// builtIn is a kind that the package reads.
type builtIn struct {
	apiVersion string
	empty      runtime.Object
	betaEnded  string // the release of Kubernetes that removed the last of its beta versions
}

func (b builtIn) kind() string { return reflect.TypeOf(b.empty).Elem().Name() }

var builtIns = []builtIn{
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

// header has the fields that tell what a document is. They are raw, because other YAML may have them with any type.
type header struct {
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
func (s *Set) readObject(o *object, inFolder bool) {
	h := document.DecodeLenient[header](o.json)
	o.apiVersion = cmp.Or(document.DecodeLenient[string](h.APIVersion), o.apiVersion)
	o.kind = cmp.Or(document.DecodeLenient[string](h.Kind), o.kind)
	fault := func(reason string, warning bool) {
		s.Problems = append(s.Problems, document.Diagnostic{Position: o.position(""), Reason: reason, Warning: warning})
	}

	switch {
	case string(o.json) == "null":
	case strings.HasPrefix(o.apiVersion, "kustomize.config.k8s.io/"):
		fault("a kustomization counts only in a file with the name kustomization.yaml; give its folder to -k", inFolder)
	case o.json[0] == '[' && (!inFolder || (bytes.Contains(o.json, []byte(`"apiVersion"`)) &&
		document.DecodeLenient[[]header](o.json)[0].Metadata != nil)):
		fault(`this is an array, not a Kubernetes object; put a line "---" between objects, or use a List`, false)
	case o.apiVersion == "" || o.kind == "":
		named := o.doc.Header().Metadata.Name != ""
		if !inFolder || (h.Metadata != nil && (o.apiVersion+o.kind != "" || (h.Spec != nil && named))) {
			fault("this is not a Kubernetes object: it needs both apiVersion and kind", false)
		}
	case strings.HasSuffix(o.kind, "List") && h.Items != nil:
		var items []json.RawMessage
		if json.Unmarshal(h.Items, &items) != nil {
			fault("the items of a List must be an array", false)
		}
		if strings.Count(o.path, "items") > 8 {
			fault("the Lists are nested too deeply", false)
			return
		}

		for i, item := range items {
			s.readObject(&object{
				key:        key{kind: strings.TrimSuffix(o.kind, "List")},
				apiVersion: o.apiVersion,
				doc:        o.doc,
				path:       fmt.Sprintf("%sitems[%d].", o.path, i),
				json:       item,
			}, false)
		}
	default:
		s.found++
		s.identify(o)
	}
}

// identify reads an object by its kind.
func (s *Set) identify(o *object) {
	written := o.json
	s.Placeholders.replaceIn(o)
	o.meta = document.DecodeLenient[metav1.ObjectMeta](document.DecodeLenient[header](o.json).Metadata)
	if o.meta.Name == "" && o.meta.GenerateName != "" {
		o.meta.Name = fmt.Sprint(o.meta.GenerateName, s.found)
	}

	o.name, o.namespace = o.meta.Name, cmp.Or(o.meta.Namespace, s.Placeholders.Substitute(o.doc.Namespace()), s.namespace)
	_, run := o.doc.Origin()
	if s.Unrendered.rendered && o.doc.Namespace() == "" &&
		s.namespace == corev1.NamespaceDefault &&
		slices.Contains([]string{"Service", "Ingress", "Deployment", "StatefulSet", "DaemonSet"}, o.kind) {
		s.Unrendered.open = map[bool]string{true: "a file outside the kustomizations", false: "the kustomization"}[run == ""]
	}

	if o.kind == "Namespace" || o.kind == "IngressClass" || o.kind == model.KindGatewayClass {
		o.namespace = ""
	}

	i := slices.IndexFunc(builtIns, func(b builtIn) bool { return b.kind() == o.kind })
	known := scheme.Scheme.Recognizes(schema.FromAPIVersionAndKind(o.apiVersion, o.kind)) ||
		o.kind == "CustomResourceDefinition" || o.kind == "APIService"
	if i < 0 && !known {
		i = slices.IndexFunc(builtIns, func(b builtIn) bool { return similar(b.kind(), o.kind) })
	}

	meant := ""
	if i < 0 && !known {
		meant = similarKind(o.apiVersion, o.kind)
	}

	s.noteSecret(o)
	switch group := o.group(); {
	case strings.Contains(o.apiVersion+o.kind, "{{"):
		s.reject(o, "kind", document.ReasonUnrendered)
	case isHelmTest(o), strings.HasPrefix(o.kind, "ENC["): // SOPS may encrypt even the kind
	case meant != "":
		if o.name == "" { // such as a List, which has no namespace either
			o.namespace = ""
		}
		s.rejectKind(o, meant)
	case group == "rbac.authorization.k8s.io":
		s.rights.add(o)
	case group == admissionv1.GroupName && strings.HasSuffix(o.kind, "WebhookConfiguration"): // both have these fields
		s.Objects = append(s.Objects, new(document.DecodeLenient[admissionv1.ValidatingWebhookConfiguration](o.json)))
	case slices.Contains(thirdparty.Kinds(group), o.kind):
		s.readVendor(o, written)
	case group == model.GatewayGroup:
		s.readGatewayAPI(o)
	case strings.Contains(group, ".") && !strings.HasSuffix(group, ".k8s.io"):
		s.readCustom(o)
	case i >= 0:
		s.decode(o, builtIns[i])
		s.add(o)
	case !known: // it may be a kind of a newer Kubernetes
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
		if similar(known, kind) {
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
	s.reject(o, "kind", fmt.Sprintf("the API has no kind %q; %s", o.kind, advice))
}

func (o *object) group() string {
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

// add keeps an object. A second one of the same name replaces the first, as with `kubectl apply`.
func (s *Set) add(o *object) {
	first := s.byKey[o.key]
	if first != nil && o.rejected {
		return
	}
	if first != nil && !first.rejected {
		first.rejected = true
		if !bytes.Equal(first.json, o.json) && o.meta.Annotations["helm.sh/hook"] == "" {
			s.report(o, "", fmt.Sprintf("it replaces the object of the same name at %s, which is not checked",
				first.position("")), true)
		}
	}
	s.byKey[o.key], s.objects = o, append(s.objects, o)
	s.checkWorkloadAnnotations(o)
}

// decode reads an object of a built-in kind, fills in its defaults and validates it.
func (s *Set) decode(o *object, b builtIn) {
	switch kind := b.kind(); {
	case o.kind != kind:
		s.rejectKind(o, kind)
		return
	case o.apiVersion != b.apiVersion && b.betaEnded != "" && strings.Contains(o.apiVersion, "beta"):
		s.reject(o, "apiVersion", fmt.Sprintf("Kubernetes %s and later do not serve %s; use %s", b.betaEnded,
			o.apiVersion, b.apiVersion))
		return
	case o.apiVersion != b.apiVersion:
		s.reject(o, "apiVersion", fmt.Sprintf("the API has no %s in %s; use %s", kind, o.apiVersion, b.apiVersion))
		return
	}

	o.typed = b.empty.DeepCopyObject()
	unknown, err := strictjson.UnmarshalStrict(o.json, o.typed, strictjson.DisallowUnknownFields)
	if err != nil {
		field, reason := typeFault(o.json, err)
		s.reject(o, field, reason)
		return
	}

	for _, err := range unknown {
		if f := strictjson.FieldError(nil); errors.As(err, &f) {
			// A field of a workload may well be one of a newer Kubernetes.
			matters := slices.Contains([]string{"Service", "Endpoints", "EndpointSlice", "Ingress", "NetworkPolicy"},
				o.kind) || o.group() == model.GatewayGroup || connectionField.MatchString(f.FieldPath())
			s.report(o, f.FieldPath(), "unknown field "+f.FieldPath()+"; check its spelling and its indentation",
				!matters || o.doc.Chart != nil) // Helm lets the API drop it
		}
	}

	meta := o.typed.(metav1.Object)
	meta.SetName(o.name)
	meta.SetNamespace(o.namespace)
	setDefaults(o.typed)
	o.workload = workloadOf(o)
	for _, fault := range validate(o) {
		switch value := o.unknownAt(fault.Field); {
		case value == nil:
			s.reject(o, fault.Field, "the API rejects it: "+fault.Error())
		case value.standIn == "":
			s.report(o, fault.Field, dependsOn(value.written), true)
			o.rejected = true
		}
	}

	if err := source.CheckSize(meta); err != nil {
		s.reject(o, "", err.Error())
	}
}

var connectionField = regexp.MustCompile(`(?i)\.(ports?|labels?|selector)\b`)

// typeFault describes an error of decoding in the words of YAML.
func typeFault(text []byte, err error) (field, reason string) {
	wrong, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return "", "the API rejects it: " + err.Error()
	}

	// A type with a decoder of its own, such as that of targetPort, counts the offset from its own start.
	field = fieldAt(text, wrong.Offset)
	if last := wrong.Field[strings.LastIndex(wrong.Field, ".")+1:]; !strings.Contains(field, last) {
		field = wrong.Field
	}

	want := "a whole number"
	switch wrong.Type.Kind() {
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
		"number ", "", "number", "a number").Replace(wrong.Value)
	return field, fmt.Sprintf("the API rejects it: %s must be %s, but is %s", field, want, got)
}

// fieldAt returns the path of the value that ends or opens at an offset of a JSON text.
func fieldAt(text []byte, offset int64) string {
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
