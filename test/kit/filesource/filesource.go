// Package filesource feeds a source.Builder from YAML or JSON manifests. It is meant for tests.
//
// It reads the kinds in source.Inputs, and Lists of them. Decoding is strict: an unknown field is an error that names
// the file, the document and the field. Pods and objects of other kinds are skipped and reported. The package fills in
// the few API defaults that matter, but does no other validation and allocates no addresses.
package filesource

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	yamlutil "k8s.io/apimachinery/pkg/util/yaml"
	strictjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"minato/internal/source"
)

// Error is an error in a manifest, with its location.
type Error struct {
	File     string
	Document int    // starting at 1
	Object   string // such as "Service default/web"; empty if the error occurred before the name was read
	Err      error
}

func (e *Error) Error() string {
	if e.Object == "" {
		return fmt.Sprintf("%s, document %d: %v", e.File, e.Document, e.Err)
	}
	return fmt.Sprintf("%s, document %d (%s): %v", e.File, e.Document, e.Object, e.Err)
}

func (e *Error) Unwrap() error { return e.Err }

// Objects holds the objects parsed from manifests. The zero value is empty and ready to use.
type Objects struct {
	Skipped []string // the skipped objects in file order, such as "Deployment default/web"

	entries []*entry
}

// entry is one parsed object. It caches its conversions, because property tests load it into thousands of Builders.
type entry struct {
	kind        string
	object      source.Object
	conversions sync.Map // maps inputKey to source.Converted
}

// inputKey identifies an element of source.Inputs.
type inputKey struct {
	index int
	query source.Query
}

// All returns the objects in the order in which they were parsed. If several have the same name, the last one applies.
func (o *Objects) All() (objects []runtime.Object) {
	for _, e := range o.entries {
		objects = append(objects, e.object)
	}
	return objects
}

// Load parses the files at paths, and replaces all objects in b with their content.
func Load(b *source.Builder, paths ...string) (*Objects, error) {
	var objects Objects
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read objects: %w", err)
		}
		if err := objects.Parse(path, data); err != nil {
			return nil, err
		}
	}

	objects.Populate(b)
	return &objects, nil
}

// Populate replaces all objects in b, in a single batch. It may be called repeatedly. It panics if a conversion fails,
// so that no test overlooks a quarantined object.
func (o *Objects) Populate(b *source.Builder) {
	b.Update(func(b *source.Batch) {
		for i, in := range source.Inputs(source.AllComponents, b.Restrictions, b.LoadBalancing) {
			var converted []source.Converted
			for _, e := range o.entries {
				if e.kind == in.Name { // no need to check in.Query, because the converter does that
					converted = append(converted, e.convertCached(inputKey{index: i, query: in.Query}, in))
				}
			}
			in.StoreAll(b, converted)
		}
	})
}

// convertCached converts the object for one Input, or returns the cached result. It panics if the conversion fails.
func (e *entry) convertCached(key inputKey, in source.Input) source.Converted {
	if cached, ok := e.conversions.Load(key); ok {
		return cached.(source.Converted)
	}

	converted := in.Convert(e.object)
	if converted.Err() != nil {
		panic(converted.Err())
	}

	e.conversions.Store(key, converted)
	return converted
}

// Parse adds the documents of one file. name identifies the file in errors, which always have the type *Error.
func (o *Objects) Parse(name string, data []byte) error {
	o.entries = slices.Clip(o.entries) // do not append to an array that a copy of o also uses

	reader := yamlutil.NewYAMLReader(bufio.NewReader(bytes.NewReader(data)))
	for n := 1; ; n++ {
		yamlDoc, err := reader.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return &Error{File: name, Document: n, Err: err}
		}

		jsonDoc, err := yaml.YAMLToJSONStrict(yamlDoc)
		if err != nil {
			return &Error{File: name, Document: n, Err: err}
		}
		if description, err := o.addDocument(jsonDoc); err != nil {
			return &Error{File: name, Document: n, Object: description, Err: err}
		}
	}
}

