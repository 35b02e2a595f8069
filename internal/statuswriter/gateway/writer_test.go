package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// The steps share one API, and each leaves its objects to the next ones.
func TestWriterWithAProxyOnEachNode(t *testing.T) {
	w := newWorld(t, true)
	for i := 1; i <= 2; i++ {
		w.create(fmt.Sprintf("{apiVersion: v1, kind: Node, metadata: {name: node%d}, status: {addresses: "+
			"[{type: InternalIP, address: 172.30.0.1%[1]d}], conditions: [{type: Ready, status: 'True'}]}}", i))
	}
	w.create(webService)
	stop := w.startWriter(w.server.PrivilegedConfig(), Config{})
	for _, step := range []func(*world){firstGateway, routes, listenerSets, policies, streams, foreignEdits, addresses,
		takenName, parameters, internalGateway, endOfFronts} {
		step(w)
	}

	t.Log("a new process whose proxies have not started writes nothing but what changes")
	w.expect(w.status("Gateway/shop"), "own["+working, "http[kinds=2 routes=1 ", "!@")
	stop()
	w.takeWrites()
	w.setProxy("node1", "starts")
	w.setProxy("node2", "starts")
	w.create("{apiVersion: v1, kind: Service, metadata: {name: standby}, spec: {ports: [{port: 1}]}}")
	w.startWriter(w.server.PrivilegedConfig(), Config{})
	w.create(routeYAML("HTTPRoute", "last", "{name: shop}"))
	w.delete("Service/standby")
	w.expect(w.status("HTTPRoute/last"), attached)
	w.expect(w.status("Gateway/shop"), "http[kinds=2 routes=2 ")
	got := w.takeWrites()
	slices.Sort(got)
	if want := []string{"PATCH gateways/shop/status", "PATCH httproutes/last/status"}; !slices.Equal(got, want) {
		t.Errorf("the writes are %q, want %q", got, want)
	}
}

func firstGateway(w *world) {
	w.expect(w.status("GatewayClass/minato"), "Accepted=True/Accepted", "finalizers=0", "{TCPRoute}", "!Mesh", "!@")
	w.create(gatewayYAML("shop", http80+", allowedListeners: {namespaces: {from: Same}}, infrastructure: {"+
		"labels: {team: a, gateway.networking.k8s.io/gateway-name: other}, annotations: {note: b}}"))
	w.expect(w.status("GatewayClass/minato"), "finalizers=1")
	w.expect(w.status("Gateway/shop"), "own[Accepted=True/Accepted Programmed=False/Pending", "IPAddress=192.0.2.99;")
	w.expect(w.front("shop"), "LoadBalancer/Local", "tcp-80>28000/nodePort=false", "team:a", "note:b",
		"gateway-name:shop", "gateway-class-name:minato", "slices=0")

	w.setProxy("node1", "listens")
	w.expect(w.status("Gateway/shop"), "own["+working, "sets=0", "http[kinds=2 routes=0 Accepted=True", "!Pending", "!@")
	w.expect(w.front("shop"), "172.30.0.11:28000@node1/ready=true", "!node2")
	w.setProxy("node2", "listens")
	w.expect(w.front("shop"), "@node1", "@node2")

	before, _ := get[anyObject](w, "Gateway/shop")
	w.patch("Gateway/shop", "{spec: {infrastructure: null}}")
	w.expect(w.front("shop"), "!team", "!note", "gateway-name:shop")
	w.expect(w.status("Gateway/shop"), "own["+working, "!@")
	after, _ := get[anyObject](w, "Gateway/shop")
	for i, c := range before.Status.Conditions {
		if now := after.Status.Conditions[i]; now.Type != c.Type || !now.LastTransitionTime.Equal(&c.LastTransitionTime) {
			w.t.Errorf("condition %v has become %v", c, now)
		}
	}
}

func foreignCondition(kind string, generation int) string {
	return fmt.Sprintf("{type: %s, status: 'False', reason: Foreign, message: '', observedGeneration: %d, "+
		"lastTransitionTime: '2020-01-01T00:00:00Z'}", kind, generation)
}

