//go:build linux

package walkthrough

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// untilShows waits until a line of shell prints a text.
func untilShows(t *testing.T, w *world.World, line, want string) {
	t.Helper()
	poll.OKWithin(t, podTime, func() error {
		if out := w.Shell("/", line).Output(); !strings.Contains(out, want) {
			return fmt.Errorf("%s does not show %q:\n%s", line, want, out)
		}
		return nil
	})
}

func TestAHostNodeWaitsForTheLANAndReportsAnotherSubnet(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	h := startHome(t, []string{"nginx"}, func(machine netns.NS) {
		netnstest.Shell(t, machine, "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0")
	}, "--lb-range", "192.168.3.110-192.168.3.119")
	w := h.w
	back := moveTo(homeMachine)
	defer w.Shell("/", back)
	w.Must(t, "sh", "-ec", "k run web --image=nginx --port=80; k expose pod web --type=LoadBalancer; "+
		"k create ingress web --rule='/*=web:80'")
	served := func() error { return h.onLaptop("http://192.168.3.110")().Err }
	poll.OKWithin(t, podTime, served)

	w.Must(t, "sh", "-ec", loseAddress)
	untilShows(t, w, "minato status -v || echo", "eth0 has no IPv4 address")
	w.Must(t, "sh", "-ec", back)
	poll.OKWithin(t, podTime, served)

	w.Must(t, "sh", "-ec", loseAddress+"; ip address add 192.168.7.5/24 dev eth0")
	const outside = "192.168.3.110 is outside the nodes' network 192.168.7.0/24"
	untilShows(t, w, "k describe service web", outside)
	untilShows(t, w, `out=$(minato status -v) || echo "$out"`, outside)
	untilShows(t, w, `out=$(minato explain -v 192.168.3.110:80 --from lan) || echo "$out"`, outside)
	untilShows(t, w, "k get ingress web", "192.168.7.5")

	w.Kill(t)
	w.Must(t, "sh", "-ec", loseAddress)
	started := make(chan world.Result, 1)
	go func() { started <- w.Verb("up", "--detach") }()
	untilShows(t, w, "minato status", "minato waits for the network")
	w.Must(t, "sh", "-ec", back)
	if r := <-started; r.Err != nil {
		t.Fatal(r.Output())
	}
	poll.OKWithin(t, podTime, served)
	untilShows(t, w, "minato status && echo all is well", "all is well")
}

func TestAProxyInTheEnvironmentAndAHostPort(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}, Images: []string{"nginx"}})
	l, err := w.Host.Listen(t.Context(), "tcp", "127.0.0.1:3128")
	if err != nil {
		t.Fatal(err)
	}
	var pulls atomic.Int32
	proxy := &http.Server{Handler: http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.Host == "10.200.0.1:443" {
			pulls.Add(1)
		} else {
			t.Errorf("the proxy is asked for %s", r.Host)
		}
		rw.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(rw, "the proxy")
	})}
	go proxy.Serve(l)
	defer proxy.Close()
	w.Must(t, "sh", "-ec", "minato down; https_proxy=http://127.0.0.1:3128 HTTP_PROXY=http://127.0.0.1:3128 minato up -d")
	w.Must(t, "sh", "-ec", `k create ingress web --rule='/*=web:80'; k run far --image=10.200.0.1/far
		k run web --image=nginx --port=80 --overrides='{"spec":{"nodeName":"node2","containers":[{"name":"web",
			"image":"nginx","ports":[{"containerPort":80,"hostPort":80}]}]}}'`)
	untilShows(t, w, "k exec web -- nginx -v && k logs web && k get --raw /api/v1/namespaces/default/pods/web/proxy/",
		"Welcome to nginx")
	poll.OKWithin(t, podTime, func() error {
		if pulls.Load() == 0 {
			return fmt.Errorf("containerd does not pull through the proxy")
		}
		return nil
	})

	const front = `echo "[$(k get endpointslice -A -l endpointslice.kubernetes.io/managed-by=minato-ingress ` +
		`-o jsonpath='{.items[0].endpoints[*].nodeName}')]"`
	untilShows(t, w, front, "[node1]")
	untilShows(t, w, "k describe pod web", "HostPortConflict")

	t.Log("with such a pod on every node, the Ingress's address still leads to the proxy")
	w.Must(t, "sh", "-ec", `k run twin --image=nginx --port=80 --overrides='{"spec":{"nodeName":"node1","containers":[
			{"name":"web","image":"nginx","ports":[{"containerPort":80,"hostPort":80}]}]}}'
		k wait --for=condition=Ready pod/twin --timeout=2m`)
	untilShows(t, w, front, "[node1 node2]")
	address := w.Kubectl(t, "get", "ingress", "web", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
	for _, node := range []string{"node1", "node2"} {
		poll.OKWithin(t, netTime, func() error {
			for range 20 {
				out := w.OnNode(node, "curl", "-sI", "http://"+net.JoinHostPort(strings.TrimSpace(address), "80")).Output()
				if !strings.Contains(out, "Server: minato") {
					return fmt.Errorf("%s gets:\n%s", node, out)
				}
			}
			return nil
		})
	}

	w.Kubectl(t, "delete", "pod", "twin", "--now")
	untilShows(t, w, front, "[node1]")
	w.Kubectl(t, "delete", "pod", "web", "--now")
	untilShows(t, w, front, "[node1 node2]")
}
