//go:build linux

package walkthrough

import (
	"bufio"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// tenantPod runs nginx on a node, in a new namespace. It answers with the name of that namespace.
const tenantPod = `
{apiVersion: v1, kind: Namespace, metadata: {name: TENANT}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: TENANT, name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeName: NODE
      terminationGracePeriodSeconds: 1
      containers:
      - name: nginx
        image: nginx:1.12
        command:
        - sh
        - -c
        - echo 'server { listen 80; return 200 TENANT; }' >/etc/nginx/conf.d/default.conf; nginx; exec sleep infinity
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
`

// tenants is a cluster in which the namespace blog has a pod on node1, and shop has one on node2. Services that are
// created in the same second count as older by name, so blog creates its Service first.
type tenants struct {
	*world.World
	t *testing.T
}

func startTenants(t *testing.T) tenants {
	w := tenants{world.Start(t, world.Config{Images: []string{"nginx:1.12"}, IPv4: "it names addresses"}), t}
	for namespace, node := range map[string]string{"blog": "node1", "shop": "node2"} {
		w.apply(strings.NewReplacer("TENANT", namespace, "NODE", node).Replace(tenantPod))
	}
	for _, namespace := range []string{"blog", "shop"} {
		w.Kubectl(t, "rollout", "status", "--namespace", namespace, "deployment/web")
	}
	return w
}

func (w tenants) apply(manifest string) {
	w.Kubectl(w.t, "apply", "-f", manifestWriter(w.t)("---\n"+manifest)) // kubectl takes a leading brace for JSON
}

func (w tenants) service(namespace, name, annotations, spec string) {
	w.apply(fmt.Sprintf("{apiVersion: v1, kind: Service, metadata: {namespace: %s, name: %s, annotations: {%s}}, "+
		"spec: {selector: {app: web}, %s}}", namespace, name, annotations, spec))
}

func (w tenants) balancerIP(namespace, name string) string {
	const path = "jsonpath={.status.loadBalancer.ingress[0].ip}"
	w.Kubectl(w.t, "wait", "--namespace", namespace, "service/"+name, "--for="+path)
	return w.Kubectl(w.t, "get", "--namespace", namespace, "service/"+name, "-o", path)
}

// awaitPage waits until a client gets a page. node is empty for a client on the LAN.
func (w tenants) awaitPage(node, at, want string) {
	w.t.Helper()
	poll.OKWithin(w.t, netTime, func() error {
		curl := []string{"curl", "-sS", "-m", "2", at}
		var r world.Result
		if node == "" {
			r = w.OnLAN(curl...)
		} else {
			r = w.OnNode(node, curl...)
		}
		if r.Stdout != want {
			return fmt.Errorf("%s answers %q, want %s", at, r.Output(), want)
		}
		return nil
	})
}

func (w tenants) await(command, pattern string) {
	w.t.Helper()
	awaitMatches(w.t, w.World, command, 1, "(?s)^.*"+pattern)
}

func TestANodePortAndAnExternalIPOfTwoNamespaces(t *testing.T) {
	t.Parallel()
	w := startTenants(t)
	const (
		external = "externalIPs: [172.30.0.11], ports: [{port: %d, targetPort: 80}]"
		nodePort = "type: NodePort, ports: [{port: 80, nodePort: %d}]"
	)
	for i, c := range []struct{ blog, shop, atNode2 string }{{external, nodePort, "shop"}, {nodePort, external, "blog"}} {
		port, name := 30000+i, fmt.Sprint("web", i)
		w.service("blog", name, "", fmt.Sprintf(c.blog, port))
		w.service("shop", name, "", fmt.Sprintf(c.shop, port))

		contested := fmt.Sprint("172.30.0.11:", port)
		taken := regexp.QuoteMeta(contested) + "/tcp belongs to Service blog/" + name + ", which is older"
		w.await("kubectl get events --namespace shop", "AddressTaken +service/"+name+" +"+taken)
		w.awaitPage("", contested, "blog")
		w.awaitPage("", fmt.Sprint("172.30.0.12:", port), c.atNode2)
		w.awaitPage("node1", fmt.Sprint("127.0.0.1:", port), c.atNode2)

		clusterIP := w.Kubectl(t, "get", "--namespace=shop", "service", name, "-o", "jsonpath={.spec.clusterIP}:{..port}")
		w.awaitPage("node1", clusterIP, "shop")
		w.await("explain -v "+name+".shop --from deploy/web --namespace blog", "verdict +delivered")

		w.await("status -v", taken)
		w.await("explain -v "+contested+" --from lan", "verdict +delivered.*blog/"+name+".*"+taken)
		w.await("flows -v", "blog/"+name+" +"+regexp.QuoteMeta(contested))
		if flows := w.Verb("flows", "-v", "--namespace", "shop", "svc/"+name).Output(); strings.Contains(flows, contested) {
			t.Errorf("the loser has flows at the contested address:\n%s", flows)
		}
	}
}

func TestTwoNamespacesWithOneSharingKey(t *testing.T) {
	t.Parallel()
	w := startTenants(t)
	const (
		key  = "metallb.io/allow-shared-ip: chart"
		spec = "type: LoadBalancer, externalTrafficPolicy: Local, ports: [{port: %d, targetPort: 80}]"
	)

	// They get separate addresses.
	w.service("blog", "web", key, fmt.Sprintf(spec, 80))
	w.service("shop", "web", key, fmt.Sprintf(spec, 81))
	shared, own := w.balancerIP("blog", "web"), w.balancerIP("shop", "web")
	if shared == own {
		t.Fatalf("both have %s", own)
	}
	w.awaitPage("", shared+":80", "blog")
	w.awaitPage("", own+":81", "shop")

	// On request they share one, and the younger Service learns that it gets no traffic.
	w.Kubectl(t, "annotate", "--namespace=shop", "service/web", "metallb.io/loadBalancerIPs="+shared)
	dark := "port 81/tcp gets no traffic at " + regexp.QuoteMeta(shared) + ", because node1 announces"
	w.await("kubectl get events --namespace shop", "NoTraffic +service/web +"+dark)
	w.await("explain --all --namespace shop", "shop/web.*"+strings.ReplaceAll(dark, " ", `\s+`))
	w.await("explain -v "+shared+":81 --from lan", `verdict +dropped.*older\s+Service\s+blog/web`)
	w.awaitPage("", shared+":80", "blog")

	// Direct server return serves both.
	for _, namespace := range []string{"blog", "shop"} {
		w.Kubectl(t, "annotate", "--namespace", namespace, "service/web", "minato.io/direct-server-return=true")
	}
	w.awaitPage("", shared+":81", "shop")
	w.awaitPage("", shared+":80", "blog")
	w.await("explain -v "+shared+":81 --from lan", `verdict +delivered.*node2 \(100%\)`)

	// So it does from a node without a pod.
	w.Kubectl(t, "label", "node", "node3", "edge=")
	w.apply(w.Verb("crds").Stdout)
	w.Kubectl(t, "wait", "--for=condition=Established", "customresourcedefinitions", "--all")
	w.apply(fmt.Sprintf(edgePool, shared))
	w.await("show announcements", regexp.QuoteMeta(shared)+" +node3 +edge")
	w.awaitPage("", shared+":81", "shop")
	w.awaitPage("", shared+":80", "blog")
	w.await("explain -v "+shared+":80 --from lan --probe", `verdict +delivered.*node3.*node1 \(100%\)`)
	for _, command := range []string{"explain --all --namespace shop", "status", "diff"} {
		commandsOf(t, w.World)(command)
	}
}

const edgePool = `
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb-system, name: edge},
 spec: {addresses: [%s/32]}}
---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {namespace: metallb-system, name: edge},
 spec: {nodeSelectors: [{matchLabels: {edge: ""}}]}}`

func TestConnectionsSurviveWhenTheirIPMovesToANewNode(t *testing.T) {
	testenv.SkipIfShort(t)
	w := startTenants(t)
	var ask []func() error
	for i := range 12 { // enough for the hash to choose the new node for some
		name := fmt.Sprint("web", i)
		w.service("blog", name, "", "type: LoadBalancer, ports: [{port: 80}]")
		at := w.balancerIP("blog", name) + ":80"
		w.awaitPage("", at, "blog")

		conn, err := w.Host.DialContext(t.Context(), "tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		replies := bufio.NewReader(conn)
		ask = append(ask, func() error {
			_ = conn.SetDeadline(time.Now().Add(netTime)) // Write fails too then
			fmt.Fprint(conn, "HEAD / HTTP/1.1\r\nHost: web\r\n\r\n")
			_, err := http.ReadResponse(replies, &http.Request{Method: http.MethodHead})
			return err
		})
	}
	askAll := func() {
		for i, f := range ask {
			if err := f(); err != nil {
				t.Fatalf("web%d: %v", i, err)
			}
		}
	}

	askAll()
	commandsOf(t, w.World)("node add")
	w.await("show announcements", `\d +node4 +\S+ +blog/web`)
	askAll()
}