func routes(w *world) {
	const ours = "minato.io/gateway:"
	w.create("{kind: GatewayClass, metadata: {name: inner}, spec: {controllerName: minato.io/gateway}}",
		"{kind: Gateway, metadata: {name: inner}, spec: {gatewayClassName: inner, "+http80+"}}",
		gatewayYAML("second", http80))
	w.expect(w.front("second"), "tcp-80>28001") // so the writer knows the Gateway inner too
	w.create(routeYAML("HTTPRoute", "shop", "{name: shop}, {name: second}, {name: inner}, {name: foreign}"))
	w.expect(w.status("HTTPRoute/shop"), ours+"shop"+attached, ours+"second"+attached, "!inner", "!foreign")
	w.expect(w.status("Gateway/second"), "routes=1")

	add := func(at, value string) string { return "{op: add, path: /status/" + at + "/-, value: " + value + "}" }
	entry := func(controller, parent string) string {
		return add("parents", fmt.Sprintf("{controllerName: %s, parentRef: {name: %s}, conditions: [%s]}", controller, parent,
			foreignCondition("Accepted", 1)))
	}
	w.patch("HTTPRoute/shop", "["+strings.Join([]string{entry("example.com/other", "foreign"),
		entry("minato.io/gateway", "inner"), entry("minato.io/gateway", "gone"),
		add("parents/0/conditions", foreignCondition("example.com/Audited", 1)),
		add("parents/0/conditions", foreignCondition("PartiallyInvalid", 1))}, ",")+"]", "status")
	w.patch("HTTPRoute/shop", "[{op: remove, path: /spec/parentRefs/1}]")
	w.expect(w.status("HTTPRoute/shop"), "example.com/other:foreign[Accepted=False/Foreign@1]",
		ours+"inner[Accepted=False/Foreign@1]", "!second", "!gone",
		ours+"shop[Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs example.com/Audited=False/Foreign@1]")
	w.expect(w.status("Gateway/second"), "routes=0")
	w.expect(w.status("Gateway/inner"), "Accepted=Unknown")
	w.expect(w.front("inner"), "exists=false")

	w.patch("Gateway/second", "["+add("conditions", foreignCondition("example.com/Audited", 1))+","+
		add("listeners/0/conditions", foreignCondition("example.com/Checked", 1))+
		", {op: replace, path: /status/listeners/0/attachedRoutes, value: 7}]", "status")
	w.expect(w.status("Gateway/second"), "routes=0", "Audited=False", "Checked=False")
}

func listenerSets(w *world) {
	set := func(name, gateway string) string {
		return fmt.Sprintf("{kind: ListenerSet, metadata: {name: %s}, spec: {parentRef: {name: %s}, "+
			"listeners: [{name: more, port: 8080, protocol: HTTP}]}}", name, gateway)
	}
	w.create(set("extra", "shop"), set("refused", "second"),
		routeYAML("GRPCRoute", "rpc", "{kind: ListenerSet, name: extra}"))
	w.expect(w.status("ListenerSet/extra"), "own["+working, "more[kinds=2 routes=1 ", "!Pending", "!@")
	w.expect(w.status("ListenerSet/refused"), "own[Accepted=False/NotAllowed Programmed=False/NotAllowed]")
	w.expect(w.status("GRPCRoute/rpc"), "extra"+attached)
	w.expect(w.status("Gateway/shop"), "sets=1", "!more")
	w.expect(w.front("shop"), "tcp-80>28000", "tcp-8080>28002", "slices=2")

	w.delete("ListenerSet/extra")
	w.expect(w.front("shop"), "!8080", "slices=1")
	w.expect(w.status("GRPCRoute/rpc"), "!extra")
	w.create(set("extra", "shop"))
	w.expect(w.front("shop"), "tcp-8080>28003") // a freed port is used last
	w.expect(w.status("ListenerSet/extra"), "own["+working, "routes=1", "!Pending")
	w.expect(w.status("GRPCRoute/rpc"), "extra"+attached)
}

func policies(w *world) {
	w.create("{kind: BackendTLSPolicy, metadata: {name: web}, spec: {targetRefs: [{group: '', kind: Service, " +
		"name: web}], validation: {hostname: web.test, wellKnownCACertificates: System}}}")
	w.expect(w.status("BackendTLSPolicy/web"), "minato.io/gateway:shop"+attached)
	w.patch("BackendTLSPolicy/web", "{spec: {targetRefs: [{group: '', kind: Service, name: unused}]}}")
	w.expect(w.status("BackendTLSPolicy/web"), "!shop")
}

