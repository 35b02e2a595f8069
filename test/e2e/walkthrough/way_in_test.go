//go:build linux

package walkthrough

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const tenantObjects = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: dev}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: dev},
 roleRef: {kind: ClusterRole, name: edit}, subjects: [{kind: ServiceAccount, name: dev, namespace: shop}]}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: LoadBalancer, selector: {app: web}, ports: [
 {name: tcp, port: 7000}, {name: udp, port: 7000, protocol: UDP}, {name: sctp, port: 7000, protocol: SCTP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: local},
 spec: {type: NodePort, externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 7000}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: inner}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: door},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: door},
 spec: {parentRefs: [{name: door}], rules: [{backendRefs: [{name: inner, port: 80}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: on-node1, labels: {app: web}},
 spec: {nodeName: node1, serviceAccountName: dev, containers: [{name: web, image: nginx}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: on-node2, labels: {app: web}},
 spec: {nodeName: node2, serviceAccountName: dev, containers: [{name: web, image: nginx}]}}`

// A developer may edit namespace shop, and view namespace default. Her laptop has only the published ports.
func TestAServiceGetsALocalPortThroughTheAPI(t *testing.T) {
	t.Parallel()
	l := newLaptop(t, "nginx")
	l.kubectl(t, "-n shop apply -f -", tenantObjects)
	l.kubectl(t, "create rolebinding dev --clusterrole=view --serviceaccount=shop:dev", "")
	l.kubectl(t, "create service nodeport private --tcp=80", "")
	for _, p := range readyPods(t, l.w, "shop", "app=web", 2) {
		netnstest.ServeTCP(t, l.w.PodNetns(t, "shop", p.Name), p.Name, "0.0.0.0:7000")
		netnstest.ServeUDP(t, l.w.PodNetns(t, "shop", p.Name), p.Name, "0.0.0.0:7000")
	}
	dir := t.TempDir()
	dev, plugin := filepath.Join(dir, "dev"), filepath.Join(dir, "kubectl-minato")
	if err := os.Symlink(l.w.Minato, plugin); err != nil {
		t.Fatal(err)
	}
	l.w.Must(t, "cp", l.admin, dev)
	l.w.Kubectl(t, "config", "--kubeconfig", dev, "set-credentials", "dev", "--token",
		strings.TrimSpace(l.kubectl(t, "-n shop create token dev", "")))
	l.w.Kubectl(t, "config", "--kubeconfig", dev, "set-context", "--current", "--user", "dev", "--namespace", "shop")
	start := func(account, args string) *world.Terminal {
		return l.w.Terminal(t, "/", l.line(account, plugin+" "+args+" --url"))
	}
	run := func(account, args string) world.Result { return l.w.Shell("/", l.line(account, plugin+" "+args)) }
	l.kubectl(t, "-n shop wait --for=condition=Programmed --timeout=1m gateway/door", "")
	l.kubectl(t, "-n shop wait --for=jsonpath={.status.loadBalancer.ingress} --timeout=1m service/web", "")
	// reaches waits until 40 connections have all come to these pods, and to each of them.
	reaches := func(network, at string, pods ...string) (last netnstest.EchoReply) {
		t.Helper()
		poll.OKWithin(t, netTime, func() (err error) {
			seen := map[string]bool{}
			for range 40 {
				if last, err = netnstest.EchoWithShortTimeout(l.ns, network, at); err != nil {
					return err
				}
				seen[last.Name] = true
			}
			if len(seen) != len(pods) || !seen[pods[0]] {
				return fmt.Errorf("%s/%s reaches %v, want %v", at, network, seen, pods)
			}
			return nil
		})
		return last
	}

	web := start(dev, "service web --port 17000")
	web.Expect(t, netTime, `(?s)7000/sctp is left out.*http://127.0.0.1:17000\s+udp://127.0.0.1:17000`)
	reaches("tcp", "127.0.0.1:17000", "on-node1", "on-node2")
	reaches("udp", "127.0.0.1:17000", "on-node1", "on-node2")
	if _, err := netnstest.Echo(l.ns, "tcp", world.At(netnstest.InternetAddr, 17000)); err == nil {
		t.Error("the port is open beyond the loopback")
	}
	local := start(dev, "service local --node node2 --port 17001:7000")
	local.Expect(t, netTime, "http://127.0.0.1:17001")
	if got := reaches("tcp", "127.0.0.1:17001", "on-node2").Peer.String(); got != "172.30.0.1" {
		t.Errorf("under policy Local, the pod sees %s and not a client on the LAN", got)
	}
	start(dev, "service gateway/door --port 17002").Expect(t, netTime, "http://127.0.0.1:17002")
	poll.OKWithin(t, netTime, func() error { return l.curl("http://127.0.0.1:17002") })

	for args, want := range map[string]string{
		"service private -n default": "ask for the right to create services/connect",
		"service private":            "there is no Service shop/private; check",
		"service inner":              "only a ClusterIP",
		"service local --node node9": "no node node9",
		"service web --port 17000":   "choose another local port",
		"flows":                      "pods", // it looks for agents, as on any cluster
	} {
		if r := run(dev, args); r.Code() != 1 || !strings.Contains(r.Stderr, want) {
			t.Errorf("%s: exit code %d, and no %q in:\n%s", args, r.Code(), want, r.Output())
		}
	}
	logged := l.w.Must(t, "grep", "through the API.*shop:dev", filepath.Join(l.w.StateDir, "minato.log"))
	wantText(t, logged, `web/connect?port=7000&protocol=udp" status=101`)
	if strings.Contains(logged, "default/services/private") {
		t.Errorf("an account without the right can fill the log:\n%s", logged)
	}

	added := make(chan world.Result, 1)
	go func() { added <- l.w.Verb("node", "add") }()
	for ; len(added) == 0; time.Sleep(20 * time.Millisecond) { // Verb has a time limit
		if _, err := netnstest.Echo(l.ns, "tcp", "127.0.0.1:17000"); err != nil {
			t.Errorf("a connection has failed while a node was added: %v%s", err, web.Expect(t, netTime, `\n$`))
		}
	}
	wantText(t, (<-added).Output(), "added node3")

	// The administrator gets the instance's own answers.
	wantText(t, run(l.admin, "flows -v shop/web").Output(), "on-node1")
	wantText(t, run(l.admin, "status -v").Output(), "node2", "nftables")
	page := start(l.admin, "dashboard").Expect(t, netTime, `/\r?\n`)
	wantText(t, l.w.Shell("/", l.line("", "curl -s --noproxy '*' -H 'Impersonate-User: nobody' "+page+"/state")).Stdout,
		`"instance":"`+l.w.Name+`"`)
	wantText(t, l.w.OnLAN("kubectl", "get", "--raw", "/minato/backup").Stderr, "NotFound")
	wantText(t, l.w.OnLAN("kubectl", "get", "--raw", "/minato/profile/heap").Stderr, "NotFound")
	wantText(t, l.w.Verb("service", "web", "-n", "shop", "--url").Stderr, "kubectl minato service web -n shop")

	l.kubectl(t, "-n shop patch service web --patch-file /dev/stdin", `spec: {loadBalancerSourceRanges: [192.0.2.0/24]}`)
	closed := func(at string) {
		t.Helper()
		poll.OKWithin(t, netTime, func() error {
			if got, err := netnstest.Echo(l.ns, "tcp", at); err == nil {
				return fmt.Errorf("%s still reaches %s", at, got.Name)
			}
			return nil
		})
	}
	closed("127.0.0.1:17000")
	web.Expect(t, netTime, "loadBalancerSourceRanges of Service shop/web exclude")
	applyPolicy(t, l.w, "shop", "only-pods", "{podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}")
	closed("127.0.0.1:17001")
	local.Expect(t, netTime, "minato explain 172.30.0.12:")
}
