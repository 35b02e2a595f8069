//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

func TestAFirewallIsReloadedAndThenDrops(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--host"}, Images: []string{"nginx"}, IPv4: "the rules are of IPv4"})
	w.Kubectl(t, "run", "web", "--image=nginx", "--port=80", "--overrides",
		`{"spec":{"containers":[{"name":"web","image":"nginx","imagePullPolicy":"Never",`+
			`"ports":[{"containerPort":80,"hostPort":8080}]}]}}`)
	w.Kubectl(t, "expose", "pod", "web", "--type=NodePort", "--port=80")
	w.Kubectl(t, "wait", "pod/web", "--for=condition=Ready", "--timeout=50s")
	nodePort := world.At(netnstest.HostAddr,
		w.Kubectl(t, "get", "service", "web", "-o", "jsonpath={.spec.ports[0].nodePort}"))
	pod := w.PodNetns(t, "default", "web")

	netnstest.Shell(t, w.Host, "nft flush ruleset; ip address del 10.96.0.10/32 dev lo")
	poll.OKWithin(t, 15*time.Second, func() error {
		for _, to := range []string{nodePort, netnstest.HostAddr + ":8080"} {
			if _, err := netnstest.TryRun(w.Topology.Internet, "curl", "-sSm2", "--noproxy", "*", to); err != nil {
				return err
			}
		}
		_, err := netnstest.TryRun(pod, "dig", "+time=1", "+tries=1", "@10.96.0.10", "web.default.svc.cluster.local")
		return err
	})

	netnstest.Run(t, w.Host, "nft", "table inet office { chain wall { type filter hook forward priority 0; drop; }; }")
	const cause = "rule 1 of the chain wall of the nftables table inet office"
	for _, command := range [][]string{{"status", "-v"}, {"doctor"}, {"explain", "-v", "--from", "lan", nodePort}} {
		poll.OKWithin(t, 15*time.Second, func() error {
			r := w.Verb(command...)
			if r.Code() == 0 && command[0] != "explain" ||
				!strings.Contains(strings.Join(strings.Fields(r.Output()), " "), cause) {
				return fmt.Errorf("%s ends with %d:\n%s", command[0], r.Code(), r.Output())
			}
			return nil
		})
	}
	netnstest.Run(t, w.Host, "nft", "delete table inet office")
	poll.OKWithin(t, 15*time.Second, func() error { return w.Verb("status").Err })
}
