package corefile

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"minato/internal/dns/forward"
)

// caching is a cache with the longest TTLs in seconds, and CoreDNS's defaults.
func caching(success, denial time.Duration, disabled ...string) *forward.CacheConfig {
	return &forward.CacheConfig{Zones: []string{"."}, FailureTTL: 5 * time.Second,
		Success: forward.TTLLimits{Min: 5 * time.Second, Max: success * time.Second, DisabledZones: disabled},
		Denial:  forward.TTLLimits{Min: 5 * time.Second, Max: denial * time.Second, DisabledZones: disabled}}
}

// inBlock is a Corefile with one server block. A semicolon stands for the end of a line.
func inBlock(text string) string { return ". {\n" + strings.ReplaceAll(text, ";", "\n") + "\n}\n" }

func TestTheUpstreamsOfAForward(t *testing.T) {
	at := netip.MustParseAddrPort
	list := func(all ...string) (out []netip.AddrPort) {
		for _, a := range all {
			out = append(out, at(a))
		}
		return out
	}
	named := func(a string) forward.Rule {
		return forward.Rule{Upstreams: list(a), TLS: map[netip.AddrPort]forward.TLSConfig{at(a): {ServerName: "dns.example"}}}
	}
	for to, want := range map[string]forward.Rule{
		"tls://192.0.2.1%dns.example":          named("192.0.2.1:853"),
		"tls://192.0.2.1%dns.example:8853":     named("192.0.2.1:8853"),
		"tls://2001:db8::1%dns.example":        named("[2001:db8::1]:853"),
		"tls://[2001:db8::1%dns.example]":      named("[2001:db8::1]:853"),
		"tls://[2001:db8::1%dns.example]:8853": named("[2001:db8::1]:8853"),
		"tls://192.0.2.1 192.0.2.2": {Upstreams: list("192.0.2.1:853", "192.0.2.2:53"),
			TLS: map[netip.AddrPort]forward.TLSConfig{at("192.0.2.1:853"): {}}},
		"192.0.2.1 192.0.2.1:53": {Upstreams: list("192.0.2.1:53")},
		"192.0.2.1 /etc/resolv.conf 192.0.2.2": {Upstreams: list("192.0.2.1:53", "192.0.2.2:53"),
			ResolvConf: "/host/resolv.conf", ResolvConfIndex: 1},
		"/etc/coredns/upstreams": {Upstreams: list("192.0.2.9:53")},
	} {
		c := parse(t, inBlock("forward . "+to), map[string]string{"upstreams": "nameserver 192.0.2.9\r\n"})
		diff := cmp.Diff(want, c.Server.Forward[0], values, cmpopts.IgnoreFields(want, "ServerZone", "Zone", "Cache"))
		if diff != "" || len(c.Warnings) > 0 {
			t.Errorf("%s: %s%v", to, diff, c.Warnings)
		}
	}
}

func TestTheOptionsOfAForward(t *testing.T) {
	random := func(r forward.RetryConfig) forward.Rule { return forward.Rule{Policy: forward.Random, Retries: r} }
	for options, want := range map[string]forward.Rule{
		"max_concurrent 7":                   {Policy: forward.Fastest, MaxConcurrent: 7},
		"policy sequential":                  {Policy: forward.Sequential},
		"policy sequential max_fails 3":      {Policy: forward.Sequential, Retries: forward.RetryConfig{MaxFails: 3}},
		"max_fails 0":                        random(forward.RetryConfig{MaxFails: -1}),
		"max_connect_attempts 0":             random(forward.RetryConfig{MaxAttempts: -1}),
		"failover servfail;failover REFUSED": random(forward.RetryConfig{FailoverRcodes: []int{2, 5}}),
		"read_timeout 3s":                    random(forward.RetryConfig{Timeout: 3 * time.Second}),
		"failfast_all_unhealthy_upstreams":   random(forward.RetryConfig{FailFast: true}),
		"health_check 5s domain a.example no_rec": random(forward.RetryConfig{HealthCheckInterval: 5 * time.Second,
			HealthCheckDomain: "a.example", HealthCheckNoRecursion: true}),
		"next NXDOMAIN;next_on_nodata": {NextRcodes: []int{3}, NextOnNoData: true},
		"prefer_udp;force_tcp":         {PreferUDP: true, ForceTCP: true},
		"source_address 192.0.2.7":     {SourceAddr: netip.MustParseAddr("192.0.2.7")},
		"expire 0s":                    {ConnReuse: forward.ConnReuse{IdleTimeout: -1}},
		"expire 1s;max_age 1m;max_idle_conns 3": {
			ConnReuse: forward.ConnReuse{IdleTimeout: time.Second, MaxAge: time.Minute, MaxIdle: 3}},
	} {
		c := parse(t, inBlock("forward . 192.0.2.1 {;"+options+";}"), nil)
		diff := cmp.Diff(want, c.Server.Forward[0], values,
			cmpopts.IgnoreFields(want, "ServerZone", "Zone", "Upstreams", "Cache"))
		if diff != "" || len(c.Warnings) > 0 {
			t.Errorf("%s: %s%v", options, diff, c.Warnings)
		}
	}
}

