package remote

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// randomRule is a rule in an object of its own. All rules have the same backend.
type randomRule struct {
	name                       int
	host, path, method, header string
	exceptPath                 string // only in Traefik
	priority                   int    // only in Traefik
	isExact, hasLogin          bool
	isDefaultBackend           bool // only in an Ingress
}

type probeRequest struct{ host, path, method, header string }

// routingAPI describes a kind of route, independently of package change.
type routingAPI struct {
	name   string
	adapt  func(r *randomRule) // removes what the API cannot express
	format func(r randomRule) string
	// score is nil if the rule does not take the request. The rules with the highest score may win it.
	score func(r randomRule, req probeRequest, all []randomRule) []int
}

func newRandomRule(rng *rand.Rand, api routingAPI, name int) randomRule {
	pick := func(values ...string) string { return values[rng.IntN(len(values))] }
	r := randomRule{
		name:             name,
		host:             pick("a.test", "a.test", "a.test", "b.test", "*.test", ""),
		path:             pick("/", "/", "/a", "/a", "/ab", "/a/b"),
		method:           pick("", "", "GET", "POST"),
		header:           pick("", "", "1", "2"),
		exceptPath:       pick("", "", "", "/a", "/a/b"),
		priority:         1 + rng.IntN(3),
		isExact:          rng.IntN(4) == 0,
		hasLogin:         rng.IntN(2) == 0,
		isDefaultBackend: rng.IntN(6) == 0,
	}
	api.adapt(&r)
	return r
}

func (r randomRule) hostScore(host string) int {
	switch {
	case r.host == host:
		return 3
	case r.host == "*.test" && strings.HasSuffix(host, ".test"):
		return 2
	case r.host == "":
		return 1
	}
	return 0
}

func (r randomRule) takesSegments(path string) bool {
	return path == r.path || (!r.isExact && (r.path == "/" || strings.HasPrefix(path, r.path+"/")))
}

func (r randomRule) takesConditions(req probeRequest) bool {
	return (r.method == "" || r.method == req.method) && (r.header == "" || r.header == req.header)
}

func choose[T string | int](isFirst bool, first, second T) T {
	if isFirst {
		return first
	}
	return second
}

func ingressAPI() routingAPI {
	return routingAPI{
		name: "Ingress",
		adapt: func(r *randomRule) {
			r.method, r.header = "", ""
			r.path = choose(r.isDefaultBackend, "/", r.path)
		},
		format: func(r randomRule) string {
			const backend = "{service: {name: web, port: {number: 80}}}"
			spec := fmt.Sprintf("rules: [{host: %q, http: {paths: [{path: %s, pathType: %s, backend: %s}]}}]",
				r.host, r.path, choose(r.isExact, "Exact", "Prefix"), backend)
			if r.isDefaultBackend {
				spec = fmt.Sprintf("defaultBackend: %s, rules: [{host: %q}]", backend, r.host)
			}
			return fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: r%d, annotations: {%s}}, "+
				"spec: {ingressClassName: nginx, %s}}", r.name,
				choose(r.hasLogin, "nginx.ingress.kubernetes.io/auth-url: 'http://sso.example.org/'", ""), spec)
		},
		score: func(r randomRule, req probeRequest, all []randomRule) []int {
			isCloser := func(other randomRule) bool { return other.hostScore(req.host) > r.hostScore(req.host) }
			switch {
			case r.hostScore(req.host) == 0, slices.ContainsFunc(all, isCloser):
				return nil
			case r.isDefaultBackend:
				return []int{-1}
			case !r.takesSegments(req.path):
				return nil
			}
			return []int{choose(r.isExact, 1, 0), len(r.path)}
		},
	}
}

