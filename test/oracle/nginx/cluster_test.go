//go:build linux

package nginx

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	yamlutil "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/source"
	"minato/internal/source/nginx"
	"minato/test/kit/filesource"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// cluster has the objects of a case.
type cluster struct {
	objects   []*unstructured.Unstructured // the oldest first
	ingresses []*networkingv1.Ingress
	pods      []string // the names of their Services, as in installation.services; pod n has the port firstPodPort+n
}

// All pods have one address. For the original, its own takes that place, so that it can reach them in any cluster.
const podAddr, firstPodPort = "10.244.1.1", 18000

// Services with these names have no endpoint, and an endpoint that refuses connections.
const emptyService, refusingService = "empty", "down"

// document returns an object as a YAML document.
func document(o runtime.Object) string {
	text, err := yaml.Marshal(o)
	if err != nil {
		panic(err) // API types can always be encoded
	}
	return "\n---\n" + string(text) + "\n---\n"
}

func kind(version, name string) metav1.TypeMeta {
	return metav1.TypeMeta{APIVersion: version, Kind: name}
}

// named reads NAME or NAMESPACE/NAME.
func named(name string) metav1.ObjectMeta {
	if namespace, rest, has := strings.Cut(name, "/"); has {
		return metav1.ObjectMeta{Namespace: namespace, Name: rest}
	}
	return metav1.ObjectMeta{Namespace: "default", Name: name}
}

func nameOf(namespace, name string) string {
	return strings.TrimPrefix(cmp.Or(namespace, "default")+"/"+name, "default/")
}

func configMap(name string, data map[string]string) string {
	return document(&corev1.ConfigMap{TypeMeta: kind("v1", "ConfigMap"), ObjectMeta: named(name), Data: data})
}

// secret has the type of certificates if it has a key.
func secret(name string, data map[string]string) string {
	s := &corev1.Secret{TypeMeta: kind("v1", "Secret"), ObjectMeta: named(name), StringData: data}
	if data["tls.key"] != "" {
		s.Type = corev1.SecretTypeTLS
	}
	return document(s)
}

// ingress has rules, written "HOST TYPE PATH SERVICE". A fifth word names the Secret with the host's certificate.
// The type Default makes the Service the default backend, and the host _ is none.
func ingress(name string, annotations map[string]string, rules ...string) string {
	class := "nginx"
	i := &networkingv1.Ingress{TypeMeta: kind("networking.k8s.io/v1", "Ingress"), ObjectMeta: named(name),
		Spec: networkingv1.IngressSpec{IngressClassName: &class}}
	for key, value := range annotations {
		if !strings.Contains(key, "/") {
			key = nginx.AnnotationPrefix + key
		}
		metav1.SetMetaDataAnnotation(&i.ObjectMeta, key, value)
	}
	for _, rule := range rules {
		f := strings.Fields(rule)
		pathType := networkingv1.PathType(f[1])
		to := &networkingv1.IngressServiceBackend{Name: f[3], Port: networkingv1.ServiceBackendPort{Number: 80}}
		if pathType == "Default" {
			i.Spec.DefaultBackend = &networkingv1.IngressBackend{Service: to}
			continue
		}
		r := networkingv1.IngressRule{Host: strings.TrimPrefix(f[0], "_")}
		r.HTTP = &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{
			{Path: f[2], PathType: &pathType, Backend: networkingv1.IngressBackend{Service: to}}}}
		if i.Spec.Rules = append(i.Spec.Rules, r); len(f) > 4 {
			i.Spec.TLS = append(i.Spec.TLS, networkingv1.IngressTLS{Hosts: f[:1], SecretName: f[4]})
		}
	}
	return document(i)
}

