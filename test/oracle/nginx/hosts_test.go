//go:build linux

package nginx

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"minato/internal/model"
)

var (
	seed  = flag.Uint64("seed", 1, "of the random hosts; only 1 is recorded")
	hosts = flag.Int("hosts", 30, "the number of random hosts, each with ten requests")
)

func TestRandomHosts(t *testing.T) {
	random := rand.New(rand.NewPCG(*seed, 0))
	pick := func(all ...string) string { return all[random.IntN(len(all))] }
	c := installation{manifests: namedObjects() + secret("other/users", pairs("auth="+users)) +
		secret("other/tls", serverKeys().data()), services: []string{"sso"}, mayProtect: true,
		policy: model.IngressPolicy{ShareHosts: true}}
	for h := range *hosts {
		host, certificate := fmt.Sprintf("h%d.app.test", h), pick("", "", " tls")
		// nginx would refuse the whole configuration for "/a" beside "/a/", and for three rules with one path.
		paths := []string{"/", "/", "/api", "/api", "/api/v1", "/admin", "/admin", "/docs/", "/a.b", "/Shop"}
		random.Shuffle(len(paths), func(i, j int) { paths[i], paths[j] = paths[j], paths[i] })
		exactRoot := false
		for n := range 1 + random.IntN(3) {
			annotations := pairs(pick("", "", "", "", "auth-type=basic | auth-secret=users",
				"allowlist-source-range=192.0.2.0/24", "denylist-source-range=192.0.2.1", "auth-url="+ssoURL+"/check",
				"auth-url="+ssoURL+"/check | auth-signin=https://login.test/", "configuration-snippet=deny 203.0.113.7;",
				"configuration-snippet=if ($arg_q) { return 403; }",
				"auth-type=basic | auth-secret=users | satisfy=any | allowlist-source-range=192.0.2.1") + " | " +
				pick("", "", "", "", "", "", "", "use-regex=true", "rewrite-target=/", "rewrite-target=/new/$2",
					"app-root=/docs/", "ssl-redirect=false", "force-ssl-redirect=true", "upstream-vhost=inner.test",
					"permanent-redirect=https://new.test", "enable-cors=true | cors-allow-headers=X-A",
					"server-snippet=location ~ php$ { deny all; }"))
			var rules []string
			for k := range 1 + random.IntN(2) {
				kind, path := pick("Prefix", "Prefix", "ImplementationSpecific", "ImplementationSpecific", "Exact"), paths[2*n+k]
				if strings.Contains(annotations["rewrite-target"], "$2") && path != "/" {
					kind, path = "ImplementationSpecific", path+"(/|$)(.*)"
				} else if kind == "Exact" && path == "/" {
					kind, exactRoot = map[bool]string{false: kind, true: "Prefix"}[exactRoot], true
				}
				rules = append(rules, fmt.Sprintf("%s %s %s s%d%d%s", host, kind, path, n, k, certificate))
			}
			if random.IntN(5) == 0 {
				rules = append(rules, fmt.Sprint("_ Default / rest", n))
			}
			if c.manifests += ingress(fmt.Sprintf("%sh%d-%d", pick("", "", "other/"), h, n), annotations, rules...); *show {
				t.Log(rules, annotations)
			}
		}
		for range 10 {
			path := pick(paths[:5]...) + pick("", "", "", "/", "/x", "/x/y.js", "-keys", ".php", "/a%20b", "/a%5Cb", "/Icon%0D")
			if path = strings.ReplaceAll(path, "//", "/"); random.IntN(10) == 0 {
				path = strings.ToUpper(path)
			}
			r := request{url: pick("http", "https", "https") + "://" + host + path + pick("", "", "?q=1"),
				method: pick("GET", "GET", "GET", "DELETE"), from: pick(clientAddr, "192.0.2.1")}
			if r.note = "from " + r.from; random.IntN(2) == 0 {
				r.header, r.note = []string{asAda}, r.note+" as ada"
			} else {
				r.answers = answers{"sso": {status: 401}}
			}
			c.requests = append(c.requests, r)
		}
	}
	compare(t, c)
}