func httpRouteAPI() routingAPI {
	return routingAPI{
		name:  "HTTPRoute",
		adapt: func(*randomRule) {},
		format: func(r randomRule) string {
			return fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: r%d}, spec: "+
				"{parentRefs: [{name: edge}], hostnames: [%s], rules: [{backendRefs: [{name: web, port: 80}], filters: [%s], "+
				"matches: [{path: {type: %s, value: %s}%s%s}]}]}}", r.name, choose(r.host != "", "'"+r.host+"'", ""),
				choose(r.hasLogin, "{type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: login}}", ""),
				choose(r.isExact, "Exact", "PathPrefix"), r.path, choose(r.method != "", ", method: "+r.method, ""),
				choose(r.header != "", ", headers: [{name: x, value: '"+r.header+"'}]", ""))
		},
		score: func(r randomRule, req probeRequest, _ []randomRule) []int {
			if r.hostScore(req.host) == 0 || !r.takesSegments(req.path) || !r.takesConditions(req) {
				return nil
			}
			return []int{r.hostScore(req.host), choose(r.isExact, 1, 0), len(r.path), min(len(r.method), 1), len(r.header)}
		},
	}
}

func traefikAPI() routingAPI {
	return routingAPI{
		name:  "Traefik",
		adapt: func(*randomRule) {},
		format: func(r randomRule) string {
			rule := choose(r.isExact, "Path", "PathPrefix") + "(`" + r.path + "`)" +
				choose(r.host == "*.test", " && HostRegexp(`^[a-z]+[.]test$`)", "") +
				choose(r.host != "" && r.host != "*.test", " && Host(`"+r.host+"`)", "") +
				choose(r.method != "", " && Method(`"+r.method+"`)", "") +
				choose(r.header != "", " && Header(`x`, `"+r.header+"`)", "") +
				choose(r.exceptPath != "", " && !PathPrefix(`"+r.exceptPath+"`)", "")
			return fmt.Sprintf("{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: r%d}, spec: {routes: "+
				"[{match: %q, priority: %d, middlewares: [%s], services: [{name: web, port: 80}]}]}}",
				r.name, rule, r.priority, choose(r.hasLogin, "{name: login}", ""))
		},
		score: func(r randomRule, req probeRequest, _ []randomRule) []int {
			takesPath := req.path == r.path || (!r.isExact && strings.HasPrefix(req.path, r.path))
			isExcepted := r.exceptPath != "" && strings.HasPrefix(req.path, r.exceptPath)
			if r.hostScore(req.host) == 0 || !takesPath || isExcepted || !r.takesConditions(req) {
				return nil
			}
			return []int{r.priority}
		},
	}
}

// countWinners counts the rules with and without a login that may win a request.
func (api routingAPI) countWinners(rules []randomRule, req probeRequest) (protected, open int) {
	var highest []int
	for _, r := range rules {
		score := api.score(r, req, rules)
		if slices.Compare(score, highest) > 0 {
			highest, protected, open = score, 0, 0
		}
		if score != nil && slices.Equal(score, highest) {
			protected += choose(r.hasLogin, 1, 0)
			open += choose(r.hasLogin, 0, 1)
		}
	}
	return protected, open
}

// findOpenedRequest tries every request. It returns one that lost its login, and whether any may have lost it.
func (api routingAPI) findOpenedRequest(before, after []randomRule) (opened *probeRequest, isPossible bool) {
	for _, host := range []string{"a.test", "b.test", "c.test", "other"} {
		for _, path := range strings.Fields("/ /c /a /a/ /ac /a/c /ab /abc /ab/c /a/b /a/bc /a/b/c") {
			for _, method := range []string{"GET", "POST", "PUT"} {
				for _, header := range []string{"", "1", "2"} {
					req := probeRequest{host, path, method, header}
					wasProtected, wasOpen := api.countWinners(before, req)
					isProtected, isOpen := api.countWinners(after, req)
					if wasProtected == 0 || isOpen == 0 {
						continue
					}
					if wasOpen == 0 || isProtected == 0 {
						return &req, true
					}
					isPossible = true
				}
			}
		}
	}
	return nil, isPossible
}

