package remote

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"text/template"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/kubernetes/scheme"
	clienttesting "k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"

	"minato/internal/gather/thirdparty"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/query"
	"minato/internal/source"
	"minato/internal/source/gateway"
	"minato/internal/source/kube"
	"minato/internal/text/layout"
	"minato/test/kit/scripttest"
)

var update = flag.Bool("update", false, "write what comes out into the scripts")

// TestScripts runs testdata/*.txtar against a fake API. The file "objects" adds to testdata/base.yaml, and replaces its
// objects of the same names. A file "rights" limits the account from there on, with lines of NAMESPACE RESOURCE...,
// where * stands for the whole cluster. Each file whose name starts with "explain" holds the output of that command.
func TestScripts(t *testing.T) {
	for _, name := range []string{"HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "https_proxy"} {
		t.Setenv(name, "")
	}
	base, err := os.ReadFile("testdata/base.yaml")
	if err != nil {
		t.Fatal(err)
	}
	scripttest.Scripts{Dir: "testdata", Update: *update}.Run(t, func(t *testing.T) scripttest.SectionFunc {
		objects, rights := string(base), ""
		return func(name string, text []byte) (string, bool) {
			switch name {
			case "objects":
				objects += "\n---\n" + string(text)
			case "rights":
				rights = string(text)
			default:
				return runCommand(t, fakeAPI(t, objects, rights), strings.Fields(strings.TrimPrefix(name, "explain "))), true
			}
			return "", false
		}
	})
}

func runCommand(t *testing.T, client kube.API, args []string) string {
	q := explain.Query{To: args[0]}
	flags := flag.NewFlagSet("explain", flag.PanicOnError)
	flags.StringVar(&q.From, "from", "", "")
	flags.StringVar(&q.Namespace, "n", "shop", "")
	_ = flags.Parse(args[1:]) // it panics
	c, err := Read(t.Context(), client, q.Namespace, query.CandidateNamespaces(q)...)
	if err != nil {
		return fmt.Sprintf("error: %v\n", err)
	}
	c.World.ResolveUpstream = func(name string) ([]netip.Addr, error) {
		return map[string][]netip.Addr{"shop.example.com": {netip.MustParseAddr("2001:db8::1"),
			netip.MustParseAddr("10.0.0.200")}}[name], nil
	}
	var out bytes.Buffer
	if q.To == "-A" || q.To == "--all" {
		r := c.Check(map[string]string{"--all": q.Namespace}[q.To])
		c.IgnoreAnnotated(t.Context(), &r, r.Namespace)
		_ = printer.WriteReport(&out, r, layout.Layout{Verbose: true}) // a buffer takes everything
		return fmt.Sprintf("%sexit %d\n", &out, r.ExitCode(false))
	}
	r, err := c.Explain(q)
	if err != nil {
		return fmt.Sprintf("error: %v\n", err)
	}
	if wrong := r.Fails() || r.Doubt != ""; (r.Cause != "") != wrong || (r.Fix != "") != wrong ||
		(r.Code.Doc().Meaning != "") != wrong {
		t.Errorf("%s: the cause is %q, the cure %q, and the code %q", args, r.Cause, r.Fix, r.Code)
	}
	_ = printer.WriteResult(&out, r, layout.Layout{Verbose: true})
	return fmt.Sprintf("%sexit %d\n", &out, r.Verdict.ExitCode())
}

// shorthands write the usual objects. Each object is named NAMESPACE/NAME.
var shorthands = template.FuncMap{
	// pod takes its node, its address, and then parts of its metadata, spec, container and status.
	"pod": func(name, node, addr string, parts ...string) string {
		namespace, name, _ := strings.Cut(name, "/")
		parts = append(parts, "", "", "", "")
		return fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {namespace: %s, name: %s, %s}, status: {podIP: %q, %s},"+
			"spec: {containers: [{name: main, %s}], nodeName: %q, %s}}\n---", namespace, name, parts[0], addr,
			cmp.Or(parts[3], "phase: Running, hostIP: 10.0.0."+strings.TrimPrefix(node, "n")), parts[2], node, parts[1])
	},
	// service has the selector app=NAME and port 80. Its endpoints are "POD NODE ADDRESS", with "unready" at the end.
	"service": func(name, addr string, target int, spec, status string, endpoints ...string) string {
		namespace, name, _ := strings.Cut(name, "/")
		for i, e := range endpoints {
			f := strings.Fields(e)
			endpoints[i] = fmt.Sprintf("{addresses: [%s], nodeName: %s, conditions: {ready: %t, serving: %[3]t}, "+
				"targetRef: {kind: Pod, namespace: %s, name: %s}}", f[2], f[1], len(f) == 3, namespace, f[0])
		}
		nodePort := ""
		if strings.Contains(spec, "type: ") {
			nodePort = "nodePort: 300" + addr[strings.LastIndex(addr, ".")+1:]
		}
		return fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {namespace: %s, name: %s}, status: {loadBalancer: {%s}},"+
			"spec: {selector: {app: %[2]s}, clusterIP: %[4]s, ports: [{port: 80, targetPort: %d, %s}], %s}}\n---\n"+
			"{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {namespace: %[1]s, name: %[2]s,"+
			"labels: {kubernetes.io/service-name: %[2]s, endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}},"+
			"ports: [{name: '', port: %[5]d}], endpoints: [%[8]s]}\n---",
			namespace, name, status, addr, target, nodePort, spec, strings.Join(endpoints, ", "))
	},
}

