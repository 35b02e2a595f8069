//go:build linux

package walkthrough

import (
	"context"
	"regexp"
	"testing"
	"time"

	"minato/test/kit/balancing"
	"minato/test/kit/load"
	"minato/test/kit/world"
)

// While a DaemonSet is rolled over, or a node is stopped, every client on the LAN is answered, by every kind of
// address.
func TestNoConnectionIsLostWhenPodsAndNodesGo(t *testing.T) {
	w := balancing.Start(t)
	w.Deploy(t, "web")
	t.Run("HealthChecks", func(t *testing.T) {
		port := w.Kubectl(t, "get", "service", "web-local", "-o", "jsonpath={.spec.healthCheckNodePort}")
		for n := 1; n <= 3; n++ { // whichever node announces the address
			url := "http://" + world.At(world.Default().Node(n), port)
			if code := w.Must(t, "curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", url); code != "200" {
				t.Errorf("%s answers %s", url, code)
			}
		}
	})
	announcer := regexp.MustCompile(`(?m)^172\S+\s+(\S+)\s.*default/web-local`).FindStringSubmatch(
		w.Verb("show", "announcements").Stdout)[1]
	verb := func(args ...string) {
		if r := w.Verb(append([]string{"node"}, args...)...); r.Err != nil {
			t.Fatalf("%v\n%s", r.Err, r.Output())
		}
	}
	for _, step := range []struct {
		name string
		do   func()
	}{
		{"RollingUpdate", func() { w.Restart(t, "web") }}, // without preStop hooks
		{"Stop", func() { verb("stop", announcer) }},
		{"Start", func() { verb("start", announcer) }},
	} {
		t.Run(step.name, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			loads := map[balancing.Kind]*load.Load{}
			for _, k := range balancing.Kinds() {
				loads[k] = w.Load(ctx, t, "web", k, 25)
			}
			step.do()
			time.Sleep(time.Second)
			stop()
			for k, l := range loads {
				if l.Wait(); l.Connections() < 25 || len(l.Failed()) > 0 {
					t.Errorf("%s: %v", k, l)
				}
			}
		})
	}
}
