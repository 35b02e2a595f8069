//go:build linux

package walkthrough

import (
	"strings"
	"testing"

	"minato/internal/cluster/gatewayapi/bundle"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

func TestTheCRDsOfTheGatewayAPIAreThereAndCanBeReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	want := func(text string, args ...string) {
		t.Helper()
		if got := w.Kubectl(t, args...); !strings.Contains(got, text) {
			t.Errorf("kubectl %v lacks %q:\n%s", args, text, got)
		}
	}
	restart := func(flags ...string) {
		t.Helper()
		if r := w.Verb(append([]string{"up", "--replace", "--detach"}, flags...)...); r.Err != nil {
			t.Fatalf("%v\n%s", r.Err, r.Output())
		}
	}
	want("minato.io/gateway", "get", "gatewayclass", "minato")
	want("backoff", "explain", "httproute.spec.rules.retry")

	for _, flags := range [][]string{{"--gateway-api=false"}, nil} { // the flag is remembered
		restart(flags...)
		if got := w.Kubectl(t, "get", "crd", "--output=name"); got != "" {
			t.Errorf("with the flags %v, the CRDs are\n%s", flags, got)
		}
	}

	restart("--gateway-api")
	standard, err := bundle.ChannelDir("standard")
	if err != nil {
		t.Fatal(err)
	}
	want("httproutes.gateway.networking.k8s.io configured", "apply", "--filename", standard)
	restart()
	want("channel: standard", "get", "crd", "httproutes.gateway.networking.k8s.io", "--output=yaml")
	w.Kubectl(t, "wait", "--for=condition=Accepted", "gatewayclass/minato", "--timeout=60s")
}