// decodeAll returns the objects of one kind, or of any.
func decodeAll[T any](t *testing.T, manifests, kind string) (all []*T) {
	t.Helper()
	for decoder := yamlutil.NewYAMLToJSONDecoder(strings.NewReader(manifests)); ; {
		var raw runtime.RawExtension
		var meta metav1.TypeMeta
		if err := decoder.Decode(&raw); errors.Is(err, io.EOF) {
			return all
		} else {
			check(t, err)
		}
		if check(t, yaml.Unmarshal(raw.Raw, &meta)); meta.Kind != "" && meta.Kind == cmp.Or(kind, meta.Kind) {
			all = append(all, new(T))
			check(t, yaml.Unmarshal(raw.Raw, all[len(all)-1]))
		}
	}
}

const controllerMap = "ingress-nginx/ingress-nginx-controller"

// cluster completes the manifests: with the Services that are missing, and with one pod for each Service.
func (c installation) cluster(t *testing.T) cluster {
	t.Helper()
	keys := map[string]string{"allow-snippet-annotations": "true", "annotations-risk-level": "Critical"}
	maps.Copy(keys, c.keys)
	text := c.manifests + secret("tls", serverKeys().data()) + configMap(controllerMap, keys)
	if c.annotations != nil || len(decodeAll[networkingv1.Ingress](t, text, "Ingress")) == 0 {
		text += ingress("app", c.annotations, "app.test Prefix / web"+map[bool]string{true: " tls"}[c.tls])
	}
	var out cluster
	services := decodeAll[corev1.Service](t, text, "Service")
	for _, s := range c.missingServices(t, text, services) {
		s.Spec.ClusterIP = fmt.Sprint("10.96.200.", len(services)+1)
		services, text = append(services, s), text+document(s)
	}
	given := decodeAll[discoveryv1.EndpointSlice](t, text, "EndpointSlice")
	for _, s := range services {
		if s.Spec.Type == corev1.ServiceTypeExternalName || s.Name == emptyService ||
			slices.ContainsFunc(given, func(e *discoveryv1.EndpointSlice) bool {
				return e.Labels[discoveryv1.LabelServiceName] == s.Name
			}) {
			continue
		}
		name, number := nameOf(s.Namespace, s.Name), int32(firstPodPort+len(out.pods))
		slice := &discoveryv1.EndpointSlice{TypeMeta: kind("discovery.k8s.io/v1", "EndpointSlice"), ObjectMeta: named(name),
			AddressType: discoveryv1.AddressTypeIPv4,
			Endpoints:   []discoveryv1.Endpoint{{Addresses: []string{podAddr}}}}
		slice.Labels = map[string]string{discoveryv1.LabelServiceName: s.Name}
		for _, p := range s.Spec.Ports {
			slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{Name: &p.Name, Port: &number})
		}
		out.pods, text = append(out.pods, name), text+document(slice)
	}
	out.objects = decodeAll[unstructured.Unstructured](t, text, "")
	out.ingresses = decodeAll[networkingv1.Ingress](t, text, "Ingress")
	out.setAges(c.sameAge)
	return out
}

// setAges makes each Ingress a second younger than those before it with one of its hosts, and sorts the objects by age.
func (c cluster) setAges(same bool) {
	taken, ingresses := map[string]int64{}, c.ingresses
	for _, o := range c.objects {
		if o.GetKind() != "Ingress" {
			continue
		}
		second, rules := int64(1), ingresses[0].Spec.Rules
		for _, r := range rules {
			second = max(second, taken[r.Host]+1)
		}
		for _, r := range rules {
			if !same {
				taken[r.Host] = second
			}
		}
		o.SetCreationTimestamp(metav1.Unix(second, 0))
		ingresses = ingresses[1:]
	}
	slices.SortStableFunc(c.objects, func(a, b *unstructured.Unstructured) int {
		return a.GetCreationTimestamp().Compare(b.GetCreationTimestamp().Time)
	})
}

