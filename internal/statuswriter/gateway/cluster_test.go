package gateway

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/cluster/gatewayapi/bundle"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/test/kit/apiservertest"
)

// install creates the roles, bindings and policies of some of the plain manifests.
func (w *world) install(files ...string) {
	for _, file := range files {
		for text := range strings.SplitSeq(string(must(os.ReadFile("../../../deploy/"+file))), "\n---\n") {
			if kind := parse(text).GetKind(); strings.HasPrefix(kind, "Cluster") || strings.HasPrefix(kind, "Validating") {
				w.create(text)
			}
		}
	}
}

func (w *world) account() *rest.Config {
	cfg := w.server.PrivilegedConfig()
	cfg.Impersonate.UserName = "system:serviceaccount:kube-system:minato-agent"
	return cfg
}

// define installs the standard CRD of a kind, without some fields of its status.
func (w *world) define(resource string, without ...string) {
	file := filepath.Join(must(bundle.ChannelDir("standard")), model.GatewayGroup+"_"+resource+".yaml")
	crd := parse(string(must(os.ReadFile(file))))
	for _, version := range crd.Object["spec"].(map[string]any)["versions"].([]any) {
		for _, field := range without {
			unstructured.RemoveNestedField(version.(map[string]any), "schema", "openAPIV3Schema", "properties", "status",
				"properties", field)
		}
	}
	w.create(string(must(crd.MarshalJSON())))
}

const (
	proxiesService = "{apiVersion: v1, kind: Service, metadata: {name: proxies}, spec: {type: LoadBalancer, " +
		"loadBalancerClass: example.com/cloud, ports: [{name: http, port: 80}, {name: https, port: 443}]}}"
	agentsService = "{apiVersion: v1, kind: Service, metadata: {name: minato-agent}, spec: {clusterIP: None, " +
		"ports: [{name: metrics, port: 10249}]}}"
)

func sliceYAML(service string) string {
	return fmt.Sprintf("{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: %s, labels: "+
		"{kubernetes.io/service-name: %[1]s}}, addressType: IPv4, ports: [{name: http, port: 1}, {name: https, port: 2}], "+
		"endpoints: [{addresses: [10.244.1.5], nodeName: a}, {addresses: [10.244.2.5], nodeName: b, "+
		"conditions: {ready: false}}]}", service)
}

