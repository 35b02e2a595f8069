//go:build linux

package walkthrough

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/databases"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

func startDatabases(t *testing.T) (*world.World, databases.Cluster) {
	w := world.Start(t, world.Config{Images: []string{databases.Image}})
	c := databases.Cluster{Kubectl: w.Kubectl}
	c.Start(t, manifestWriter(t))
	return w, c
}

func manifestWriter(t *testing.T) func(manifest string) (file string) {
	return func(manifest string) string {
		file := filepath.Join(t.TempDir(), "pods.yaml")
		if err := os.WriteFile(file, []byte(manifest), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
}

// commandsOf returns a function that runs a command of minato, which must succeed.
func commandsOf(t *testing.T, w *world.World) func(args string) {
	return func(args string) {
		if r := w.Verb(strings.Fields(args)...); r.Err != nil {
			t.Fatalf("%s: %v\n%s", args, r.Err, r.Output())
		}
	}
}

// awaitMatches waits until the output of a command of minato matches a pattern a number of times.
func awaitMatches(t *testing.T, w *world.World, command string, times int, pattern string) {
	t.Helper()
	poll.OKWithin(t, netTime, func() error {
		out := w.Verb(strings.Fields(command)...).Output()
		if n := len(regexp.MustCompile(pattern).FindAllString(out, -1)); n != times {
			return fmt.Errorf("%s matches %q %d times, want %d:\n%.3000s", command, pattern, n, times, out)
		}
		return nil
	})
}

func TestADrainTimeoutMovesTheClientsOfDatabases(t *testing.T) {
	testenv.SkipIfShort(t)
	w, c := startDatabases(t)
	w.Kubectl(t, "-n", "plain", "annotate", "service", "db", "minato.io/drain-timeout=30")
	c.MoveLabel(t)
	const invalid = `annotation minato.io/drain-timeout is ignored: "30" is not a duration`
	awaitMatches(t, w, "kubectl -n plain events --for=service/db", 1, invalid)
	awaitMatches(t, w, "explain --all -n plain", 1, invalid)

	const explain = "explain -v db:5432 --from pod/clients -n "
	awaitMatches(t, w, "flows -v svc/drained/db", 100,
		`drained/first-\S+ +ended .* ago because of minato.io/drain-timeout`)
	awaitMatches(t, w, explain+"drained", 2, `node1 has recently ended 50 connections to \S+ of pod drained/first-`)
	awaitMatches(t, w, explain+"plain", 2, "node1 still forwards 50 connections .* would end such connections")
	const metric = `minato_connections_ended_total{reason="drain_timeout"} 100`
	if out := w.OnNode("node1", "curl", "-s", "127.0.0.1:10249/metrics").Output(); !strings.Contains(out, metric) {
		t.Errorf("the metrics lack %s:\n%s", metric, out)
	}

	w.Kubectl(t, "-n", "plain", "annotate", "--overwrite", "service", "db", "minato.io/drain-timeout=1h")
	awaitMatches(t, w, "flows -v svc/plain/db", 100, `no longer an endpoint; minato ends it in (1h|5\dm)`)
	c.ExpectOpen(t, "a long timeout was set")
	w.Kubectl(t, "-n", "plain", "annotate", "--overwrite", "service", "db", "minato.io/drain-timeout=0s")
	awaitMatches(t, w, "kubectl -n plain exec clients -- cat /tmp/ended", 100, "\n")
}

func TestOnlyADeadNodeEndsConnectionsByDefault(t *testing.T) {
	testenv.SkipIfShort(t)
	w, c := startDatabases(t)
	minato := commandsOf(t, w)
	const longerThanSilence = 35 * time.Second
	c.RollOut(t)

	minato("up --detach --replace")
	c.ExpectOpen(t, "a restart")

	minato("node pause-agent node3")
	time.Sleep(longerThanSilence)
	minato("node start node3")
	c.ExpectOpen(t, "a paused agent")

	w.Kill(t)
	time.Sleep(longerThanSilence)
	minato("up --detach")
	c.ExpectOpen(t, "an outage of the API, the kubelets and the agents")

	lan := netns.FromPath(filepath.Join(netns.Dir, w.Name+"-lan"))
	netnstest.Shell(t, lan,
		"bridge link set dev p-node3 state 0; sleep 15; bridge link set dev p-node3 state 3")
	time.Sleep(longerThanSilence - 15*time.Second)
	c.ExpectOpen(t, "a link was down for 15 s")

	c.MoveLabel(t)
	c.KillNode(t, func() { minato("node kill node3") })
	awaitMatches(t, w, "flows -v svc/plain/db", 100, `ended .* because the backend's node is dead`)
}

const tcpRouteToWeb = `---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: minato, listeners: [{name: tcp, port: 8000, protocol: TCP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: TCPRoute, metadata: {name: web},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`

func TestDeletingATCPRouteOrItsGatewayResetsItsConnections(t *testing.T) {
	testenv.SkipIfShort(t)
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}, Images: []string{"nginx"}})
	w.Kubectl(t, "run", "web", "--image=nginx", "--port=80", "--expose")

	for _, object := range []string{"tcproute/web", "gateway/edge"} {
		w.Kubectl(t, "apply", "-f", manifestWriter(t)(tcpRouteToWeb))
		var conn net.Conn
		poll.OKWithin(t, podTime, func() (err error) {
			ip := w.Kubectl(t, "get", "gateway", "edge", "-o", "jsonpath={.status.addresses[0].value}")
			conn, err = w.Host.DialContext(t.Context(), "tcp", net.JoinHostPort(strings.TrimSpace(ip), "8000"))
			return err
		})
		defer conn.Close()

		// nginx waits a minute for a request, and then closes the connection without a reset.
		w.Kubectl(t, "delete", object)
		_ = conn.SetDeadline(time.Now().Add(50 * time.Second))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("after the deletion of %s, the idle client gets %v", object, err)
		}
	}
}
