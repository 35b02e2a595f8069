//go:build linux

package walkthrough

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// TestExplainAgreesWithTheClient makes each connection for real, and then asks explain.
func TestExplainAgreesWithTheClient(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}, Images: []string{"busybox"},
		IPv4: "the pools have addresses of IPv4"})
	here, err := filepath.Abs(".")
	if err != nil {
		t.Fatal(err)
	}
	applyPoolCRDs(t, w)
	w.Kubectl(t, "apply", "-f", filepath.Join(here, "testdata/mistakes.yaml"))

	// The server has no page, so its error 404 is the sign of a delivered connection.
	signs := map[int]string{0: "404", 3: "refused", 4: "timed out|No route|Couldn't connect|Failed to connect", 5: "bad address"}
	const pod = "pod/client"
	for _, c := range []struct {
		to, from string
		code     int
		cause    string
	}{
		{"web:80", pod, 0, "verdict delivered: to "},
		{"172.30.0.220:80", "lan", 0, "announces 172.30.0.220"},
		{"wrong:80", pod, 3, "no program listens at port 80/tcp, only at 8080/tcp"},
		{"local:80", pod, 3, "the program listens only at 127.0.0.1:8080"},
		{"half:80", pod, 0, "in 1 of 2 pods, such as local,"},
		{"headless:80", pod, 3, "change the port of the connection to 8080"},
		{"alias:80", pod, 3, "translates no ports: connect to port 8080"},
		{"shop.example.org:80", pod, 0, "rewritten to web.default.svc.cluster.local"},
		{"legacy.example:80", pod, 0, "hostAliases"},
		{"localhost:3000", pod, 0, "the client's own pod"},
		{"localhost:8080", pod, 3, "always means the client itself"},
		{"web-0.headless:8080", pod, 5, `serviceName of StatefulSet web is "other"`},
		{"192.168.3.100:80", "lan", 4, "is outside the nodes' network"},
		{"172.30.0.210:80", "lan", 4, "allows only the interfaces wlan9"},
		{"172.30.0.99:80", "lan", 4, "no node has the address 172.30.0.99"},
	} {
		client := "kubectl exec client -- wget -qO- http://" + c.to
		if c.from == "lan" {
			client = "curl -fsS -m 2 http://" + c.to
		}
		poll.OKWithin(t, podTime, func() error { // until the pods run, and the nodes know all objects
			real, said := w.Shell("/", client), w.Shell("/", "minato explain -v "+c.to+" --from "+c.from)
			if !regexp.MustCompile(signs[c.code]).MatchString(real.Output()) || said.Code() != c.code ||
				!strings.Contains(strings.Join(strings.Fields(said.Stdout), " "), c.cause) {
				return fmt.Errorf("want exit code %d and %q\n%s: %s\n%s", c.code, c.cause, client, real.Output(), said.Output())
			}
			return nil
		})
	}

	// From outside, explain sees no sockets, and must say so.
	if r := w.Shell("/", "minato explain -v wrong:80 --kubeconfig "+w.Kubeconfig()); r.Err != nil ||
		!strings.Contains(r.Stdout, "not checked  whether a program listens") {
		t.Errorf("%v\n%s", r.Err, r.Output())
	}

	r := w.Shell("/", "minato explain --all")
	var found []string
	for _, m := range regexp.MustCompile(`(?m)^(broken|warning) +Service default/(\w+)`).FindAllStringSubmatch(r.Stdout, -1) {
		found = append(found, m[1]+" "+m[2])
	}
	if want := "broken misplaced, broken half, broken local, broken wrong, warning far"; r.Code() != 3 ||
		strings.Join(found, ", ") != want {
		t.Errorf("want %s and exit code 3, got %d:\n%s", want, r.Code(), r.Output())
	}
}
