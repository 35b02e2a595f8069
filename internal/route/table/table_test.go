package table

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"minato/internal/model"
)

func pool(service string) PoolName { return PoolName{Service: model.ServiceName{Name: service}} }

// ruleTo returns a rule that sends the requests for a prefix to a Service.
func ruleTo(service, prefix string, when ...Condition) *Rule {
	return &Rule{Match: Match{Path: prefix, Conditions: when}, Policy: &model.RoutePolicy{},
		Backends: []Backend{{Pool: pool(service), Weight: 1}}}
}

// pattern reads a name. A wildcard for many labels is written with two asterisks.
func pattern(name string) HostPattern {
	if rest, many := strings.CutPrefix(name, "**"); many {
		return HostPattern{Name: "*" + rest, MultiLabel: true}
	}
	return HostPattern{Name: name}
}

func newHost(name string, rules ...*Rule) *Host {
	return &Host{HostPattern: pattern(name), Rules: NewRules(rules...)}
}

func fallingThrough(h *Host) *Host {
	h.FallThrough = true
	return h
}

func newListener(hosts ...*Host) *Listener {
	l := &Listener{}
	for _, h := range hosts {
		l.Hosts = l.Hosts.With(h.HostPattern, h)
	}
	return l
}

// everything returns a listener that sends all requests to a Service.
func everything(service string) *Listener { return newListener(newHost("", ruleTo(service, ""))) }

func newPort(number uint16, listeners map[string]*Listener) *Port {
	p := &Port{Number: number, TLS: number == 443}
	for name, l := range listeners {
		p.Listeners = p.Listeners.With(pattern(name), l)
	}
	return p
}

func tableOf(hosts ...*Host) Table {
	return Table{}.With(newPort(80, map[string]*Listener{"": newListener(hosts...)}))
}

// outcome is the Service that gets a request, or the error that answers it.
func outcome(found Result) string {
	switch r := found.Rule; {
	case found.Misdirected:
		return "421"
	case r == nil:
		return "404"
	case r.Policy.StaticResponse != nil:
		return fmt.Sprint(r.Policy.StaticResponse.Status)
	}
	return found.Rule.FirstPool().Service.Name
}

// expect checks requests to port 80, which are written as "HOST/PATH VARIABLE=VALUE ...".
func expect(t *testing.T, routes Table, outcomes map[string]string) {
	t.Helper()
	for request, want := range outcomes {
		url, _, _ := strings.Cut(request, " ")
		host, escaped, _ := strings.Cut(url, "/")
		path, err := ParsePath("/" + escaped)
		if err != nil {
			t.Fatal(err)
		}
		found := routes.Lookup(Request{Port: 80, Host: host, Path: path}, func(variable string) string {
			_, value, _ := strings.Cut(request, " "+variable+"=")
			value, _, _ = strings.Cut(value, " ")
			return value
		})
		if got := outcome(found); got != want {
			t.Errorf("%s: %s, want %s", request, got, want)
		}
	}
}

func TestPortsShareNoRules(t *testing.T) {
	one := Table{}.With(newPort(80, map[string]*Listener{"": everything("web")}))
	two := one.With(newPort(8080, map[string]*Listener{"": newListener(newHost("admin", ruleTo("admin", "")))}))
	for _, c := range []struct {
		routes     Table
		port       uint16
		host, want string
	}{
		{two, 80, "admin", "web"}, {two, 8080, "admin", "admin"}, {two, 8080, "other", "404"}, {two, 81, "admin", "404"},
		{one, 8080, "admin", "404"}, {Table{}, 80, "admin", "404"},
	} {
		q := Request{Port: c.port, Host: c.host, Path: Path{Normalized: "/"}}
		if got := outcome(c.routes.Lookup(q, DefaultVariables)); got != c.want {
			t.Errorf("%s:%d: %s, want %s", c.host, c.port, got, c.want)
		}
	}
	if one.Equal(two) || !two.Equal(two.With(one.Port(80))) {
		t.Error("tables are not equal exactly if their ports are")
	}
}