func TestWriterOnAClusterWithTheRightsOfTheManifests(t *testing.T) {
	w := newWorld(t, false)
	w.install("proxy.yaml", "ingress.yaml", "gateway.yaml")
	w.create(webService, proxiesService, sliceYAML("proxies"), agentsService, sliceYAML("minato-agent"))
	w.setProxy("", "listens")
	account := must(kube.NewClient(w.account()))
	w.expectRefusal(account, "{apiVersion: v1, kind: Service, metadata: {name: mine}, spec: {ports: [{port: 1}]}}",
		"belong to a Gateway") // so the policy is in force from here on
	w.startWriter(w.account(),
		Config{GatewayClass: "minato", ProxyService: name("proxies"), HasServiceProxy: AgentsReplaceKubeProxy("default")})

	t.Log("the CRDs come later, and are older")
	var writes []string
	w.expect(func() string { writes = append(writes, w.takeWrites()...); return fmt.Sprint(writes) },
		"POST gatewayclasses")
	w.define("gatewayclasses", "supportedFeatures")
	w.define("gateways", "attachedListenerSets")
	w.define("httproutes")
	w.expect(w.status("GatewayClass/minato"), "Accepted=True/Accepted", "features=[]")

	w.create(gatewayYAML("shop",
		"listeners: [{name: http, port: 80, protocol: HTTP}, {name: dns, port: 53, protocol: UDP}]"),
		routeYAML("HTTPRoute", "shop", "{name: shop}"))
	w.expect(w.status("HTTPRoute/shop"), attached)
	w.expect(w.status("GatewayClass/minato"), "finalizers=1")
	w.expect(w.front("shop"), "tcp-80>28000/nodePort=true", "slices=1",
		"10.244.1.5:28000@a/ready=true 10.244.2.5:28000@b/ready=false")
	w.expect(w.status("Gateway/shop"), "Programmed=False/AddressNotAssigned")

	t.Log("its type is restored with the class and the NodePorts of the other load balancer")
	w.patch("Service/"+frontName("shop"), "{spec: {type: ClusterIP}}")
	w.expect(w.front("shop"), "LoadBalancer/Local", "tcp-80>28000/nodePort=true", "class=example.com/cloud")

	t.Log("the admission policy lets it become internal, and external again")
	w.create(internalMap)
	w.patch("Gateway/shop", "{spec: {"+internalRef+"}}")
	w.expect(w.front("shop"), "ClusterIP/ ", "!nodePort=true", "!class=", "10.244.1.5:28000@a/ready=true/for=[{a}]",
		"@b/ready=false/for=[{b}]")
	w.expect(w.status("Gateway/shop"), "IPAddress=", "Programmed=True")
	w.patch("Gateway/shop", "{spec: {infrastructure: null}}")
	w.expect(w.front("shop"), "LoadBalancer/Local", "tcp-80>28000/nodePort=true", "class=example.com/cloud", "!/for=")

	t.Log("another load balancer gives it a name, and the agents get the component proxy")
	w.patch("Service/"+frontName("shop"), "{status: {loadBalancer: {ingress: [{hostname: lb.test}]}}}", "status")
	w.expect(w.status("Gateway/shop"), "Hostname=lb.test;", "Programmed=True", "Programmed=False/Pending")
	if g, _ := get[anyObject](w, "Gateway/shop"); !strings.Contains(fmt.Sprint(g.Status.Listeners[1].Conditions),
		"needs minato's proxy component") {
		t.Errorf("the UDP listener has %v", g.Status.Listeners[1].Conditions)
	}
	w.patch("Service/minato-agent", "[{op: add, path: /spec/ports/-, value: {name: proxy, port: 10256}}]")
	w.expect(w.status("Gateway/shop"), "own["+working, "!Pending")

	w.patch("EndpointSlice/proxies", "{endpoints: [{addresses: [10.244.3.5], nodeName: c, conditions: {ready: false}}]}")
	w.expect(w.front("shop"), "10.244.3.5:28000@c/ready=false", "!@a")
	w.expect(w.status("Gateway/shop"), "own[Accepted=True/Accepted Programmed=False/Pending")
	checkPolicy(w, account)

	t.Log("a backup brings the Service and its slices back without their owner")
	w.patch("EndpointSlice/"+frontName("shop")+"-tcp-80-ipv4-0", "{metadata: {ownerReferences: null}}")
	w.patch("Service/"+frontName("shop"), "{metadata: {ownerReferences: null}}")
	w.patch("EndpointSlice/proxies", "{endpoints: [{addresses: [10.244.4.5], nodeName: d}]}")
	w.expect(w.front("shop"), "tcp-80>28000", "10.244.4.5:28000@d/ready=true")
	w.expect(w.status("Gateway/shop"), "own["+working)
	if svc, _ := get[anyObject](w, "Service/"+frontName("shop")); len(svc.OwnerReferences) != 1 {
		t.Errorf("the Service has the owners %v", svc.OwnerReferences)
	}

	w.delete("Gateway/shop")
	w.expect(w.front("shop"), "exists=false", "slices=0")
	w.expect(w.status("HTTPRoute/shop"), "!shop")
	w.expect(w.status("GatewayClass/minato"), "finalizers=0")
	// The status is tried once for each change of the class, and once more for the change that this makes.
	writes = slices.DeleteFunc(w.takeWrites(), func(s string) bool { return s != "PATCH gatewayclasses/minato/status" })
	if len(writes) > 10 {
		t.Errorf("a status that the CRD prunes was written %d times", len(writes))
	}
}