func TestSeveralIngressesOfAHost(t *testing.T) {
	password := pairs("auth-type=basic | auth-secret=users")
	having := func(manifests string, requests ...request) installation {
		return installation{manifests: namedObjects() + manifests, requests: requests}
	}
	together := func(c installation) installation {
		c.sameAge = true
		return c
	}
	root, api := "app.test Prefix / web", "app.test ImplementationSpecific /api api"
	denies := func(path string) map[string]string {
		return pairs("server-snippet=location = " + path + " { deny all; }")
	}
	compareAll(t, map[string]installation{
		"an open path below a password": having(ingress("a", password, root)+ingress("b", nil, api),
			ask("/api", "200"), ask("/api/x", "200"), ask("/api-keys", "401"), ask("/api-keys", "/api-keys", asAda)),
		"a password below an open path": having(ingress("a", nil, root)+ingress("b", password, api), ask("/api/x", "401"),
			ask("/api.php", "401").unlikeNginx(beginnings),
			ask("/api%5Cx", "400").unlikeNginx(oddPath), ask("/a%5Cb/Icon%0D", "/a%5Cb/Icon%0D")),
		"the default backend of a younger one": having(
			ingress("a", password, api)+ingress("b", nil, "app.test Prefix /b web", "_ Default / rest"),
			ask("/", "401"), ask("/", "404", asAda)),
		"rewrite-target for a default backend": having(ingress("a", pairs("rewrite-target=/new/$2"),
			"app.test ImplementationSpecific /api(/|$)(.*) api", "_ Default / web"), ask("/other?a", "/new/?a")),
		"a path of the same age": together(having(ingress("a", nil, "app.test Prefix / api")+ingress("b", nil, root),
			ask("/", "/"))),
		"a password of the same age": together(having(ingress("a", password, root)+ingress("b", nil, root),
			ask("/", "401").unlikeNginx(sameAge))),
		"a rewrite of the same age": together(having(ingress("a", denies("/a"), root)+
			ingress("b", pairs("server-snippet=rewrite ^/(.*) /v2/$1;"), api),
			ask("/b", "/v2/b"), ask("/a", "403").unlikeNginx(sameAge))),
		"a redirect of the same age": together(having(
			ingress("a", pairs("temporal-redirect=https://login.test"), api, "_ Default / web")+
				ingress("b", nil, "app.test Prefix /b web", "_ Default / web"), ask("/", "302").unlikeNginx(sameAge))),
		"another question to one server": {services: []string{"sso"},
			manifests: ingress("a", pairs("auth-url="+ssoURL+"/check"), root) +
				ingress("b", pairs("auth-url="+ssoURL+"/check | auth-snippet=proxy_set_header X-Group admins;"), api),
			requests: []request{ask("/api.php", "200").expecting("sso#2 header X-Group", "admins").unlikeNginx(beginnings)}},
		"limits for paths without a rule": {keys: pairs("block-user-agents=bot"),
			manifests: ingress("a", pairs("limit-rpm=1 | limit-burst-multiplier=1"), api),
			requests:  []request{ask("/", "403", "User-Agent: bot"), ask("/", "404"), ask("/", "404"), ask("/", "503")}},
		"Exact and Prefix beside an expression": having(ingress("a", nil, "app.test Prefix /api web")+
			ingress("b", password, "app.test Exact /api api")+ingress("c", pairs("use-regex=true"), "app.test Exact / c"),
			ask("/api", "401"), ask("/api/x", "/api/x"), ask("/", "404")),
		"a catch-all beside a rule without a host": having(ingress("a", nil, "_ Prefix / api", "_ Default / api")+
			ingress("b", password, "_ Default / web"), ask("/x", "401"), ask("/x", "/x", asAda),
			ask("/nginx_status", "401").unlikeNginx(statusPaths)),
		"an expression that has lost its path": having(ingress("a", password, "_ Prefix / web")+
			ingress("b", pairs("use-regex=true"), "_ Prefix / web")+ingress("c", nil, "_ Prefix /pub web"),
			ask("/pub", "/pub"), ask("/pubx", "401")),
		"a snippet for paths without a rule": having(ingress("a", pairs("auth-type=basic | auth-secret=users | "+
			"configuration-snippet=rewrite ^/old /api redirect;"), api),
			ask("/old", "302"), ask("/", "401"), ask("/", "404", asAda)),
		"client certificates of the same age": together(having(
			ingress("a", pairs("auth-tls-secret=default/ca | auth-tls-verify-client=optional"), root)+
				ingress("b", pairs("auth-tls-secret=default/ca"), api), showing(nil, "400"))),
		"app-root that has lost its path": having(ingress("a", nil, root)+ingress("b", pairs("app-root=/b"), root),
			ask("/", "200")),
		"CORS beside a condition": having(ingress("a", pairs("enable-cors=true | cors-allow-headers=X-A | "+
			"configuration-snippet=if ($arg_q) { set $a 1; }"), root), ask("/", "200"), ask("/?q=1", "200"),
			request{method: "OPTIONS", url: "http://app.test/?q=1"}),
		"CORS beside app-root": having(ingress("a", pairs("enable-cors=true | app-root=/b"), root),
			ask("/", "302").differing(differences{"header Access-Control-*": rootHeaders})),
		"two lists of aliases": having(ingress("a", pairs("server-alias=one.test"), root)+
			ingress("b", pairs("server-alias=two.test"), api), ask("/", "/", "Host: one.test"),
			ask("/", "/", "Host: two.test").unlikeNginx(aliases)),
		"a wildcard as an alias": having(ingress("a", pairs("server-alias=*.one.test"), root),
			ask("/", "/", "Host: a.one.test"), ask("/", "404", "Host: a.b.one.test").unlikeNginx(aliases)),
		"a path with an escape": having(ingress("a", nil, "app.test ImplementationSpecific /a%20b web"),
			ask("/a%20b", "200").unlikeNginx(rulePaths)),
		"a path like a file of nginx": having(ingress("a", nil, "app.test Prefix /etc/groups web", root),
			ask("/", "200").unlikeNginx(rulePaths)),
		"snippets of the same age": together(having(ingress("a", denies("/a"), root)+ingress("b", denies("/b"), api),
			ask("/b", "403"), ask("/a", "403").unlikeNginx(sameAge))),
	})
}