// missingServices returns the Services that the case names and does not define. They have port 80, and those that the
// Ingresses ask for.
func (c installation) missingServices(t *testing.T, text string, defined []*corev1.Service) (all []*corev1.Service) {
	need := func(name string, port networkingv1.ServiceBackendPort) {
		same := func(s *corev1.Service) bool { return nameOf(s.Namespace, s.Name) == name }
		if slices.ContainsFunc(defined, same) {
			return
		}
		if !slices.ContainsFunc(all, same) {
			all = append(all, &corev1.Service{TypeMeta: kind("v1", "Service"), ObjectMeta: named(name),
				Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}}}})
		}
		ports := &all[slices.IndexFunc(all, same)].Spec.Ports
		samePort := func(p corev1.ServicePort) bool { return p.Name == port.Name || p.Port == port.Number }
		if !slices.ContainsFunc(*ports, samePort) {
			*ports = append(*ports, corev1.ServicePort{Name: cmp.Or(port.Name, fmt.Sprint("port-", port.Number)),
				Port: cmp.Or(port.Number, int32(20000+len(*ports)))})
		}
	}
	for _, name := range append([]string{"web"}, c.services...) {
		need(strings.TrimPrefix(name, "default/"), networkingv1.ServiceBackendPort{Number: 80})
	}
	for _, i := range decodeAll[networkingv1.Ingress](t, text, "Ingress") {
		backends := []*networkingv1.IngressBackend{i.Spec.DefaultBackend}
		for _, rule := range i.Spec.Rules {
			for _, p := range cmp.Or(rule.HTTP, &networkingv1.HTTPIngressRuleValue{}).Paths {
				backends = append(backends, &p.Backend)
			}
		}
		for _, b := range backends {
			if b != nil && b.Service != nil {
				need(nameOf(i.Namespace, b.Service.Name), b.Service.Port)
			}
		}
	}
	return all
}

// startMinato runs the source and the proxy. It reads the objects as files, so all are known before the first request.
func startMinato(t *testing.T, c installation, objects cluster) *side {
	t.Helper()
	ns := netnstest.NewNamespace(t, "minato")
	netnstest.Run(t, ns, "ip", "route", "add", "local", "0.0.0.0/0", "dev", "lo")
	s := newSide(t, ns, proxyAddr, c, objects)
	policy := c.policy
	policy.TakeOverClass = cmp.Or(policy.TakeOverClass, "nginx")
	check(t, policy.AddTakeOverDefault("proxy-body-size=1m")) // as `migrate ingress` advises
	check(t, policy.AddTakeOverFlag(strings.Join(c.flags, "\n")))
	builder := source.NewBuilder()
	builder.Update(func(b *source.Batch) {
		if b.Restrictions.IngressPolicy = policy; c.ownPods {
			b.Restrictions.IngressClass = policy.TakeOverClass
		}
	})
	var read filesource.Objects
	for _, o := range objects.objects {
		check(t, read.Parse(o.GetName(), must(o.MarshalJSON())))
	}
	read.Populate(builder)
	s.snapshot = builder.Current()

	certificate, err := proxy.LoadOrCreateCertificate(filepath.Join(t.TempDir(), "default.pem"))
	check(t, err)
	var errorLog lockedBuffer
	s.proxy, err = proxy.New(proxy.Config{Settings: c.settings, Netns: s.ns, ClusterDomain: "cluster.local",
		Addrs: []netip.Addr{netip.MustParseAddr(proxyAddr)}, DefaultCertificate: certificate, AccessLogWriter: &s.accessLog,
		Log: slog.New(slog.NewTextHandler(&errorLog, nil))})
	check(t, err)
	check(t, s.proxy.Publish(t.Context(), s.snapshot, func(model.ServiceName) bool { return false }))
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- s.proxy.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		if *show {
			var text bytes.Buffer
			for i := range s.snapshot.Ingresses() {
				fmt.Fprintf(&text, "Ingress %s: warnings %q, protection %+v\n", i.Name, i.Findings, i.Protection())
			}
			t.Logf("minato:\n%s%s", &text, errorLog.String())
		}
	})
	poll.Until(t, "minato listens", s.proxy.Listening)
	return s
}