func TestSNIAndHostMustSelectTheSameListener(t *testing.T) {
	listeners := map[string]*Listener{"a.x": everything("a"), "**.x": everything("wild"), "empty.x": newListener()}
	routes := Table{}.With(newPort(80, listeners)).With(newPort(443, listeners))
	for _, c := range []struct {
		port            uint16
		sni, host, want string
	}{
		{443, "a.x", "a.x", "a"}, {443, "b.x", "c.d.x", "wild"},
		{443, "b.x", "a.x", "421"}, {443, "a.x", "b.x", "421"}, {443, "", "a.x", "421"},
		{443, "a.x", "y", "404"},           // another connection would not help
		{443, "empty.x", "empty.x", "404"}, // the rules of the wildcard's listener are not tried
		{80, "", "a.x", "a"}, {80, "", "b.x", "wild"},
	} {
		q := Request{Port: c.port, SNI: c.sni, Host: c.host, Path: Path{Normalized: "/"}}
		if got := outcome(routes.Lookup(q, DefaultVariables)); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestSNISelectsCertificateAndPassthrough(t *testing.T) {
	own, listeners := &model.Certificate{}, &model.Certificate{}
	named, unnamed, passed := newHost("own.x"), newHost("unnamed.x"), newHost("db.y")
	named.TLS, unnamed.TLS, passed.Passthrough = &TLSEntry{Certificate: own}, &TLSEntry{}, ruleTo("db", "")
	terminating := newListener(named, unnamed)
	terminating.Certificate = listeners
	port := newPort(443, map[string]*Listener{"*.x": terminating, "*.y": newListener(passed)})
	port.HasPassthrough = true
	for sni, want := range map[string]*model.Certificate{
		"own.x": own, "unnamed.x": listeners, "other.x": listeners, "db.y": nil, "z": nil,
	} {
		if port.Certificate(sni) != want {
			t.Errorf("%s gets another certificate", sni)
		}
		if got := port.PassthroughRule(sni); (got != nil) != (sni == "db.y") {
			t.Errorf("%s is passed through by %v", sni, got)
		}
	}
}

func TestWildcardsStandForOneOrManyLabels(t *testing.T) {
	var hosts []*Host
	for _, name := range []string{"a.one", "*.one", "**.many", "**.b.many", "*.c.many", ""} {
		hosts = append(hosts, newHost(name, ruleTo("for "+name, "")))
	}
	expect(t, tableOf(hosts...), map[string]string{
		"a.one": "for a.one", "b.one": "for *.one", "a.b.one": "for ", "one": "for ",
		"a.many": "for **.many", "a.a.a.many": "for **.many", "many": "for ", ".many": "for ", ".a.many": "for ",
		"b.many": "for **.many", "a.b.many": "for **.b.many", "a.a.b.many": "for **.b.many",
		"a.c.many": "for *.c.many", "a.a.c.many": "for **.many",
	})
}

func TestFallThroughTriesLessSpecificHosts(t *testing.T) {
	refusing := ruleTo("", "/secret")
	refusing.Policy.StaticResponse, refusing.ResponseBlocksAccess = &model.StaticResponse{Status: 403}, true
	expect(t, tableOf(
		fallingThrough(newHost("a.b.x", ruleTo("own", "/own"))), newHost("stop.b.x", ruleTo("own", "/own")),
		fallingThrough(newHost("**.b.x", ruleTo("longer", "/own/longer"), ruleTo("b", "/b"), refusing)),
		fallingThrough(newHost("**.x", ruleTo("x", "/x"))), newHost("", ruleTo("any", "")),
	), map[string]string{
		"a.b.x/own/longer": "own", // the host counts before the path
		"a.b.x/b":          "b", "a.b.x/x": "x", "a.b.x/other": "any", "stop.b.x/own": "own", "stop.b.x/b": "404",
		"a.b.x/secret%2Fkey": "403", // protection holds for every reading, also across hosts
	})
}

func TestRulesWithConditions(t *testing.T) {
	exact := func(r *Rule) *Rule { r.Type = model.PathExact; return r }
	expect(t, tableOf(newHost("",
		exact(ruleTo("edit", "/api/users", MethodCondition("POST"), CookieCondition("user", "root"))),
		exact(ruleTo("page", "/api/users", QueryCondition("page", "1"))),
		ruleTo("v2", "/api", HeaderCondition("version", "2")),
		ruleTo("v3", "/api", HeaderCondition("version", "").WithPattern(regexp.MustCompile("^3|^$"))),
		ruleTo("api", "/api"), ruleTo("web", ""),
	)), map[string]string{
		"/": "web", "/api": "api", "/api http_version=2": "v2", "/api http_version=3.1": "v3", "/x http_version=2": "web",
		"/api/users": "api", "/api/users arg_page=1": "page", "/api/users http_version=2": "v2",
		"/api/users request_method=POST": "api", "/api/users request_method=POST cookie_user=root": "edit",
	})
}

// TestTheFirstMatchingRuleWins uses rules in any order, with and without an index.
func TestTheFirstMatchingRuleWins(t *testing.T) {
	paths := rapid.StringMatching(`(/[ab]{1,2}){0,2}`)
	types := rapid.SampledFrom([]model.PathType{model.PathPrefix, model.PathStringPrefix,
		model.PathExact, model.PathRegex})
	methods := rapid.SampledFrom([][]Condition{nil, {MethodCondition("GET")}, {MethodCondition("PUT")}})
	rapid.Check(t, func(t *rapid.T) {
		var rules []*Rule
		for n := range rapid.IntRange(0, 3*maxUnindexedRules).Draw(t, "rules") {
			r := ruleTo(fmt.Sprint(n), paths.Draw(t, "path"), methods.Draw(t, "method")...)
			if r.Type = types.Draw(t, "type"); r.Type == model.PathRegex {
				r.Regexp = regexp.MustCompile(r.Path + "b$")
			}
			rules = append(rules, r)
		}
		for range 20 {
			path := paths.Draw(t, "requested") + rapid.SampledFrom([]string{"/", "/a", "/ab"}).Draw(t, "end")
			var want *Rule
			for _, r := range rules {
				if want == nil && r.Matches(path, DefaultVariables) {
					want = r
				}
			}
			if got := NewRules(rules...).FirstMatch(path, DefaultVariables); got != want {
				t.Fatalf("%s gets %v, want %v", path, got, want)
			}
		}
	})
}

func TestBackendsGetTheirShares(t *testing.T) {
	r := &Rule{Backends: []Backend{
		{Pool: pool("main"), Weight: 4}, {Pool: pool("idle")}, {ErrorStatus: 500, Weight: 1},
		{Pool: pool("canary"), Weight: 2, Fallback: new(pool("spare"))}, {Pool: pool("alone"), Weight: 3},
	}}
	for ready, want := range map[bool]map[string]int{
		true:  {"main": 8, "500": 2, "canary": 4, "alone": 6},
		false: {"main": 8, "500": 2, "spare": 4, "alone": 6},
	} {
		got := map[string]int{}
		for random := range 2 * r.TotalWeight() {
			if b := r.ChooseBackend(random); b.ErrorStatus != 0 {
				got[fmt.Sprint(b.ErrorStatus)]++
			} else {
				got[b.ReadyPool(func(PoolName) bool { return ready }).Service.Name]++
			}
		}
		if !maps.Equal(got, want) {
			t.Errorf("ready %t: %v, want %v", ready, got, want)
		}
	}
	var needed []string
	for _, use := range r.Pools() {
		needed = append(needed, use.Pool.Service.Name)
	}
	if got := strings.Join(needed, " "); got != "main idle canary spare alone" {
		t.Errorf("the rule needs the pools %q", got)
	}
	if b := (&Rule{Backends: []Backend{{Pool: pool("idle")}}}).ChooseBackend(0); b != nil {
		t.Errorf("%s is chosen without a weight", b)
	}
}

func TestPoolNamesDifferInEveryField(t *testing.T) {
	ascending := []PoolName{
		{}, {Upstream: model.Upstream{SendTimeout: 1}}, {Upstream: model.Upstream{ReadTimeout: 1}},
		{Upstream: model.Upstream{ConnectTimeout: 1}}, {Upstream: model.Upstream{ServerName: "a"}},
		{Upstream: model.Upstream{Protocol: model.GRPC}}, {PortName: "a"}, {Port: 1}, pool("a"),
		{Service: model.ServiceName{Namespace: "a"}},
	}
	for i, a := range ascending {
		for j, b := range ascending {
			if got := a.Compare(b); got < 0 != (i < j) || got > 0 != (i > j) {
				t.Errorf("name %d compared with name %d gives %d", i, j, got)
			}
		}
	}
}
