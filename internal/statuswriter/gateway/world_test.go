package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/record"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/apply/status"
	"minato/internal/cluster/apiserver"
	"minato/internal/cluster/gatewayapi"
	"minato/internal/cluster/gatewayapi/bundle"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/wake"
	"minato/test/kit/apiservertest"
)

// world is a real API without controllers, in which minato allocates the addresses 192.0.2.1 to 192.0.2.99.
type world struct {
	t       *testing.T
	server  *apiserver.Server
	admin   kubernetes.Interface
	changed wake.Signal

	mu      sync.Mutex
	proxies map[string]string // by node: "listens", "starts", or else it does not listen
	writes  []string          // of the Writer, such as "PATCH httproutes/shop/status"
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// newWorld starts the API. With withCRDs, it has the CRDs and the class of `minato up`.
func newWorld(t *testing.T, withCRDs bool) *world {
	if !withCRDs {
		return newWorldWith(t, nil)
	}
	return newWorldWith(t, must(bundle.Pack(must(bundle.ChannelDir("experimental")))))
}

// newWorldWith starts the API with a bundle of CRDs, which may be nil.
func newWorldWith(t *testing.T, crds []byte) *world {
	cfg := apiservertest.Config(t, t.TempDir())
	cfg.Log = slog.New(slog.DiscardHandler)
	if crds != nil {
		cfg.Seed = gatewayapi.Installer{Bundle: crds}.Seed
	}
	w := &world{t: t, server: apiservertest.StartWithConfig(t, cfg), changed: wake.New(), proxies: map[string]string{}}
	w.admin = must(kube.NewClient(w.server.PrivilegedConfig()))
	builder := source.NewBuilder()
	builder.Update(func(b *source.Batch) {
		b.LoadBalancing.Pools = []model.Pool{{Name: "default", AutoAssign: true, Ranges: []model.AddrRange{
			{First: netip.MustParseAddr("192.0.2.1"), Last: netip.MustParseAddr("192.0.2.99")}}}}
	})
	w.run(func(ctx context.Context) error {
		return kube.Run(ctx, w.admin, builder, kube.WatchOptions{WatchLoadBalancing: true})
	})
	w.run(statuswriter.NewAddressWriter(statuswriter.AddressConfig{API: w.api(w.admin, builder)}).Run)
	return w
}

func (w *world) api(client kubernetes.Interface, b *source.Builder) statuswriter.API {
	return statuswriter.API{Client: client, Source: b, Board: new(status.Board), Events: new(record.FakeRecorder),
		Log: slog.New(slog.NewTextHandler(w.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))}
}

func (w *world) run(f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = f(ctx) })
	stop = func() { cancel(); running.Wait() }
	w.t.Cleanup(stop)
	return stop
}

// startWriter runs a Writer for the class minato, with a watch of its own.
func (w *world) startWriter(account *rest.Config, cfg Config) (stop func()) {
	account.Wrap(func(next http.RoundTripper) http.RoundTripper { return recorder{next, w} })
	client, builder := must(kube.NewClient(account)), source.NewBuilder()
	builder.Update(func(b *source.Batch) { b.Restrictions.GatewayClass = "minato" })
	cfg.API, cfg.Changed = w.api(client, builder), w.changed
	cfg.ListensOnTargetPort = func(node string, _ uint16) (listening, known bool) {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.proxies[node] == "listens", w.proxies[node] != "starts"
	}
	stopSource := w.run(func(ctx context.Context) error {
		return kube.Run(ctx, client, builder, kube.WatchOptions{WatchIngresses: true, WatchGateways: true})
	})
	stopWriter := w.run(func(ctx context.Context) error {
		return RunUnlessStandby(ctx, cfg, func(s *model.Snapshot) bool { return s.Service(name("standby")) != nil })
	})
	return func() { stopWriter(); stopSource() }
}

type recorder struct {
	next http.RoundTripper
	*world
}

func (r recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.Method != http.MethodGet {
		_, object, _ := strings.Cut(strings.Replace(request.URL.Path, "namespaces/default/", "", 1), "/v1/")
		r.mu.Lock()
		r.writes = append(r.writes, request.Method+" "+object)
		r.mu.Unlock()
	}
	return r.next.RoundTrip(request)
}

