package proxy

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	annotation "minato/internal/source/nginx"
	"minato/test/kit/poll"
)

// randomProtection returns valid settings, each as "KEY: VALUE".
func randomProtection(random *rand.Rand) []string {
	groups := [][]string{
		{"allowlist-source-range: 10.0.0.0/8", "whitelist-source-range: '10.1.0.0/16,2001:db8::/32'"},
		{"denylist-source-range: 10.1.0.1", "denylist-source-range: '192.0.2.0/24,2001:db8::2'"},
		{needsPassword, needsPassword + ", auth-realm: staff", needsPassword + ", auth-secret-type: auth-map"},
		{"satisfy: any", "satisfy: all"},
		{twoRequests, "limit-rpm: '1'", twoRequests + ", limit-allowlist: 10.0.0.0/16",
			twoRequests + ", limit-whitelist: '2001:db8::/32', limit-connections: '100'"},
		{"proxy-body-size: '100'", "proxy-body-size: 1k", "proxy-body-size: '0'"},
	}

	var settings []string
	for len(settings) == 0 {
		for _, group := range groups {
			if random.IntN(2) == 0 {
				settings = append(settings, strings.Split(pickOne(random, group...), ", ")...)
			}
		}
	}
	return settings
}

func pickOne[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// protectionProbe is a request of the comparison.
type protectionProbe struct {
	clientIP, credentials string
	size                  int
	chunked               bool
}

// send returns the status, the challenge, and what the backend has seen.
func (p protectionProbe) send(t *testing.T, client *http.Client) string {
	var body io.Reader = strings.NewReader(strings.Repeat("x", p.size))
	if p.chunked {
		body = io.MultiReader(body) // hides the length
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://a.test/", body)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("X-Forwarded-For", p.clientIP)
	if user, password, ok := strings.Cut(p.credentials, ":"); ok {
		req.SetBasicAuth(user, password)
	}

	res, err := client.Do(req)
	if err != nil {
		t.Fatalf("%+v: %v", p, err)
	}
	defer res.Body.Close()
	return fmt.Sprint(res.StatusCode, " ", res.Header.Get("WWW-Authenticate"), res.Header.Get("X-Seen"))
}

func TestAnIngressAndARouteWithTheSameProtectionAgree(t *testing.T) {
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		w.Header().Set("X-Seen", fmt.Sprint(size, r.Header["Authorization"], r.Header["X-Real-Ip"]))
	})
	const parameters = withHTTP3 + ", " + trustLoopback
	s, target := startSite(t, nil), freeTarget(t)
	ingressAddr, routeAddr := s.secure, at(target)
	certificate, _ := newCertificate(t, "a.test")
	base := withParameters(gatewayAt("g", 443, target, httpsListener("", "a")), parameters) +
		secretOf(t, "a", certificate) + serviceAt("app", app) + usersSecret + `---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress,
 parameters: {kind: ConfigMap, scope: Namespace, namespace: default, name: p}}}
`
	// Each seed has its own Ingress and route, and thus fresh counters.
	apply := func(name string, settings []string) {
		annotations := annotation.AnnotationPrefix + strings.Join(settings, ", "+annotation.AnnotationPrefix)
		s.apply(base, configMap("c", strings.Join(settings, ", ")),
			routeTo("g", "HTTPRoute", name, ruleWith("/", protectedBy("c"))), fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},
 spec: {ingressClassName: minato, tls: [{hosts: [a.test], secretName: a}], rules: [{host: a.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}
`, name, annotations))
	}
	apply("first", []string{"satisfy: all"})
	s.await(target, true)
	poll.Until(t, "listening", s.Listening)

	clientsAt := func(addr string) []*http.Client {
		w := &world{t: t, secure: addr}
		return []*http.Client{w.client(false, nil), w.client(true, nil), overQUIC(mustDialQUIC(t, addr))}
	}
	ingressClients, routeClients := clientsAt(ingressAddr), clientsAt(routeAddr)

	seen := map[string]bool{}
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		settings := randomProtection(random)
		apply(fmt.Sprint("seed-", seed), settings)

		for range 30 {
			version := random.IntN(len(routeClients))
			probe := protectionProbe{
				clientIP:    pickOne(random, "10.0.0.1", "10.1.0.1", "10.1.0.2", "192.0.2.1", "2001:db8::1", "2001:db8::2"),
				credentials: pickOne(random, "", "ada:secret", "ada:secret", "ada:wrong", "bob:secret"),
				size:        pickOne(random, 0, 100, 101, 1024, 1025),
				chunked:     random.IntN(2) == 0,
			}

			// The only difference is the status for a limit.
			want := probe.send(t, ingressClients[version])
			if want == "503 " {
				want = "429 "
			}
			got := probe.send(t, routeClients[version])
			if got != want {
				t.Fatalf("seed %d, %q, HTTP/%d, %+v: the route answers %q, want %q", seed, settings, version+1, probe,
					got, want)
			}
			seen[fmt.Sprintf("HTTP/%d %.3s", version+1, got)] = true
		}
	}

	for _, version := range []string{"HTTP/1 ", "HTTP/2 ", "HTTP/3 "} {
		isMissing := func(status string) bool { return !seen[version+status] }
		if slices.ContainsFunc([]string{"200", "401", "403", "413", "429"}, isMissing) {
			t.Errorf("the comparison lacks an outcome over %s: %v", version, seen)
		}
	}
}
