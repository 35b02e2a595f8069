package nginx

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

var protectingKeys = strings.Fields("whitelist-source-range denylist-source-range block-cidrs block-user-agents " +
	"block-referers global-auth-url")

// FuzzConfigMap: a key that protects is enforced or closes, whatever its value.
func FuzzConfigMap(f *testing.F) {
	for key := range protectingKeys {
		for _, value := range []string{"192.0.2.0/24, ::1,", `~*bot, "a b", \~x`, "https://$host/auth?x=$uri", `"`, "~("} {
			f.Add(uint8(key), value, "proxy_set_header X-A $uri;")
		}
	}
	f.Fuzz(func(t *testing.T, n uint8, value, snippet string) {
		key := protectingKeys[int(n)%len(protectingKeys)]
		ParseConfigMap(model.ObjectName{}, map[string]string{key: value, "global-auth-snippet": snippet,
			"global-auth-signin": snippet, "http-snippet": snippet})
		g := ParseConfigMap(model.ObjectName{}, map[string]string{key: value})
		access, closed := g.EffectiveAccess(nil, model.IngressOverrides{})
		if len(splitList(value)) > 0 && access == nil && len(closed)+len(g.BlockedHeaders) == 0 {
			t.Errorf("%s %q has no effect", key, value)
		}
	})
}

func TestPathsWithoutAuthenticationCanBeChosen(t *testing.T) {
	g := ParseConfigMap(model.ObjectName{}, map[string]string{"no-auth-locations": ""})
	if len(g.NoAuthPrefixes) > 0 || !slices.Equal(g.NoRedirectPrefixes, []string{model.ACMEChallengePath}) {
		t.Errorf("no authentication for %q, no redirect for %q", g.NoAuthPrefixes, g.NoRedirectPrefixes)
	}
}

func TestWorkerShutdownTimeout(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"": 0, "soon": 0, "90": 90 * time.Second, "10m": 10 * time.Minute, "0s": math.MaxInt64,
	} {
		g := ParseConfigMap(model.ObjectName{}, map[string]string{"worker-shutdown-timeout": value})
		if g.ShutdownTimeout != want || len(g.IgnoredKeys) > 0 || (len(g.Findings) > 0) != (value == "soon") {
			t.Errorf("%q: %v, want %v; ignored %q, findings %q", value, g.ShutdownTimeout, want, g.IgnoredKeys, g.Findings)
		}
	}
}