// takeWrites returns the writes since the last call.
func (w *world) takeWrites() (all []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	all, w.writes = w.writes, nil
	return all
}

func (w *world) setProxy(node, state string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.proxies[node] = state
	w.changed.Notify()
}

func name(n string) model.ObjectName { return model.ObjectName{Namespace: "default", Name: n} }

func frontName(gateway string) string { return model.GatewayService(name(gateway)).Name }

// clientFor returns the client for an object. The usual namespace is default.
func clientFor(c kubernetes.Interface, u *unstructured.Unstructured) dynamic.ResourceInterface {
	resource, _ := meta.UnsafeGuessKindToResource(u.GroupVersionKind())
	resource.Resource = strings.Replace(resource.Resource, "gatewaies", "gateways", 1)
	namespace := u.GetNamespace()
	if namespace == "" && !slices.ContainsFunc([]string{"Node", "GatewayClass", "Cluster", "Validating", "Custom"},
		func(prefix string) bool { return strings.HasPrefix(u.GetKind(), prefix) }) {
		namespace = "default"
	}
	return kube.DynamicClient(c).Resource(resource).Namespace(namespace)
}

// parse reads YAML. Without an apiVersion, the object is one of the Gateway API.
func parse(text string) *unstructured.Unstructured {
	u := &unstructured.Unstructured{Object: map[string]any{"apiVersion": gatewayv1.GroupVersion.String()}}
	if err := yaml.Unmarshal([]byte(text), &u.Object); err != nil {
		panic(err)
	}
	return u
}

// object reads "Kind/name".
func object(ref string) *unstructured.Unstructured {
	u := parse(fmt.Sprintf("{kind: %s, metadata: {name: %s}}", path.Dir(ref), path.Base(ref)))
	if u.GetKind() == "Service" || u.GetKind() == "ConfigMap" {
		u.SetAPIVersion("v1")
	} else if u.GetKind() == "EndpointSlice" {
		u.SetAPIVersion("discovery.k8s.io/v1")
	} else if u.GetKind() == "Ingress" {
		u.SetAPIVersion("networking.k8s.io/v1")
	}
	return u
}

// create tries until the API knows the kinds.
func (w *world) create(documents ...string) {
	w.t.Helper()
	for _, text := range documents {
		u := parse(text)
		apiservertest.Eventually(w.t, func(ctx context.Context) string {
			_, err := clientFor(w.admin, u).Create(ctx, u, metav1.CreateOptions{})
			if apierrors.IsNotFound(err) {
				return err.Error()
			} else if err != nil {
				w.t.Fatal(err)
			}
			return ""
		})
	}
}

// patch applies a merge patch in YAML, or a JSON patch if it is a list.
func (w *world) patch(ref, patch string, subresource ...string) {
	w.t.Helper()
	u, kind := object(ref), types.MergePatchType
	if strings.HasPrefix(patch, "[") {
		kind = types.JSONPatchType
	}
	if _, err := clientFor(w.admin, u).Patch(w.t.Context(), u.GetName(), kind, must(yaml.YAMLToJSON([]byte(patch))),
		metav1.PatchOptions{}, subresource...); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) delete(ref string) {
	w.t.Helper()
	u := object(ref)
	if err := clientFor(w.admin, u).Delete(w.t.Context(), u.GetName(), metav1.DeleteOptions{}); err != nil {
		w.t.Fatal(err)
	}
}

// get decodes an object, and reports whether it exists.
func get[T any](w *world, ref string) (out T, exists bool) {
	u := object(ref)
	u, err := clientFor(w.admin, u).Get(w.t.Context(), u.GetName(), metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return out, false
	}
	if err := json.Unmarshal(must(must(u, err).MarshalJSON()), &out); err != nil {
		w.t.Fatal(err)
	}
	return out, true
}

// expect waits until a text has all parts, and none of those that begin with "!".
func (w *world) expect(text func() string, parts ...string) {
	w.t.Helper()
	apiservertest.Eventually(w.t, func(context.Context) string {
		got := text()
		for _, part := range parts {
			if wanted, negated := strings.CutPrefix(part, "!"); strings.Contains(got, wanted) == negated {
				return fmt.Sprintf("want %q, got: %s", part, got)
			}
		}
		return ""
	})
}

