package route

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"minato/internal/model"
)

var (
	someHosts  = rapid.SampledFrom([]string{"", "a.x", "b.x", "*.x", "*.a.x", "x", "a.b.x"})
	askedHosts = rapid.SampledFrom([]string{"a.x", "b.x", "c.x", "x", "a.a.x", "a.b.x", "y", "", ".x", "A.X:80", "a.x."})
	someNames  = rapid.SampledFrom([]string{"p", "q", "pq", "P"})
)

func somePath(t *rapid.T) string {
	return "/" + strings.Join(rapid.SliceOfN(someNames, 0, 3).Draw(t, "elements"), "/") +
		rapid.SampledFrom([]string{"", "/"}).Draw(t, "end")
}

func someIngress(t *rapid.T, name string) *model.Ingress {
	i := &model.Ingress{
		Name: model.IngressName{Namespace: "default", Name: name}, Served: rapid.IntRange(0, 5).Draw(t, "served") > 0,
		Created: time.Unix(rapid.Int64Range(0, 2).Draw(t, "created"), 0),
	}
	if rapid.IntRange(0, 3).Draw(t, "foreign") == 0 {
		i.Name.Namespace, i.SharesHosts = "other", rapid.Bool().Draw(t, "shares hosts")
	}
	if rapid.IntRange(0, 5).Draw(t, "canary") == 0 {
		i.Canary = &model.Canary{Header: "X-New", Weight: 1, WeightTotal: 2}
	}
	if rapid.IntRange(0, 3).Draw(t, "protected") == 0 {
		protected(i, false)
	}
	services := rapid.SampledFrom([]string{"one", "two", "three", "missing"})
	if rapid.Bool().Draw(t, "default") {
		b := port80(services.Draw(t, "service"))
		i.DefaultBackend = &b
	}
	for range rapid.IntRange(0, 3).Draw(t, "rules") {
		r := model.IngressRule{Host: someHosts.Draw(t, "host")}
		for range rapid.IntRange(0, 3).Draw(t, "paths") {
			r.Paths = append(r.Paths, model.IngressPath{
				Path:    strings.ReplaceAll(somePath(t), "//", "/"),
				Type:    rapid.SampledFrom([]model.PathType{model.PathPrefix, model.PathExact}).Draw(t, "type"),
				Backend: port80(services.Draw(t, "service")),
			})
		}
		i.Rules = append(i.Rules, r)
	}
	if rapid.Bool().Draw(t, "tls") {
		i.TLS = []model.IngressTLS{{Hosts: rapid.SliceOfN(someHosts, 0, 2).Draw(t, "hosts"), Secret: name}}
	}
	return i
}

// oracle follows the words of the API one rule at a time, without any table.
func oracle(all []*model.Ingress, host, path string) string {
	all = slices.DeleteFunc(slices.Clone(all), func(i *model.Ingress) bool { return !i.Served || i.Canary != nil })
	slices.SortFunc(all, func(a, b *model.Ingress) int {
		if a.TakesPrecedence(b) {
			return -1
		}
		return 1
	})
	host = strings.TrimSuffix(strings.ToLower(strings.TrimSuffix(host, ":80")), ".")
	for _, is := range []func(rule string) bool{
		func(rule string) bool { return rule != "" && rule == host },
		func(rule string) bool {
			label, rest, ok := strings.Cut(host, ".")
			return ok && label != "" && rule == "*."+rest
		},
		func(rule string) bool { return rule == "" },
	} {
		if s, known := oracleOfHost(all, is, path); known {
			return s
		}
	}
	return "404"
}

