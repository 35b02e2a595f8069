// Package file feeds a source.Builder from YAML or JSON files of API objects. A file may contain several documents.
//
// It is used by tests, by `minato show -f`, and for clusters without an API. It reads Services, EndpointSlices, Nodes,
// Namespaces, Ingresses, IngressClasses, Secrets, ConfigMaps, MetalLB's configuration, the Gateway API and Lists of
// them strictly: an unknown field is an error that names file, document and field. It skips and reports objects of
// other kinds. It fills in the few API defaults that matter. It does no other validation, and allocates no addresses.
package file

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	yamlutil "k8s.io/apimachinery/pkg/util/yaml"
	strictjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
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

	services    []*source.ServiceObject
	slices      []*source.SliceObject
	nodes       []*model.Node
	namespaces  []source.Namespace
	ingresses   []*model.Ingress
	secrets     []*source.SecretObject
	named       []*source.SecretObject
	passwords   []*source.PasswordObject
	headers     []*source.HeadersObject
	controllers []*source.ControllerMap
	classes     []*source.ClassObject
	pools       []*source.PoolConfig
	custom      []*source.PoolObject
	l2          []*source.AdvertisementObject
	bgp         []*source.BGPObject
	bgpSecrets  []source.BGPSecret
	dns         []*source.DNSConfigMap
	gateways    []*gateway.Object
	cas         []*source.CAObject
}

// Load reads files and replaces everything that b knows with their content.
func Load(b *source.Builder, paths ...string) (*Objects, error) {
	var o Objects
	for _, p := range paths {
		data, err := os.ReadFile(p)
		if err != nil {
			return nil, fmt.Errorf("read objects: %w", err)
		}
		if err := o.Parse(p, data); err != nil {
			return nil, err
		}
	}
	o.Fill(b)
	return &o, nil
}

// Fill replaces everything that b knows with the objects. It may be called again.
func (o *Objects) Fill(b *source.Builder) {
	b.Update(func(batch *source.Batch) {
		batch.Namespaces.Replace(o.namespaces)
		batch.Nodes.Replace(o.nodes)
		batch.Services.Replace(o.services)
		batch.Slices.Replace(o.slices)
		batch.IngressClasses.Replace(o.classes)
		batch.Secrets.Replace(o.secrets)
		batch.NamedSecrets.Replace(o.named)
		batch.Passwords.Replace(o.passwords)
		batch.Headers.Replace(o.headers)
		for _, q := range batch.Policy.ControllerQueries() {
			batch.ControllerMaps(q).Replace(q.Select(o.controllers))
		}
		batch.Ingresses.Replace(o.ingresses)
		batch.GatewayAPI.Replace(o.gateways)
		batch.CAs.Replace(o.cas)
		batch.Pools.Replace(o.pools)
		batch.DNSConfigs.Replace(o.dns)
		batch.DNSCustom.Replace(slices.Clone(o.dns))
		batch.AddressPools.Replace(o.custom)
		batch.Advertisements.Replace(o.l2)
		batch.ReplaceBGP(o.bgp, o.bgpSecrets)
		batch.Rivals.Replace(nil)
		batch.ChartRivals.Replace(nil)
	})
}

// Parse adds the documents of one file. name is used in errors. Every error is an *Error.
func (o *Objects) Parse(name string, data []byte) error {
	r := yamlutil.NewYAMLReader(bufio.NewReader(bytes.NewReader(data)))
	for n := 1; ; n++ {
		doc, err := r.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			doc, err = yaml.YAMLToJSONStrict(doc)
		}
		if err != nil {
			return &Error{File: name, Document: n, Err: err}
		}
		if object, err := o.document(doc); err != nil {
			return &Error{File: name, Document: n, Object: object, Err: err}
		}
	}
}

// document adds one object, or the items of a List. It ignores a document without content.
func (o *Objects) document(doc []byte) (object string, err error) {
	if bytes.Equal(doc, []byte("null")) {
		return "", nil
	}
	var m metav1.PartialObjectMetadata
	if err := json.Unmarshal(doc, &m); err != nil {
		return "", err
	}
	object = m.Kind + " " + m.Name
	if m.Namespace != "" {
		object = m.Kind + " " + m.Namespace + "/" + m.Name
	}
	switch m.APIVersion + " " + m.Kind {
	case " " + m.Kind, m.APIVersion + " ":
		return m.Name, errors.New("apiVersion and kind must be given")
	case "v1 List", "v1 ServiceList", "v1 NodeList", "v1 NamespaceList", "discovery.k8s.io/v1 EndpointSliceList":
		return o.list(doc)
	case "v1 Service":
		return object, add(doc, o.service)
	case "discovery.k8s.io/v1 EndpointSlice":
		return object, add(doc, o.slice)
	case "networking.k8s.io/v1 Ingress":
		return object, add(doc, o.ingress)
	case "networking.k8s.io/v1 IngressClass":
		return object, add(doc, func(c *networkingv1.IngressClass) { o.classes = append(o.classes, source.IngressClass(c)) })
	case "v1 Secret":
		return object, add(doc, o.secret)
	case "v1 Node":
		return object, add(doc, func(n *corev1.Node) { o.nodes = append(o.nodes, source.Node(n)) })
	case "v1 ConfigMap":
		return object, add(doc, o.configMap)
	case "v1 Namespace":
		return object, add(doc, o.addNamespace)
	case source.MetalLBVersion + " IPAddressPool":
		return object, add(doc, func(p *source.IPAddressPool) { o.custom = append(o.custom, source.AddressPool(p)) })
	case source.MetalLBVersion + " L2Advertisement":
		return object, add(doc, func(a *source.L2Advertisement) { o.l2 = append(o.l2, source.Advertisement(a)) })
	}
	if source.IsBGP(m.APIVersion, m.Kind) {
		return object, o.bgpObject(doc)
	}
	if gateway.Reads(m.APIVersion, m.Kind) {
		return object, o.gatewayObject(doc)
	}
	o.Skipped = append(o.Skipped, object)
	return object, nil
}

