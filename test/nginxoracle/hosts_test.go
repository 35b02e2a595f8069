//go:build linux

package nginxoracle

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
)

var (
	seed  = flag.Uint64("seed", 1, "of the random hosts; only 1 is recorded")
	hosts = flag.Int("hosts", 30, "the number of random hosts, each with ten requests")
)

func TestRandomHosts(t *testing.T) {
	random := rand.New(rand.NewPCG(*seed, 0))
	pick := func(all ...string) string { return all[random.IntN(len(all))] }
	c := installation{manifests: namedObjects(), services: []string{"sso"}, mayProtect: true}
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
			if c.manifests += ingress(fmt.Sprintf("h%d-%d", h, n), annotations, rules...); *show {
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
		"snippets of the same age": together(having(ingress("a", denies("/a"), root)+ingress("b", denies("/b"), api),
			ask("/b", "403"), ask("/a", "403").unlikeNginx(sameAge))),
	})
}