func streams(w *world) {
	w.create(gatewayYAML("db", "listeners: [{name: sql, port: 5432, protocol: TCP}]"),
		routeYAML("TCPRoute", "db", "{name: db}"))
	w.expect(w.status("TCPRoute/db"), "db"+attached)
	w.expect(w.front("db"), "LoadBalancer/Cluster", "slices=1",
		`{"tcp-5432":[{"namespace":"default","service":"web","port":80,"weight":1}]}`)
	w.expect(w.status("Gateway/db"), "own["+working, "sql[kinds=1 routes=1 ")
	w.patch("Gateway/db", "[{op: add, path: /spec/listeners/-, value: {name: http, port: 80, protocol: HTTP}}]")
	w.expect(w.front("db"), "LoadBalancer/Local", "slices=2")
	w.patch("Gateway/db", "[{op: remove, path: /spec/listeners/1}]")
	w.delete("TCPRoute/db")
	w.expect(w.front("db"), "LoadBalancer/Cluster", "slices=0")
	w.expect(w.status("Gateway/db"), "own["+working, "sql[kinds=1 routes=0 ", "!@")
}

func foreignEdits(w *world) {
	for _, kind := range []string{"ClusterIP", "NodePort", "ExternalName, externalName: a.test"} {
		w.patch("Service/"+frontName("shop"), "{spec: {type: "+kind+"}}")
		w.expect(w.front("shop"), "LoadBalancer/Local", "!nodePort=true", "PreferDualStack")
	}
	front := "Service/" + frontName("second")
	w.patch(front, "{metadata: {labels: {mine: x, gateway.networking.k8s.io/gateway-name: null}}, "+
		"spec: {selector: {a: b}, externalTrafficPolicy: Cluster, "+
		"ports: [{name: tcp-80, port: 80, targetPort: 28000}, {name: x, port: 81}]}}")
	w.expect(w.front("second"), "/Local selector=0", "mine:x", "gateway-name:second", "tcp-80>28001", "!x>")
	w.expect(w.front("shop"), "tcp-80>28000", "172.30.0.11:28000") // its port was contested
	w.patch(front, "{metadata: {annotations: {minato.io/prefer-last-address: null}}}")
	w.expect(w.front("second"), "prefer-last-address:true")

	slice := "EndpointSlice/" + frontName("second") + "-tcp-80-ipv4-0"
	w.patch(slice, `{metadata: {annotations: {minato.io/shares: '{"x":[]}'}}, endpoints: []}`)
	w.expect(w.front("second"), "@node1", `!"x"`)
	w.delete(slice)
	w.expect(w.front("second"), "@node1")
	w.delete(front)
	w.expect(w.front("second"), "exists=true", "tcp-80>28001", "172.30.0.11:28001")
	w.expect(w.status("Gateway/second"), "own["+working)
}

func addresses(w *world) {
	long := strings.Repeat("a.", 126) + "a"
	w.create(gatewayYAML(long, http80+", addresses: [{value: 192.0.2.7}, {value: 198.51.100.1}]"))
	w.expect(w.status("Gateway/"+long), "Accepted=True/Accepted Programmed=False/AddressNotUsable", "!IPAddress")
	w.patch("Gateway/"+long, "{spec: {addresses: [{value: 198.51.100.1}]}}")
	w.expect(w.status("Gateway/"+long), "Programmed=False/AddressNotUsable", "!IPAddress", "!@")
	w.patch("Gateway/"+long, "{spec: {addresses: [{value: 192.0.2.7}]}}")
	w.expect(w.status("Gateway/"+long), "own["+working, "IPAddress=192.0.2.7;")
	w.patch("Gateway/"+long,
		"{spec: {infrastructure: {annotations: {service.kubernetes.io/topology-mode: a, "+
			"service.kubernetes.io/topology-aware-hints: b}}}}")
	w.expect(w.status("Gateway/"+long), "Programmed=False/NoResources", "IPAddress=192.0.2.7;") // the API refuses it
	w.expect(w.front(long), "@node1")
	w.delete("Gateway/" + long)
	w.expect(w.front(long), "exists=false", "slices=0")
}