func (api routingAPI) compare(t *testing.T, before, after []randomRule) check.Report {
	const common = `{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: login}, spec: {basicAuth: {secret: x}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: traefik, listeners: [{name: http, port: 80, protocol: HTTP}]}}`
	for file, rules := range map[string][]randomRule{"old/a.yaml": before, "new/a.yaml": after} {
		text := common
		for _, r := range rules {
			text += "\n---\n" + api.format(r)
		}
		writeCheckoutFile(t, file, text)
	}

	report, err := CompareFiles(t.Context(), manifest.Input{Paths: []string{"new"}}, "old")
	if err != nil || len(report.Invalid) > 0 {
		t.Fatal(err, report.Invalid)
	}
	return report
}

// mutateRules removes, adds or edits one or two rules.
func mutateRules(rng *rand.Rand, api routingAPI, rules []randomRule) []randomRule {
	rules = slices.Clone(rules)
	for step := range 1 + rng.IntN(2) {
		fresh := newRandomRule(rng, api, 10+step)
		i := rng.IntN(len(rules))
		switch r := &rules[i]; rng.IntN(7) {
		case 0, 1:
			rules = slices.Delete(rules, i, i+1)
		case 2:
			rules = append(rules, fresh)
		case 3:
			r.path, r.isExact, r.isDefaultBackend = fresh.path, fresh.isExact, fresh.isDefaultBackend
		case 4:
			r.method, r.header, r.host = fresh.method, fresh.header, choose(rng.IntN(2) == 0, r.host, fresh.host)
		case 5:
			r.priority, r.exceptPath = fresh.priority, fresh.exceptPath
		default:
			r.hasLogin = !r.hasLogin
		}
	}
	return rules
}

func TestEveryOpenedRequestIsReported(t *testing.T) {
	const numSeeds = 150
	isLoss := func(e check.Entry) bool { return e.Code == model.ProtectionLost }
	isAboutExposure := func(e check.Entry) bool {
		return isLoss(e) || e.Code == model.ExposureAdded || e.Code == model.ExposureRemoved
	}

	t.Chdir(t.TempDir())
	for _, api := range []routingAPI{ingressAPI(), httpRouteAPI(), traefikAPI()} {
		numOpened := 0
		for seed := range uint64(numSeeds) {
			rng := rand.New(rand.NewPCG(seed, 106))
			var before []randomRule
			for name := range 3 + rng.IntN(4) {
				before = append(before, newRandomRule(rng, api, name))
			}
			after := mutateRules(rng, api, before)

			// An open rule at a protected address may be reported even if another rule hides it.
			sharesAddress := slices.ContainsFunc(after, func(now randomRule) bool {
				return !now.hasLogin && !slices.Contains(before, now) && slices.ContainsFunc(before, func(old randomRule) bool {
					return old.hasLogin && old.host == now.host && old.path == now.path
				})
			})
			opened, isPossible := api.findOpenedRequest(before, after)
			findings := api.compare(t, before, after).Findings
			isReported := slices.ContainsFunc(findings, isLoss)
			if (opened != nil && !isReported) || (isReported && !isPossible && !sharesAddress) {
				t.Errorf("%s, seed %d: opened %v, but got %v\nbefore %+v\nafter  %+v", api.name, seed, opened, findings, before, after)
			}
			numOpened += choose(opened != nil, 1, 0)

			shuffled := slices.Clone(before)
			for to, from := range rng.Perm(len(before)) {
				shuffled[to] = before[from]
				shuffled[to].name = to
			}
			report := api.compare(t, before, shuffled)
			if entries := slices.Concat(report.Findings, report.Notes); slices.ContainsFunc(entries, isAboutExposure) {
				t.Errorf("%s, seed %d: shuffling and renaming reported %v", api.name, seed, entries)
			}
		}
		if numOpened < numSeeds/10 {
			t.Errorf("%s: only %d changes opened a request", api.name, numOpened)
		}
	}
}
