//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

func TestPodsReachTheUsersMachineByName(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, mode := range []string{"--nodes=1", "--host"} {
		t.Run(mode, func(t *testing.T) {
			w := world.Start(t, world.Config{Images: []string{"busybox"}, Up: []string{mode}})
			netnstest.ServeTCP(t, w.Host, "database", "[::]:5432")
			netnstest.ServeTCP(t, w.Host, "private", "127.0.0.1:5433")
			w.Kubectl(t, "run", "app", "--image=busybox", "--", "sleep", "infinity")
			w.Kubectl(t, "create", "service", "externalname", "db", "--external-name=host.minato.internal")
			await := func(line, want string) {
				t.Helper()
				poll.OKWithin(t, podTime, func() error {
					if out := w.Shell("/", line).Output(); !strings.Contains(out, want) {
						return fmt.Errorf("%s: want %q:\n%s", line, want, out)
					}
					return nil
				})
			}
			for _, name := range []string{"host.minato.internal", "db"} {
				await("kubectl exec app -- nc -w 5 "+name+" 5432", "database")
				await("kubectl exec app -- nc -w 5 "+name+" 5433", "refused")
				explain := "minato explain -v " + name + ":5432 --from pod/app"
				await(explain, "delivered")
				await(explain+" --kubeconfig "+w.Kubeconfig(), ":5432/tcp") // it has found an address
			}
			w.Kubectl(t, "run", "own", "--image=busybox", `--overrides={"spec":{"dnsPolicy":"Default"}}`, "--", "sleep", "999")
			await("minato explain -v host.minato.internal:5432 --from pod/own", "set dnsPolicy: ClusterFirst")

			w.Kubectl(t, "-n", "kube-system", "create", "configmap", "coredns", "--from-literal=Corefile="+
				".:53 {\nkubernetes cluster.local\nhosts {\n192.0.2.7 host.minato.internal\nfallthrough\n}\n}")
			await("kubectl exec app -- nslookup host.minato.internal.", "192.0.2.7")
		})
	}
}