func takenName(w *world) {
	w.create("{apiVersion: v1, kind: Service, metadata: {name: "+frontName("late")+"}, spec: {ports: [{port: 1}]}}",
		gatewayYAML("late", http80))
	w.expect(w.status("Gateway/late"), "Programmed=False/NoResources")
	w.patch("Gateway/late", "{spec: {addresses: [{type: Hostname, value: a.test}]}}")
	w.expect(w.status("Gateway/late"), "Accepted=False/UnsupportedAddress")
	w.expect(w.front("late"), "exists=true ClusterIP", "slices=0", "labels=map[]")
	w.patch("Gateway/late", "{spec: {addresses: null}}")
	w.delete("Service/" + frontName("late"))
	w.expect(w.status("Gateway/late"), "own["+working)
}

// parameters follows a ConfigMap through the real watch. The Service, and with it the address, outlasts all mistakes.
func parameters(w *world) {
	w.create(gatewayYAML("tuned", http80), "{apiVersion: v1, kind: ConfigMap, metadata: {name: p}}")
	w.expect(w.status("Gateway/tuned"), "own["+working)
	before, _ := get[corev1.Service](w, "Service/"+frontName("tuned"))
	w.takeWrites()
	w.patch("Gateway/tuned", "{spec: {infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: p}}}}")
	w.expect(w.status("Gateway/tuned"), "own["+working, "!@")
	if writes := strings.Join(w.takeWrites(), ", "); strings.Contains(writes, "endpointslices/"+frontName("tuned")) {
		w.t.Errorf("the Gateway has stopped while its ConfigMap was read: %q", writes)
	}
	w.patch("ConfigMap/p", "{data: {ssl-protocols: TLS13}}")
	w.expect(w.status("Gateway/tuned"), "Accepted=False/InvalidParameters")
	w.patch("ConfigMap/p", "{data: {ssl-protocols: TLSv1.3}}")
	w.expect(w.status("Gateway/tuned"), "own["+working)
	w.delete("ConfigMap/p")
	w.expect(w.status("Gateway/tuned"), "Accepted=False/InvalidParameters")
	w.expect(w.front("tuned"), "exists=true", "slices=0")
	if after, _ := get[corev1.Service](w, "Service/"+frontName("tuned")); after.UID != before.UID {
		w.t.Error("the Service was made anew")
	}
	w.delete("Gateway/tuned")
	w.expect(w.front("tuned"), "exists=false")
}

const (
	internalMap = "{apiVersion: v1, kind: ConfigMap, metadata: {name: internal}, data: {block-external-access: 'true'}}"
	internalRef = "infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: internal}}"
)