func TestAClassWithoutPodsIsPendingUntilItsOwnPodsAnswer(t *testing.T) {
	w := newWorld(t, true)
	w.install("proxy.yaml", "ingress.yaml", "gateway.yaml")
	w.create("{kind: GatewayClass, metadata: {name: foreign}, spec: {controllerName: example.com/other}}",
		"{kind: GatewayClass, metadata: {name: inner}, spec: {controllerName: minato.io/gateway}}")
	account := must(kube.NewClient(w.account()))
	w.expect(func() string {
		_, err := clientFor(account, object("GatewayClass/foreign")).Patch(t.Context(), "foreign", types.MergePatchType,
			[]byte(`{"status":{"conditions":[]}}`), metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}}, "status")
		return fmt.Sprint(err)
	}, "only the status of its own controller's")
	w.startWriter(w.account(), Config{ProxyService: name("proxies")})
	w.expect(w.status("GatewayClass/inner"), "own[Accepted=Unknown/Pending]")
	w.patch("GatewayClass/inner", "{spec: {description: one}}")
	w.expect(w.status("GatewayClass/inner"), "own[Accepted=Unknown/Pending]")

	w.patch("GatewayClass/inner", `{status: {conditions: [{type: Accepted, status: "True", reason: Accepted, `+
		`message: "", observedGeneration: 2, lastTransitionTime: "2026-01-01T00:00:00Z"}]}}`, "status")
	w.patch("GatewayClass/inner", "{spec: {description: two}}")
	// One worker takes the classes in turn, so it has seen that change when the next class has its status.
	w.create("{kind: GatewayClass, metadata: {name: later}, spec: {controllerName: minato.io/gateway}}")
	w.expect(w.status("GatewayClass/later"), "own[Accepted=Unknown/Pending]")
	w.expect(w.status("GatewayClass/inner"), "own[Accepted=True/Accepted@2]")
	if writes := w.takeWrites(); slices.Contains(writes, "PATCH gatewayclasses/foreign/status") {
		t.Errorf("the class of another controller was written: %v", writes)
	}
}

func (w *world) expectRefusal(account kubernetes.Interface, text, reason string) {
	w.t.Helper()
	apiservertest.Eventually(w.t, func(ctx context.Context) string {
		u := parse(text)
		_, err := clientFor(account, u).Create(ctx, u, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
		if err == nil || !strings.Contains(err.Error(), reason) {
			return fmt.Sprintf("creating %s gives %v, want a refusal with %q", text, err, reason)
		}
		return ""
	})
}

func checkPolicy(w *world, account kubernetes.Interface) {
	const owner = "ownerReferences: [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: x, uid: x, " +
		"controller: true}]"
	service := func(name, spec string) string {
		return "{apiVersion: v1, kind: Service, metadata: {name: " + name + ", " + owner + "}, spec: {ports: [{port: 1}], " +
			spec + "}}"
	}
	for text, reason := range map[string]string{
		service("kube-dns", "type: ClusterIP"):                                  "belong to a Gateway",
		service("db", "type: LoadBalancer"):                                     "belong to a Gateway",
		service(frontName("x"), "type: LoadBalancer, selector: {a: b}"):         "without a selector",
		service(frontName("x"), "type: LoadBalancer, externalIPs: [192.0.2.1]"): "externalIPs",
		service(frontName("x"), "type: ExternalName, externalName: a.test"):     "is a LoadBalancer",
		"{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: {name: gateway-x, " + owner +
			", labels: {kubernetes.io/service-name: web}}}": "belong to a Gateway",
		"{kind: GatewayClass, metadata: {name: other}, spec: {controllerName: minato.io/gateway}}": "its own GatewayClass",
	} {
		w.expectRefusal(account, text, reason)
	}
	ctx := w.t.Context()
	web := must(account.CoreV1().Services("default").Get(ctx, "web", metav1.GetOptions{}))
	web.OwnerReferences = parse("{metadata: {" + owner + "}}").GetOwnerReferences()
	_, adopt := account.CoreV1().Services("default").Update(ctx, web, metav1.UpdateOptions{})
	_, describe := clientFor(account, object("GatewayClass/minato")).Patch(ctx, "minato", types.MergePatchType,
		[]byte(`{"spec":{"description":"x"}}`), metav1.PatchOptions{})
	for action, err := range map[string]error{"adopt a Service": adopt, "change the class": describe,
		"delete a Service": account.CoreV1().Services("default").Delete(ctx, "web", metav1.DeleteOptions{}),
		"delete a slice":   account.DiscoveryV1().EndpointSlices("default").Delete(ctx, "proxies", metav1.DeleteOptions{}),
	} {
		if err == nil || !strings.Contains(err.Error(), "minato may") {
			w.t.Errorf("%s: got %v, want a refusal by the policy", action, err)
		}
	}
}

func TestAGatewayBehindANodePortGetsTheConfiguredClass(t *testing.T) {
	fs := &serviceReconciler{cfg: Config{ProxyService: name("proxies"), LoadBalancerClass: "example.com/lan"}}
	class := fs.initialService(new(model.Snapshot), new(model.Gateway)).Spec.LoadBalancerClass
	if class == nil || *class != "example.com/lan" {
		t.Errorf("got the class %v", class)
	}
}
