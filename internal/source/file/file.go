// Package file feeds a source.Builder from YAML or JSON files of API objects, for tests.
//
// It reads the kinds of source.Inputs, and Lists of them, strictly: an unknown field is an error that names file,
// document and field. It skips and reports pods and objects of other kinds. It fills in the few API defaults that
// matter. It does no other validation, and allocates no addresses.
package file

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

// Error says where a file has an error.
type Error struct {
	File     string
	Document int    // starting at 1
	Object   string // "Service default/web"; empty if the error comes before the name
	Err      error
}

func (e *Error) Error() string {
	if e.Object == "" {
		return fmt.Sprintf("%s, document %d: %v", e.File, e.Document, e.Err)
	}
	return fmt.Sprintf("%s, document %d (%s): %v", e.File, e.Document, e.Object, e.Err)
}

func (e *Error) Unwrap() error { return e.Err }

// Objects is the content of files. The zero value is empty.
type Objects struct {
	Skipped []string // "Deployment default/web", in the order of the files

	entries []*entry
}

// entry is an object. It keeps its conversions, because property tests fill thousands of Builders with it.
type entry struct {
	kind        string
	object      source.Object
	conversions sync.Map // by row
}

// inputKey identifies a source.Input.
type inputKey struct {
	index int
	query source.Query
}

// All returns the objects. A later one replaces an earlier one with its name.
func (o *Objects) All() (objects []runtime.Object) {
	for _, e := range o.entries {
		objects = append(objects, e.object)
	}
	return objects
}

// Load reads files and replaces everything that b knows with their content.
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

// Populate replaces everything that b knows with the objects, in one batch. It may be called again. It panics if a
// converter does, so that no test overlooks an object that is set aside.
func (o *Objects) Populate(b *source.Builder) {
	b.Update(func(b *source.Batch) {
		for i, in := range source.Inputs(source.AllComponents, b.Restrictions, b.LoadBalancing) {
			var converted []source.Converted
			for _, e := range o.entries {
				if e.kind == in.Name { // the converters themselves ignore what their queries do not select
					converted = append(converted, e.convertCached(inputKey{i, in.Query}, in))
				}
			}
			in.StoreAll(b, converted)
		}
	})
}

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

// Parse adds the documents of one file. name is used in errors. Every error is an *Error.
func (o *Objects) Parse(name string, data []byte) error {
	o.entries = slices.Clip(o.entries) // o may be a copy
	reader := yamlutil.NewYAMLReader(bufio.NewReader(bytes.NewReader(data)))
	for n := 1; ; n++ {
		doc, err := reader.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			doc, err = yaml.YAMLToJSONStrict(doc)
		}
		if err != nil {
			return &Error{File: name, Document: n, Err: err}
		}
		if object, err := o.addDocument(doc); err != nil {
			return &Error{File: name, Document: n, Object: object, Err: err}
		}
	}
}

// addDocument adds one object, or the items of a List. It ignores a document without content.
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

	switch meta.APIVersion + " " + meta.Kind {
	case " " + meta.Kind, meta.APIVersion + " ":
		return meta.Name, errors.New("apiVersion and kind must be given")
	case "v1 List", "v1 ServiceList", "v1 NodeList", "v1 NamespaceList", "discovery.k8s.io/v1 EndpointSliceList":
		return o.addList(doc)
	}

	if in, ok := source.LookupInput(meta.GroupVersionKind()); ok && !in.IsOneOf(source.PodKind) {
		return description, o.addObject(doc, in)
	}

	o.Skipped = append(o.Skipped, description)
	return description, nil
}

func (o *Objects) addList(doc []byte) (object string, err error) {
	var list struct {
		Items []json.RawMessage `json:"items"`
	}
	if err := json.Unmarshal(doc, &list); err != nil {
		return "List", err
	}
	for _, item := range list.Items {
		if object, err := o.addDocument(item); err != nil {
			return object, err
		}
	}
	return "", nil
}

// addObject decodes one object strictly.
func (o *Objects) addObject(doc []byte, in source.Input) error {
	object := in.NewObject()
	strictErrs, err := strictjson.UnmarshalStrict(doc, object)
	if err := errors.Join(append(strictErrs, err)...); err != nil {
		return err
	}
	if in.IsNamespaced() && object.GetNamespace() == "" {
		object.SetNamespace(metav1.NamespaceDefault)
	}

	err = source.CheckSize(object)
	if in.IsCustomResource() {
		err = in.Convert(object).Err()
	}
	if err != nil {
		return err
	}

	setDefaults(object)
	if in.IsOneOf(source.ServiceKind, source.IngressKind) ||
		(in.IsCustomResource() && in.IsNamespaced() && in.IsGatewayAPI()) {
		o.ensureNamespace(object.GetNamespace())
	}

	o.entries = append(o.entries, &entry{kind: in.Name, object: object})
	return nil
}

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

// ensureNamespace adds the namespace of another object, which may have no document of its own.
func (o *Objects) ensureNamespace(name string) {
	kind := source.NamespaceKind.Name
	if !slices.ContainsFunc(o.entries, func(e *entry) bool { return e.kind == kind && e.object.GetName() == name }) {
		namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
		o.entries = append(o.entries, &entry{kind: kind, object: namespace})
	}
}