// anyObject has the status of all kinds.
type anyObject struct {
	metav1.ObjectMeta `json:"metadata"`
	Status            struct {
		gatewayv1.GatewayStatus
		SupportedFeatures []gatewayv1.SupportedFeature
		Parents           []gatewayv1.RouteParentStatus
		Ancestors         []gatewayv1.PolicyAncestorStatus
	}
}

// status describes the status of an object. Conditions of other generations have theirs after an "@".
func (w *world) status(ref string) func() string {
	return func() string {
		o, exists := get[anyObject](w, ref)
		conditions := func(all []metav1.Condition) string {
			var texts []string
			for _, c := range all {
				if texts = append(texts, c.Type+"="+string(c.Status)+"/"+c.Reason); c.ObservedGeneration != o.Generation {
					texts[len(texts)-1] += fmt.Sprint("@", c.ObservedGeneration)
				}
			}
			slices.Sort(texts)
			return strings.Join(texts, " ")
		}
		s := o.Status
		text := fmt.Sprintf("exists=%t finalizers=%d own[%s] features=%v", exists, len(o.Finalizers),
			conditions(s.Conditions), s.SupportedFeatures)
		for _, a := range s.Addresses {
			text += fmt.Sprintf(" %s=%s;", *a.Type, a.Value)
		}
		if s.AttachedListenerSets != nil {
			text += fmt.Sprint(" sets=", *s.AttachedListenerSets)
		}
		for _, l := range s.Listeners {
			text += fmt.Sprintf(" %s[kinds=%d routes=%d %s]", l.Name, len(l.SupportedKinds), l.AttachedRoutes,
				conditions(l.Conditions))
		}
		for _, p := range s.Parents {
			text += fmt.Sprintf(" %s:%s[%s]", p.ControllerName, p.ParentRef.Name, conditions(p.Conditions))
		}
		for _, p := range s.Ancestors {
			text += fmt.Sprintf(" %s:%s[%s]", p.ControllerName, p.AncestorRef.Name, conditions(p.Conditions))
		}
		return text
	}
}

// front describes the Service of a Gateway, and its slices.
func (w *world) front(gateway string) func() string {
	return func() string {
		svc, exists := get[corev1.Service](w, "Service/"+frontName(gateway))
		text := fmt.Sprintf("exists=%t %s/%s selector=%d labels=%v annotations=%v", exists, svc.Spec.Type,
			svc.Spec.ExternalTrafficPolicy, len(svc.Spec.Selector), svc.Labels, svc.Annotations)
		if families := svc.Spec.IPFamilyPolicy; families != nil {
			text += " " + string(*families)
		}
		if class := svc.Spec.LoadBalancerClass; class != nil {
			text += " class=" + *class
		}
		for _, p := range svc.Spec.Ports {
			text += fmt.Sprintf(" %s>%s/nodePort=%t", p.Name, &p.TargetPort, p.NodePort != 0)
		}
		all := must(w.admin.DiscoveryV1().EndpointSlices("default").List(w.t.Context(),
			metav1.ListOptions{LabelSelector: "kubernetes.io/service-name=" + frontName(gateway)}))
		text += fmt.Sprint(" slices=", len(all.Items))
		for _, s := range all.Items {
			text += " " + s.Annotations[source.SharesAnnotation]
			for _, e := range s.Endpoints {
				text += fmt.Sprintf(" %s:%d@%s/ready=%t", e.Addresses[0], *s.Ports[0].Port, *e.NodeName, *e.Conditions.Ready)
				if e.Hints != nil {
					text += fmt.Sprint("/for=", e.Hints.ForNodes)
				}
			}
		}
		return text
	}
}

func gatewayYAML(name, spec string) string {
	return fmt.Sprintf("{kind: Gateway, metadata: {name: %s}, spec: {gatewayClassName: minato, %s}}", name, spec)
}

func routeYAML(kind, name, parents string) string {
	return fmt.Sprintf("{kind: %s, metadata: {name: %s}, spec: {parentRefs: [%s], "+
		"rules: [{backendRefs: [{name: web, port: 80}]}]}}", kind, name, parents)
}

const (
	http80     = "listeners: [{name: http, port: 80, protocol: HTTP}]"
	webService = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}"
	working    = "Accepted=True/Accepted Programmed=True/Programmed"
	attached   = "[Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs]"
)