func oracleOfHost(all []*model.Ingress, is func(string) bool, path string) (service string, known bool) {
	best, bestLength, fallback := "", -1, "404"
	owner, bestNamespace := "", ""
	for _, i := range all {
		if owner == "" && !is("") && slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return is(r.Host) }) {
			owner = i.Name.Namespace
		}
		if owner != "" && i.Name.Namespace != owner && !i.SharesHosts {
			continue
		}
		here := len(i.Rules) == 0 && i.DefaultBackend != nil && is("")
		for _, r := range i.Rules {
			if !is(r.Host) {
				continue
			}
			here = true
			for _, p := range r.Paths {
				switch n := oracleMatch(p, path); {
				case n > bestLength:
					best, bestLength, bestNamespace = oracleAnswer(i, p.Backend), n, i.Name.Namespace
				case n == bestLength && i.Name.Namespace == bestNamespace && i.Protection().IsRequested():
					best = "503" // a newer Ingress protects a path of its namespace
				}
			}
		}
		if known = known || here; here && i.DefaultBackend != nil && fallback == "404" {
			fallback = oracleAnswer(i, *i.DefaultBackend)
		}
	}
	if bestLength >= 0 {
		return best, true
	}
	return fallback, known
}

func oracleAnswer(i *model.Ingress, b model.IngressBackend) string {
	if i.Protection().IsRequested() {
		return "503"
	}
	return b.Service
}

// oracleMatch is how well a path matches, -1 for not at all: the number of elements, and an exact one best of all.
func oracleMatch(p model.IngressPath, path string) int {
	if p.Type == model.PathExact {
		if p.Path == path {
			return 1000
		}
		return -1
	}
	elements := func(s string) []string { return strings.FieldsFunc(s, func(r rune) bool { return r == '/' }) }
	want, have := elements(p.Path), elements(path)
	if len(want) > len(have) || !slices.Equal(want, have[:len(want)]) {
		return -1
	}
	return len(want)
}

func TestLookUpIsWhatTheAPISays(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var all []*model.Ingress
		for _, name := range []string{"a", "b", "c", "d"} {
			all = append(all, someIngress(t, name))
		}
		p := New(snapshot(all...))
		for range 20 {
			host, path := askedHosts.Draw(t, "asked host"), somePath(t)
			if got, want := service(p, host, path), oracle(all, host, strings.ReplaceAll(path, "//", "/")); got != want {
				t.Fatalf("host %q path %s goes to %s, want %s\n%s", host, path, got, want, text(p))
			}
			e := p.Explain(host, path, true)
			got := "404"
			if e.Rule != nil && e.Pool == nil {
				got = "503"
			} else if e.Rule != nil {
				got = e.Rule.FirstPool().Service.Name
			}
			if got != service(p, host, path) {
				t.Fatalf("host %q path %s: explained as %s\n%s", host, path, got, e)
			}
		}
	})
}

func TestNextIsLikeANewPlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := snapshot()
		p := New(s)
		for range 10 {
			s = s.Edit(func(e *model.Editor) { someEdit(t, e) })
			p = p.Next(s)
			if got, want := text(p), text(New(s)); got != want {
				t.Fatalf("step by step:\n%s\nat once:\n%s", got, want)
			}
		}
	})
}

func someEdit(t *rapid.T, e *model.Editor) {
	name := rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(t, "name")
	switch rapid.IntRange(0, 3).Draw(t, "what") {
	case 0:
		e.DeleteIngress(model.IngressName{Namespace: "default", Name: name})
	case 1:
		svc := rapid.SampledFrom([]string{"one", "two", "three"}).Draw(t, "service")
		e.SetService(newService(svc, rapid.SampledFrom([]string{"10.244.1.5", "10.244.1.6"}).Draw(t, "address")))
	case 2:
		e.DeleteService(model.ServiceName{Namespace: "default", Name: "one"})
	default:
		i := someIngress(t, name)
		i.UseRegex = rapid.IntRange(0, 5).Draw(t, "regex") == 0
		i.Passthrough = rapid.IntRange(0, 3).Draw(t, "passthrough") == 0
		for _, r := range i.Rules {
			for k := range r.Paths {
				if rapid.IntRange(0, 3).Draw(t, "start") == 0 {
					r.Paths[k].Type = model.PathStringPrefix
				}
			}
		}
		if alias := someHosts.Draw(t, "alias"); alias != "" && len(i.Rules) > 0 &&
			!slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return r.Host == alias }) &&
			rapid.Bool().Draw(t, "has it") {
			i.Rules = append(i.Rules, model.IngressRule{Host: alias, IsAlias: true})
		}
		i.EditPolicy().Access = someAccess.Draw(t, "access")
		e.SetIngress(i)
	}
}