func TestTheOptionsOfACache(t *testing.T) {
	const s = time.Second
	for text, change := range map[string]func(*forward.CacheConfig){
		"":      func(c *forward.CacheConfig) { *c = forward.CacheConfig{} },
		"cache": func(*forward.CacheConfig) {},
		"cache 9 a.example": func(c *forward.CacheConfig) {
			c.Zones, c.Success.Max, c.Denial.Max = []string{"a.example"}, 9*s, 9*s
		},
		"cache {;success 10 60 20;denial 10 7 0;}": func(c *forward.CacheConfig) {
			c.Success, c.Denial = forward.TTLLimits{Min: 20 * s, Max: 60 * s}, forward.TTLLimits{Max: 7 * s}
		},
		"cache {;disable denial;disable success a.example;}": func(c *forward.CacheConfig) {
			c.Success.DisabledZones, c.Denial.DisabledZones = []string{"a.example"}, []string{"."}
		},
		"cache {;servfail 0;keepttl;}": func(c *forward.CacheConfig) { c.FailureTTL, c.KeepTTL = 0, true },
		"cache {;prefetch 3 5s 20%;}": func(c *forward.CacheConfig) {
			c.Prefetch = forward.Prefetch{MinHits: 3, MaxHitInterval: 5 * s, RemainingTTLPercent: 20}
		},
		"cache {;serve_stale;}": func(c *forward.CacheConfig) { c.ServeStale.MaxAge = time.Hour },
		"cache {;serve_stale 9s immediate 2s 3s;}": func(c *forward.CacheConfig) {
			c.ServeStale = forward.ServeStale{MaxAge: 9 * s, TTL: 2 * s, RecheckInterval: 3 * s}
		},
		"cache {;serve_stale_policy prefer_positive;serve_stale 9s verify 1s 2s 3s;}": func(c *forward.CacheConfig) {
			c.ServeStale = forward.ServeStale{MaxAge: 9 * s, TryUpstreamsFirst: true, VerifyTimeout: s,
				TTL: 2 * s, RecheckInterval: 3 * s, PreferPositive: true}
		},
	} {
		want := caching(3600, 1800)
		change(want)
		c := parse(t, inBlock("forward . 192.0.2.1;"+text)+"other.example {\n cache 1\n forward . 192.0.2.2\n}\n", nil)
		if diff := cmp.Diff(want, c.Server.Forward[0].Cache); diff != "" || len(c.Warnings) > 0 {
			t.Errorf("%s: %s%v", text, diff, c.Warnings)
		}
	}
}

func TestProblemsOfAForwardOrACacheNameTheirCause(t *testing.T) {
	with := func(option string) string { return "forward . 192.0.2.1 {;" + option + ";}" }
	for text, want := range map[string]string{
		with("next"):                    "line 3: next needs a response code",
		with("next MAYBE"):              `"MAYBE" is not a response code`,
		with("failover NOERROR"):        "failover cannot be used with NOERROR",
		with("max_fails many"):          "max_fails needs a number",
		with("expire 10"):               `expire needs a duration, such as 5s, not "10"`,
		with("read_timeout 0s"):         "read_timeout must be longer than 0",
		with("health_check 1s domain"):  "neither no_rec nor domain with a name",
		with("force_tcp yes"):           "force_tcp takes no argument",
		with("except"):                  "except needs a zone",
		with("source_address me"):       "source_address needs one address",
		"cache -1":                      `"-1" is not a number of seconds`,
		"cache {;success many;}":        "success needs the number of answers",
		"cache {;disable all;}":         "disable must be followed by success or denial",
		"cache {;servfail 6m;}":         "servfail can be at most 5m",
		"cache {;prefetch 1 1m 5%;}":    "a percentage from 10% to 90%",
		"cache {;serve_stale 1h soon;}": "the mode must be immediate or verify",
		"forward . tls://192.0.2.1%a.example {;tls_servername b.example;}": "tls_servername is not allowed",
	} {
		if _, err := Parse(inBlock(text), nil, host); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", text, err, want)
		}
	}
	for text, want := range map[string]string{
		with("doh_method GET"):                         `option "doh_method" of forward is not supported`,
		"cache {;success 65536;}":                      "the capacity 65536 has no effect",
		"cache {;serve_stale_policy prefer_positive;}": "no effect without serve_stale",
		"cache 0": "CoreDNS refuses such a Corefile",
		"forward example 192.0.2.1;forward a.example 192.0.2.2":         "this forward is never used",
		"forward . tls://192.0.2.1%a.example tls://192.0.2.1%b.example": "only the first one is used",
		"forward . 192.0.2.1 /run/resolv.conf":                          "/run/resolv.conf has no effect",
		with("next NXDOMAIN") + ";forward . 192.0.2.2":                  "",
	} {
		got := parse(t, inBlock(text), nil).Warnings
		if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0].Text, want)) {
			t.Errorf("%s: warnings %v, want %q", text, got, want)
		}
	}
}