// addDocument adds the object in a JSON document, or the items if it is a List. It ignores empty documents. description
// names the object for error messages.
func (o *Objects) addDocument(doc []byte) (description string, err error) {
	if bytes.Equal(doc, []byte("null")) {
		return "", nil
	}

	var meta metav1.PartialObjectMetadata
	if err := json.Unmarshal(doc, &meta); err != nil {
		return "", err
	}

	description = meta.Kind + " " + meta.Name
	if meta.Namespace != "" {
		description = meta.Kind + " " + meta.Namespace + "/" + meta.Name
	}

	if meta.APIVersion == "" || meta.Kind == "" {
		return meta.Name, errors.New("apiVersion and kind must be given")
	}

	switch meta.APIVersion + " " + meta.Kind {
	case "v1 List", "v1 ServiceList", "v1 NodeList", "v1 NamespaceList", "discovery.k8s.io/v1 EndpointSliceList":
		return o.addList(doc)
	}

	if in, ok := source.LookupInput(meta.GroupVersionKind()); ok && !in.IsOneOf(source.PodKind) {
		return description, o.addObject(doc, in)
	}

	o.Skipped = append(o.Skipped, description)
	return description, nil
}

// addList adds the items of a List. After an error, description names the item that caused it.
func (o *Objects) addList(doc []byte) (description string, err error) {
	var list struct {
		Items []json.RawMessage `json:"items"`
	}
	if err := json.Unmarshal(doc, &list); err != nil {
		return "List", err
	}

	for _, item := range list.Items {
		if description, err := o.addDocument(item); err != nil {
			return description, err
		}
	}
	return "", nil
}

// addObject strictly decodes one object, checks it, fills in defaults and adds it.
func (o *Objects) addObject(doc []byte, in source.Input) error {
	object := in.NewObject()
	strictErrs, err := strictjson.UnmarshalStrict(doc, object)
	if err := errors.Join(append(strictErrs, err)...); err != nil {
		return err
	}
	if in.IsNamespaced() && object.GetNamespace() == "" {
		object.SetNamespace(metav1.NamespaceDefault)
	}

	// Reject an oversized object. Converting a custom resource checks its size too, and also finds unknown fields.
	err = source.CheckSize(object)
	if in.IsCustomResource() {
		err = in.Convert(object).Err()
	}
	if err != nil {
		return err
	}

	setDefaults(object)
	isNamespacedGatewayKind := in.IsCustomResource() && in.IsNamespaced() && in.IsGatewayAPI()
	if in.IsOneOf(source.ServiceKind, source.IngressKind) || isNamespacedGatewayKind {
		o.ensureNamespace(object.GetNamespace())
	}

	o.entries = append(o.entries, &entry{kind: in.Name, object: object})
	return nil
}

// setDefaults does what the API server would: it defaults port names, and merges the stringData of a Secret into its
// data.
func setDefaults(obj source.Object) {
	switch o := obj.(type) {
	case *discoveryv1.EndpointSlice:
		for i, p := range o.Ports {
			o.Ports[i].Name = cmp.Or(p.Name, new(string)) // a port with a nil name would be ignored
		}
	case *corev1.Secret:
		if o.Data == nil {
			o.Data = map[string][]byte{}
		}
		for k, v := range o.StringData {
			o.Data[k] = []byte(v)
		}
	}
}

// ensureNamespace adds the named Namespace unless it exists, so that manifests need not declare their namespaces.
func (o *Objects) ensureNamespace(name string) {
	kind := source.NamespaceKind.Name
	isNamespace := func(e *entry) bool { return e.kind == kind && e.object.GetName() == name }
	if slices.ContainsFunc(o.entries, isNamespace) {
		return
	}

	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
	o.entries = append(o.entries, &entry{kind: kind, object: namespace})
}