// internalGateway leaves its Gateway, so that the next leader must start without making it a LoadBalancer.
func internalGateway(w *world) {
	front, status, service := w.front("rpc"), w.status("Gateway/rpc"), "Service/"+frontName("rpc")
	block := func(value string) { w.patch("ConfigMap/internal", "{data: {block-external-access: '"+value+"'}}") }
	w.create(gatewayYAML("rpc", http80+", "+internalRef))
	w.expect(status, "Accepted=False/InvalidParameters")
	w.expect(front, "exists=false")
	w.create(internalMap)
	w.expect(front, "exists=true ClusterIP/ ")
	created, _ := get[corev1.Service](w, service)
	serves := func() {
		w.t.Helper()
		w.expect(front, "ClusterIP/ ", "@node1/ready=true/for=[{node1}]", "!source-ranges")
		w.expect(status, "own["+working, "IPAddress="+created.Spec.ClusterIP+";", "!192.0.2.", "!@")
	}
	stops := func(kind, condition string) {
		w.t.Helper()
		w.expect(status, condition)
		w.expect(front, kind, "slices=0")
	}
	serves()

	w.t.Log("mistakes stop it, and give it no load balancer")
	block("yes")
	stops("ClusterIP/", "Accepted=False/InvalidParameters")
	block("true")
	serves()
	w.patch("Gateway/rpc", "{spec: {addresses: [{value: 192.0.2.8}]}}")
	stops("ClusterIP/", "Accepted=False/InvalidParameters")
	w.patch("Gateway/rpc", "{spec: {addresses: null}}")
	w.patch(service, "{spec: {externalIPs: [198.51.100.1]}}")
	stops("ClusterIP/", "Programmed=False/NoResources")
	w.patch(service, "{metadata: {ownerReferences: null}, spec: {externalIPs: null}}") // as from a backup
	serves()
	w.patch(service, "{spec: {type: NodePort}}")
	serves()

	w.t.Log("it gets a load balancer, which leads nowhere while the API refuses the change back")
	annotate := func(all string) { w.patch("Gateway/rpc", "{spec: {infrastructure: {annotations: {"+all+"}}}}") }
	annotate(corev1.AnnotationLoadBalancerSourceRangesKey + ": 192.0.2.0/24")
	block("false")
	w.expect(front, "LoadBalancer/Local", "nodePort=false", "source-ranges")
	w.expect(status, "own["+working, "IPAddress=192.0.2.")
	annotate("service.kubernetes.io/topology-mode: a, service.kubernetes.io/topology-aware-hints: b")
	w.expect(status, "Programmed=False/NoResources")
	block("true")
	stops("LoadBalancer/", "Programmed=False/NoResources")
	public, _ := get[corev1.Service](w, service)
	annotate("service.kubernetes.io/topology-mode: null, service.kubernetes.io/topology-aware-hints: null")
	serves()

	released := public.Status.LoadBalancer.Ingress[0].IP
	w.create(gatewayYAML("heir", http80+", addresses: [{value: "+released+"}]"))
	w.expect(w.status("Gateway/heir"), "own["+working, "IPAddress="+released+";")
}

func endOfFronts(w *world) {
	w.patch("Gateway/late", "{spec: {listeners: [{name: http, port: 80, protocol: example.com/unknown}]}}")
	w.expect(w.status("Gateway/late"), "Accepted=False/ListenersNotValid", "IPAddress=", "http[kinds=0 ")
	w.expect(w.front("late"), "exists=true", "slices=0")
	w.patch("Gateway/late", "{spec: {addresses: [{type: Hostname, value: a.test}]}}")
	w.expect(w.status("Gateway/late"), "Accepted=False/UnsupportedAddress")
	w.expect(w.front("late"), "exists=true", "slices=0")

	before, _ := get[corev1.Service](w, "Service/"+frontName("db"))
	w.patch("Gateway/db", "{spec: {gatewayClassName: inner}}")
	w.patch("Gateway/second", "{spec: {gatewayClassName: missing}}")
	w.expect(w.front("second"), "exists=false", "slices=0")
	w.expect(w.status("Gateway/second"), "own[Accepted=False/Pending Programmed=False/Pending", "!IPAddress", "!http[")
	w.expect(w.status("ListenerSet/refused"), "own[Accepted=False/ParentNotAccepted Programmed=False/ParentNotAccepted]")
	if after, _ := get[corev1.Service](w, "Service/"+frontName("db")); after.ResourceVersion != before.ResourceVersion {
		w.t.Errorf("the Service of a Gateway of other pods has become %v", after)
	}
}

func TestRestoringTheTypeOfAServiceRestoresItsSourceRanges(t *testing.T) {
	w := newWorld(t, true)
	w.startWriter(w.server.PrivilegedConfig(), Config{})
	w.create(gatewayYAML("shop", http80))
	w.expect(w.front("shop"), "LoadBalancer/Local")
	service := "Service/" + frontName("shop")

	// The writer has seen the ranges once it has reverted the policy.
	w.patch(service, "{spec: {loadBalancerSourceRanges: [198.51.100.0/24], externalTrafficPolicy: Cluster}}")
	w.expect(w.front("shop"), "LoadBalancer/Local")
	w.patch(service, "{spec: {type: ClusterIP, loadBalancerSourceRanges: null}}")
	w.expect(w.front("shop"), "LoadBalancer/Local")

	if svc, _ := get[corev1.Service](w, service); len(svc.Spec.LoadBalancerSourceRanges) != 1 {
		t.Errorf("the source ranges are %v", svc.Spec.LoadBalancerSourceRanges)
	}
}
