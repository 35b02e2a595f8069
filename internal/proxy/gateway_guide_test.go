package proxy

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

// guideBlock returns the YAML block of a guide that contains marker.
func guideBlock(t *testing.T, guide, marker string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/guides/" + guide)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range strings.Split(string(page), "```yaml\n")[1:] {
		if block, _, _ := strings.Cut(part, "```"); strings.Contains(block, marker) {
			return block
		}
	}
	t.Fatalf("%s has no block with %q", guide, marker)
	return ""
}

// guideServices returns the Service "app", which lists the headers that name a user, and the oauth2-proxy at server.
func guideServices(t *testing.T, server string) string {
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		var identity []string
		for name, values := range r.Header {
			if values[0] == "forged" || name == "X-Auth-Request-User" {
				identity = append(identity, name+"="+values[0])
			}
		}
		slices.Sort(identity)
		fmt.Fprintf(w, "app %s %s.", r.URL.Path, identity)
	})
	return serviceAt("app", app) + strings.Replace(serviceAt("oauth2-proxy", server), "{port: 80}", "{port: 4180}", 1)
}

// ask returns the status and the body of a request with forged identity headers.
func (s *site) ask(request, host, headers string) string {
	for name := range strings.FieldsSeq("X-Auth-Request-User x-auth-request-preferred-username X-Forwarded-User " +
		"X-Auth-Request-Access-Token X-Forwarded-Email X-Forwarded-Groups Gap-Auth Remote-User") {
		headers += name + ": forged\r\n"
	}
	head, body, _ := strings.Cut(s.raw(request+" HTTP/1.0\r\nHost: "+host+"\r\n"+headers+"\r\n"), "\r\n\r\n")
	return strings.Fields(head)[1] + " " + body
}

const oauth2Session = "Cookie: _oauth2_proxy=session\r\n"

func TestOAuth2ProxyProtectsARule(t *testing.T) {
	checkOAuth2Rule(t, backend(t, mockOAuth2Proxy), oauth2Session)
}

// checkOAuth2Rule checks the rules of the guide, and variants of them, with the oauth2-proxy at server.
func checkOAuth2Rule(t *testing.T, server, session string) {
	spec, err := yaml.YAMLToJSON([]byte(guideBlock(t, "gateway.md", "ExternalAuth")))
	if err != nil {
		t.Fatal(err)
	}
	guide := string(spec[1 : len(spec)-1])
	services := guideServices(t, server)

	s, target := startSite(t, nil), freeTarget(t)
	for name, edit := range map[string]*strings.Replacer{
		"the guide":                    strings.NewReplacer(),
		"without the rule for /oauth2": strings.NewReplacer("/oauth2", "/other"),
		"with another Service":         strings.NewReplacer("oauth2-proxy", "login"),
		"without the list of headers": strings.NewReplacer(
			`"X-Auth-Request-User","X-Auth-Request-Email","X-Auth-Request-Groups"`, ""),
	} {
		s.open(target, edit.Replace(services), gatewayAt("g", 80, target, plainListener),
			object("HTTPRoute", "r", "parentRefs: [{name: g}], "+edit.Replace(guide)))

		paths := "/ /admin /ping /ready /robots.txt /%70ing /a/../ping /ping?a"
		if name == "without the rule for /oauth2" {
			paths += " /oauth2/static/css/all.min.css /oauth2/sign_in"
		}
		for path := range strings.FieldsSeq(paths) {
			for _, method := range []string{"GET", "HEAD", "POST"} {
				if got := s.ask(method+" "+path, "x", ""); got[0] != '3' && got[0] != '4' {
					t.Errorf("%s: %s %s without a login: got %.80q", name, method, path, got)
				}
			}
		}

		begins(t, name+": a path that needs no login", s.ask("GET /webhook", "x", ""), "200 app /webhook [].")
		for _, path := range []string{"/admin", "/ping"} {
			begins(t, name+": with a login", s.ask("GET "+path, "x", session), "200 app "+path+" [X-Auth-Request-User=ada].")
		}
	}
}