func (o *Objects) list(doc []byte) (object string, err error) {
	var l struct {
		Items []json.RawMessage `json:"items"`
	}
	if err := json.Unmarshal(doc, &l); err != nil {
		return "List", err
	}
	for _, item := range l.Items {
		if object, err := o.document(item); err != nil {
			return object, err
		}
	}
	return "", nil
}

// add decodes one object strictly and passes it to a function.
func add[T any](doc []byte, to func(*T)) error {
	var v T
	strict, err := strictjson.UnmarshalStrict(doc, &v, strictjson.DisallowUnknownFields,
		strictjson.DisallowDuplicateFields)
	if err == nil {
		err = errors.Join(strict...)
	}
	if err != nil {
		return err
	}
	if o, ok := any(&v).(metav1.Object); ok && o.GetNamespace() == "" {
		o.SetNamespace(metav1.NamespaceDefault) // has no meaning for Nodes and other objects without a namespace
	}
	if o, ok := any(&v).(metav1.Object); ok {
		if err := source.CheckSize(o); err != nil {
			return err
		}
	}
	to(&v)
	return nil
}

func (o *Objects) service(s *corev1.Service) {
	o.namespace(s.Namespace)
	o.services = append(o.services, source.Service(s))
}

// slice fills in the API's default for the names of ports, the empty name. Ports with a nil name would be ignored.
func (o *Objects) slice(s *discoveryv1.EndpointSlice) {
	for i := range s.Ports {
		if s.Ports[i].Name == nil {
			s.Ports[i].Name = new(string)
		}
	}
	if c, ok := source.Slice(s); ok {
		o.slices = append(o.slices, c)
	}
}

// configMap adds settings of DNS or of load balancers, or headers that an Ingress may name.
func (o *Objects) configMap(m *corev1.ConfigMap) {
	if c, ok := source.DNSConfig(m); ok {
		o.dns = append(o.dns, c)
	} else if c, ok := source.Pools(m); ok {
		o.pools = []*source.PoolConfig{c}
	} else {
		o.headers, o.cas = append(o.headers, source.Headers(m)), append(o.cas, source.CAs(m))
		o.controllers = append(o.controllers, source.ControllerConfig(m))
	}
}

// envelope has the fields of a custom resource around its spec.
type envelope struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              json.RawMessage `json:"spec"`
	Status            json.RawMessage `json:"status"`
}

func (o *Objects) bgpObject(doc []byte) error {
	var u unstructured.Unstructured
	if err := u.UnmarshalJSON(doc); err != nil {
		return err
	}
	if err := add(doc, func(e *envelope) { u.SetNamespace(e.Namespace) }); err != nil {
		return err
	}
	read := source.ReadBGP(&u)
	o.bgp = append(o.bgp, read)
	return read.Misfit()
}

func (o *Objects) gatewayObject(doc []byte) error {
	var u unstructured.Unstructured
	if err := u.UnmarshalJSON(doc); err != nil {
		return err
	}
	read, err := source.ReadGateway(&u)
	if err != nil {
		return err
	}
	if read.Unknown != "" {
		return errors.New(read.Unknown)
	}
	if o.gateways = append(o.gateways, read); read.Ref.Namespace != "" {
		o.namespace(read.Ref.Namespace)
	}
	return nil
}

func (o *Objects) ingress(i *networkingv1.Ingress) {
	o.namespace(i.Namespace)
	o.ingresses = append(o.ingresses, source.Ingress(i))
}

// secret adds a Secret, whose values are given as data or as stringData. If its type is not that of certificates, the
// Ingresses say whether it is a certificate or has users with passwords.
func (o *Objects) secret(s *corev1.Secret) {
	if s.Data == nil {
		s.Data = map[string][]byte{}
	}
	for k, v := range s.StringData {
		s.Data[k] = []byte(v)
	}
	if c, ok := source.BGPSecretOf(s); ok {
		o.bgpSecrets = append(o.bgpSecrets, c)
	}
	if c, ok := source.Secret(s); ok {
		o.secrets = append(o.secrets, c)
	} else {
		o.passwords, o.named = append(o.passwords, source.Passwords(s)), append(o.named, source.NamedSecret(s))
	}
}

// namespace adds the namespace of another object, which may have no document of its own.
func (o *Objects) namespace(name string) {
	if !slices.ContainsFunc(o.namespaces, func(n source.Namespace) bool { return n.Name == name }) {
		o.namespaces = append(o.namespaces, source.Namespace{Name: name})
	}
}

func (o *Objects) addNamespace(n *corev1.Namespace) {
	o.namespaces = slices.DeleteFunc(o.namespaces, func(other source.Namespace) bool { return other.Name == n.Name })
	o.namespaces = append(o.namespaces, source.NamespaceOf(n))
}