func fakeAPI(t *testing.T, objects, rights string) kube.API {
	var text bytes.Buffer
	if err := template.Must(template.New("").Funcs(shorthands).Parse(objects)).Execute(&text, nil); err != nil {
		t.Fatal(err)
	}
	var typed, custom []runtime.Object
	var gateways []*unstructured.Unstructured
	seen := map[string]bool{}
	for _, doc := range slices.Backward(strings.Split(text.String()+"\n", "\n---\n")) {
		u := &unstructured.Unstructured{}
		if err := yaml.Unmarshal([]byte(doc), &u.Object); err != nil {
			t.Fatalf("%v in\n%s", err, doc)
		}
		key := u.GetKind() + u.GetNamespace() + "/" + u.GetName()
		if u.Object == nil || seen[key] {
			continue
		}
		seen[key] = true
		if gateway.IsSupportedKind(u.GetAPIVersion(), u.GetKind()) {
			text, _ := u.MarshalJSON() // as from the API, whole numbers must be no floats
			if err := u.UnmarshalJSON(text); err != nil {
				t.Fatal(err)
			}
			gateways = append(gateways, u)
		} else if o, err := scheme.Scheme.New(u.GroupVersionKind()); err != nil {
			custom = append(custom, u)
		} else if err := runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(u.Object, o, true); err != nil {
			t.Fatalf("%v in\n%s", err, doc)
		} else {
			typed = append(typed, o)
		}
	}
	client := fake.NewSimpleClientset(typed...)
	lists := map[schema.GroupVersionResource]string{kube.MetalLBResource("ipaddresspools"): "IPAddressPoolList",
		kube.MetalLBResource("l2advertisements"):  "L2AdvertisementList",
		kube.MetalLBResource("bgpadvertisements"): "BGPAdvertisementList"}
	for _, k := range source.BGPKinds() {
		for _, version := range k.Versions {
			lists[k.GroupVersionResource(version)] = k.Name + "List"
		}
	}
	served := map[string]*metav1.APIResourceList{} // the cluster has only the CRDs and versions of its objects
	for _, u := range gateways {
		r, version := gatewayResource(u), u.GetAPIVersion()
		if lists[r] = u.GetKind() + "List"; served[version] == nil {
			served[version] = &metav1.APIResourceList{GroupVersion: version}
			client.Resources = append(client.Resources, served[version])
		}
		served[version].APIResources = append(served[version].APIResources,
			metav1.APIResource{Name: r.Resource, Kind: u.GetKind(), Namespaced: u.GetNamespace() != ""})
	}
	for _, o := range custom {
		version := o.GetObjectKind().GroupVersionKind().GroupVersion()
		if kinds := thirdparty.Kinds(version.Group); kinds != nil && served[version.String()] == nil {
			served[version.String()] = &metav1.APIResourceList{GroupVersion: version.String()}
			client.Resources = append(client.Resources, served[version.String()])
			for _, kind := range kinds {
				resource, _ := meta.UnsafeGuessKindToResource(version.WithKind(kind))
				lists[resource] = kind + "List"
			}
		}
	}
	dynamic := dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists, custom...)
	for _, u := range gateways {
		if err := dynamic.Tracker().Create(gatewayResource(u), u, u.GetNamespace()); err != nil {
			t.Fatal(err)
		}
	}
	client.PrependReactor("*", "*", authorizer(rights))
	dynamic.PrependReactor("*", "*", authorizer(rights))
	return kube.WithDynamicClient(client, dynamic)
}

func gatewayResource(u *unstructured.Unstructured) schema.GroupVersionResource {
	i := slices.IndexFunc(gateway.Kinds(), func(k gateway.Kind) bool { return k.Name == u.GetKind() })
	return u.GroupVersionKind().GroupVersion().WithResource(gateway.Kinds()[i].Resource)
}

// authorizer refuses what the rights do not allow, and every verb that writes.
func authorizer(rights string) clienttesting.ReactionFunc {
	return func(a clienttesting.Action) (bool, runtime.Object, error) {
		resource := a.GetResource().Resource
		allowed := rights == "" || slices.Contains([]string{"version", "group", "resource"}, resource) // discovery
		for line := range strings.Lines(rights) {
			f := strings.Fields(line)
			allowed = allowed || (f[0] == "*" || f[0] == a.GetNamespace()) && slices.Contains(f[1:], resource)
		}
		if resource == "secrets" || a.GetVerb() != "get" && a.GetVerb() != "list" {
			panic("explain must not " + a.GetVerb() + " " + resource)
		}
		return !allowed, nil, map[bool]error{false: apierrors.NewForbidden(schema.GroupResource{Resource: resource}, "", nil)}[allowed]
	}
}