func TestAnAuthServerNeedNotNameAUser(t *testing.T) {
	server := backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "key" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	services := strings.ReplaceAll(guideServices(t, server), "oauth2-proxy", "keys")
	s, target := startSite(t, nil), freeTarget(t)
	for settings, want := range map[string]string{
		"": "[].",
		"allowedResponseHeaders: [X-Auth-Request-User]": "[].",
		"allowedHeaders: [X-Forwarded-User]":            "[X-Forwarded-User=forged].", // the server has seen it
	} {
		s.open(target, services, gatewayAt("g", 80, target, plainListener), routeTo("g", "HTTPRoute", "r",
			"{filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {"+settings+"}, "+
				"backendRef: {name: keys, port: 4180}}}], "+refs("app")+"}"))
		begins(t, settings, s.ask("GET /ping", "x", ""), "401")
		begins(t, settings, s.ask("GET /ping", "x", "Authorization: key\r\n"), "200 app /ping "+want)
	}
}

func TestARuleKeepsTheIdentityFromItsListener(t *testing.T) {
	allow := "{filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {allowedResponseHeaders: [X-A]}, " +
		"backendRef: {name: allow, port: 80}}}], " + refs("app") + "}"
	server := backend(t, mockOAuth2Proxy)
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, guideServices(t, server), serviceAt("oauth2", server), serviceAt("allow", saying(t, "")),
		gatewayAt("g", 80, target, plainListener+listenerAuth(oauth2Filter)), routeTo("g", "HTTPRoute", "r", allow))
	begins(t, "with a login", s.ask("GET /", "x", oauth2Session), "200 app / [X-Auth-Request-User=ada].")
}

// Flagger replaces the whole spec of its HTTPRoute with one that it builds from the Canary, which has no field for
// ExternalAuth or ExtensionRef.
func TestTheProtectionInTheGuideSurvivesFlagger(t *testing.T) {
	var canary struct {
		Service struct {
			Hosts       []string
			GatewayRefs []struct{ Name, SectionName string }
		}
	}
	if err := yaml.Unmarshal([]byte(guideBlock(t, "canary.md", "gatewayRefs")), &canary); err != nil {
		t.Fatal(err)
	}
	host, parent := canary.Service.Hosts[0], canary.Service.GatewayRefs[0]

	// Add a public listener for the same host, and take the Gateway's Service from gatewayAt.
	s, target := startSite(t, nil), freeTarget(t)
	gateway := guideBlock(t, "canary.md", "kind: Gateway\n") + "  - {name: public, port: 81, protocol: HTTP}\n"
	gateway = "---\n" + strings.Replace(gateway, "metadata:\n", "metadata:\n  uid: "+parent.Name+"\n", 1)
	_, service, _ := strings.Cut(gatewayAt(parent.Name, 80, target), "---\n{apiVersion: v1")
	documents := []string{gateway, "---\n{apiVersion: v1" + service, guideServices(t, backend(t, mockOAuth2Proxy)),
		serviceAt("app-canary", saying(t, "canary"))}

	for _, step := range []struct{ rules, want string }{
		{prefixRule("/", "", weighted("app", 100), weighted("app-canary", 0)), "200 app"},
		{prefixRule("/", "", weighted("app", 0), weighted("app-canary", 100)), "200 canary"},
		{prefixRule("/", "{name: Gap-Auth, value: forged}", weighted("app-canary", 100)) +
			prefixRule("/", "", weighted("app", 100)), "200 app"},
	} {
		route := object("HTTPRoute", "app", fmt.Sprintf("parentRefs: [{name: %s, sectionName: %s}], hostnames: [%s], "+
			"rules: [%s]", parent.Name, parent.SectionName, host, step.rules))
		s.open(target, append(documents, route)...)
		begins(t, "without a login", s.ask("GET /", host, ""), "302")
		begins(t, "with a login", s.ask("GET /", host, oauth2Session), step.want)

		api := s.load(append(documents, route)...).GatewayAPI
		for _, g := range api.Gateways.All() {
			if len(g.SourceRanges) == 0 || api.AttachedRoutes.Len() != 1 {
				t.Errorf("the source ranges are %v, and %d listeners have the route", g.SourceRanges, api.AttachedRoutes.Len())
			}
		}
	}
}
