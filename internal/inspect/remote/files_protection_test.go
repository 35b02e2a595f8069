package remote

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/model"
)

func writeCheckoutFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestAPipeAsTheBaseStillConfinesTheCheckout(t *testing.T) {
	const service = "{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {type: NodePort, ports: [{port: 80}]}}"
	t.Chdir(t.TempDir())
	writeCheckoutFile(t, "new/a.yaml", fmt.Sprintf(service, "web"))
	writeCheckoutFile(t, "outside.yaml", fmt.Sprintf(service, "linked"))
	if err := os.Symlink("../outside.yaml", "new/x.yaml"); err != nil {
		t.Fatal(err)
	}

	report, err := CompareFiles(t.Context(), manifest.Input{Paths: []string{"new"}}, os.DevNull) // like a pipe, no file
	if notes := fmt.Sprint(report.Notes); err != nil || !strings.Contains(notes, "web") || strings.Contains(notes, "linked") {
		t.Errorf("%s, %v", notes, err)
	}
}

func TestEqualDirectoryNamesDoNotWidenACheckout(t *testing.T) {
	const service = "{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {type: NodePort, ports: [{port: 80}]}}"
	for _, hasGit := range []bool{false, true} {
		t.Chdir(t.TempDir())
		writeCheckoutFile(t, "a/repo/a.yaml", fmt.Sprintf(service, "web"))
		writeCheckoutFile(t, "b/repo/a.yaml", fmt.Sprintf(service, "web"))
		writeCheckoutFile(t, "b/outside.yaml", fmt.Sprintf(service, "linked"))
		if err := os.Symlink("../outside.yaml", "b/repo/x.yaml"); err != nil {
			t.Fatal(err)
		}
		if hasGit {
			writeCheckoutFile(t, "b/.git/HEAD", "")
		}

		report, err := CompareFiles(t.Context(), manifest.Input{Paths: []string{"b/repo"}}, "a/repo")
		if err != nil {
			t.Fatal(err)
		}
		if isRead := strings.Contains(fmt.Sprint(report.Notes), "linked"); isRead != hasGit {
			t.Errorf("with .git %t, the link was followed: %t", hasGit, isRead)
		}
	}
}

func TestLostProtection(t *testing.T) {
	const (
		nginx   = "nginx.ingress.kubernetes.io/"
		secret  = nginx + "auth-secret: x,"
		login   = secret + nginx + "auth-type: basic,"
		lan     = nginx + "whitelist-source-range: 10.0.0.0/8,"
		either  = nginx + "satisfy: any,"
		mtls    = nginx + "auth-tls-secret: default/ca,"
		chained = "traefik.ingress.kubernetes.io/router.middlewares: default-login@kubernetescrd"
		host    = "Host(`a.test`)"
		client  = "ClientIP(`10.0.0.0/8`)"
	)
	ingress := func(name, url, annotations string) string {
		host, path, _ := strings.Cut(url, "/")
		return fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}}, "+
			"spec: {ingressClassName: nginx, rules: [{host: %q, http: {paths: [{path: /%s, pathType: Prefix, "+
			"backend: {service: {name: web, port: {number: 80}}}}]}}]}}\n", name, annotations, host, path)
	}
	root := func(annotations string) string { return ingress("root", "a.test/", annotations) }
	admin := func(annotations string) string { return ingress("admin", "a.test/admin", annotations) }
	inTraefik := strings.NewReplacer("Name: nginx", "Name: traefik").Replace
	traefik := func(kind, name, spec string) string {
		const format = "---\n{apiVersion: traefik.io/v1alpha1, kind: %s, metadata: {name: %s}, spec: {%s}}\n"
		return fmt.Sprintf(format, kind, name, spec)
	}
	rule := func(match, middlewares string) string {
		return fmt.Sprintf("{match: %q, middlewares: [%s], services: [{name: web, port: 80}]},", match, middlewares)
	}
	route := func(rules string) string { return traefik("IngressRoute", "r", "tls: {}, routes: ["+rules+"]") }
	open := rule(host, "")
	withPriority := func(priority, rule string) string { return "{priority: " + priority + ", " + rule[1:] }
	guarded := rule(host, "{name: login}")
	plain := traefik("IngressRoute", "plain", "entryPoints: [web], routes: ["+rule(host, "{name: secure}")+"]") +
		traefik("Middleware", "secure", "redirectScheme: {scheme: https}")
	withSpec := func(spec, ingress string) string { return strings.Replace(ingress, "spec: {", "spec: {"+spec+", ", 1) }
	withTLS := func(ingress string) string { return withSpec("tls: [{hosts: [a.test]}]", ingress) }
	docs := withSpec("defaultBackend: {service: {name: web, port: {number: 80}}}", ingress("docs", "a.test/docs", ""))
	regex := func(path, annotations string) string {
		text := ingress("regex", "a.test/PATH", annotations+nginx+"use-regex: 'true'")
		return strings.NewReplacer("/PATH", "'"+path+"'", "Prefix", "ImplementationSpecific").Replace(text)
	}
	const router = "traefik.ingress.kubernetes.io/router."
	exact := strings.NewReplacer("Prefix", "Exact").Replace
	specific := strings.NewReplacer("Prefix", "ImplementationSpecific").Replace
	internal := strings.Replace(withTLS(ingress("internal", "a.test/", "")), "Name: nginx", "Name: nginx-internal", 1)
	health := exact(ingress("health", "a.test/health", ""))
	subpaths := regex("/a/.*", login)
	withOption := strings.NewReplacer("tls: {", "tls: {options: {name: mtls}").Replace
	api := withOption(route(rule(host+" && PathPrefix(`/api`)", "")))
	site := traefik("IngressRoute", "site", "tls: {}, routes: ["+open+"]")
	redirecting := func(middlewares string) string {
		return traefik("Middleware", "secure", "redirectScheme: {scheme: https}") +
			traefik("IngressRoute", "both", "routes: ["+rule(host, "{name: secure}, "+middlewares)+"]")
	}
	defaultOption := traefik("TLSOption", "default", "clientAuth: {clientAuthType: RequireAndVerifyClientCert}")
	httpRoute := func(name, listener, rule string) string {
		return fmt.Sprintf("---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: %s}, spec: "+
			"{parentRefs: [{name: edge%s}], hostnames: [a.test], rules: [{%s}]}}\n", name, listener, rule)
	}
	const (
		onHTTP, onHTTPS = ", sectionName: http", ", sectionName: https"
		toWeb           = "backendRefs: [{name: web, port: 80}]"
		toHTTPS         = "filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]"
		gateway         = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: " +
			"{gatewayClassName: other, listeners: [{name: http, port: 80, protocol: HTTP}, {name: https, port: 443, " +
			"protocol: HTTPS, tls: {certificateRefs: [{name: a}]}}]}}\n"
	)
	secure := gateway + httpRoute("r", onHTTPS, toWeb)
	common := "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}\n" +
		traefik("Middleware", "login", "basicAuth: {secret: x}") +
		traefik("Middleware", "lan", "ipAllowList: {sourceRange: [10.0.0.0/8]}") +
		traefik("Middleware", "halves", "ipAllowList: {sourceRange: [0.0.0.0/1, 128.0.0.0/1]}") +
		traefik("TLSOption", "mtls", "clientAuth: {clientAuthType: RequireAndVerifyClientCert}")

	const lostLogin, lostList = "lost its login: a.test/", "lost its allowlist: a.test/"
	const lostCertificates = "lost its check of client certificates: a.test/"
	const alsoPlain = "now also served over plain HTTP: a.test/"
	for _, c := range []struct{ name, old, new, want string }{
		{"deleted path", root("") + admin(login), root(""), lostLogin + "admin"},
		{"deleted path below a login", root(login) + admin(login), root(login), ""},
		{"deleted path of another Service", root("") + strings.Replace(admin(login), "web", "other", 1), root(""),
			"may have " + lostLogin + "admin"},
		{"deleted host", ingress("all", "*.test/", "") + root(login), ingress("all", "*.test/", ""), lostLogin},
		{"deleted rule", route(open + rule(host+" && PathPrefix(`/admin`)", "{name: login}")), route(open),
			lostLogin + "admin"},
		{"opened path", root(login), root(login) + admin(""), lostLogin + "admin"},
		{"accepted path", root(login), root(login) + admin("minato.io/ignore: ProtectionLost"), ""},
		{"exact path", root("") + admin(login), root("") + strings.Replace(admin(login), "Prefix", "Exact", 1),
			lostLogin + "admin/*"},
		{"verification off", root(mtls), root(mtls + nginx + "auth-tls-verify-client: 'off'"), lostCertificates},
		{"certificates beside a login", root(mtls + login), root(login), lostCertificates},
		{"certificates of the host", root(mtls), root(mtls) + admin(""), ""},
		{"TLS option", strings.Replace(route(open), "tls: {", "tls: {options: {name: mtls}", 1), route(open),
			lostCertificates},
		{"satisfy any", root(login), root(login + lan + either),
			"lost its login for clients on the allowlist (satisfy: any): a.test/"},
		{"satisfy everybody", root(login), root(login + either + nginx + "whitelist-source-range: 0.0.0.0/0"), lostLogin},
		{"only the login satisfies", root(login + lan + either), root(login), ""},
		{"no auth-type", root(login), root(secret), lostLogin},
		{"to Traefik", root(login), inTraefik(root(login)), lostLogin},
		{"to nginx", inTraefik(root(chained)), root(chained), lostLogin},
		{"migrated", root(login), inTraefik(root(chained)), ""},
		{"wrong prefix", inTraefik(root(chained)), inTraefik(root(strings.Replace(chained, "ingress.kubernetes.", "", 1))),
			lostLogin},
		{"open sibling", route(rule(host, "{name: login}") + rule(host+" && "+client, "")),
			route(open + rule(host+" && "+client, "")), lostLogin},
		{"two allowlists", route(rule(host, "{name: lan}, {name: halves}")), route(rule(host, "{name: halves}")), lostList},
		{"added allowlist", route(rule(host, "{name: lan}")), route(rule(host, "{name: lan}, {name: halves}")), ""},
		{"alternative", route(rule(host+" && "+client, "")), route(rule(host+" || "+client, "")), lostList},
		{"unknown middleware", route(rule(host, "{name: corp@file}")), route(open),
			"no longer uses the middleware corp, which the old files did not define: a.test/"},
		{"an unreadable rule is repaired", route(rule(strings.TrimSuffix(host, ")"), "")), route(open), ""},
		{"a redirect to HTTPS", route(rule(host, "{name: login}")), route(rule(host, "{name: login}")) +
			traefik("Middleware", "secure", "redirectScheme: {scheme: https}") +
			traefik("IngressRoute", "plain", "entryPoints: [web], routes: ["+
				rule(host, "{name: secure}")+"]"), ""},
		{"deleted twin", root("") + ingress("twin", "a.test/", login), root(""), "may have " + lostLogin},
		{"deleted open twin", root(login) + ingress("twin", "a.test/", ""), root(login), ""},
		{"deleted method", route(open + rule(host+" && Method(`POST`)", "{name: login}")), route(open), lostLogin},
		{"another method", route(rule(host+" && Method(`GET`)", "{name: login}")),
			route(rule(host+" && Method(`GET`)", "{name: login}") + rule(host+" && Method(`PUT`)", "")), lostLogin},
		{"swapped priorities", route(withPriority("2", guarded) + withPriority("1", open)),
			route(withPriority("1", guarded) + withPriority("2", open)), lostLogin},
		{"higher priorities", route(withPriority("2", guarded) + withPriority("1", open)),
			route(withPriority("4", guarded) + withPriority("3", open)), ""},
		{"priority of an Ingress", inTraefik(root("") + admin(chained)),
			inTraefik(root("traefik.ingress.kubernetes.io/router.priority: '99'") + admin(chained)), lostLogin + "admin"},
		{"deleted bypass", route(guarded + rule(host+" && "+client, "")), route(guarded), ""},
		{"narrower bypass", route(guarded + rule(host+" && "+client, "")),
			route(guarded + rule(host+" && ClientIP(`10.1.0.0/16`)", "")), ""},
		{"negation rewritten", route(rule(host+" && !PathPrefix(`/api`)", "{name: login}") + rule(host+" && PathPrefix(`/api`)", "")),
			route(guarded + rule(host+" && PathPrefix(`/api`)", "")), ""},
		{"default backend", docs + admin(login), docs, lostLogin + "admin"},
		{"deleted regex", root("") + regex("/(admin|root)/[0-9]+", login), root(""), lostLogin + "admin/0"},
		{"added regex", root(login), root(login) + regex("/api/v[12]$", ""), lostLogin + "api/v1"},
		{"rewritten regex", root("") + regex("/a/.*", login), root("") + regex("/a/(.*)", login), ""},
		{"deleted PCRE", root("") + regex("/a(?!b)", login), root(""), lostLogin + "a(?!b)"},
		{"moved without a path", root("") + admin(login), route(open), lostLogin + "admin"},
		{"redirect off", withTLS(root("")), withTLS(root(nginx + "ssl-redirect: 'false'")), alsoPlain},
		{"redirect on", withTLS(root(nginx + "ssl-redirect: 'false'")), withTLS(root("")), ""},
		{"plain Traefik route", route(open) + plain, route(open) + strings.Replace(plain, "{name: secure}", "", 1), alsoPlain},
		{"plain listener", secure + httpRoute("redirect", onHTTP, toHTTPS), gateway + httpRoute("r", "", toWeb), alsoPlain},
		{"added redirect", secure, secure + httpRoute("redirect", onHTTP, toHTTPS), ""},
		{"only the plain listener", gateway + httpRoute("r", "", toWeb), gateway + httpRoute("r", onHTTP, toWeb),
			"lost TLS: a.test/"},
		{"default TLS option moves", defaultOption + route(open), defaultOption + withTLS(inTraefik(root(""))), ""},
		{"default TLS option deleted", defaultOption + withTLS(inTraefik(root(""))), withTLS(inTraefik(root(""))),
			lostCertificates},
		{"use-regex dropped", root("") + subpaths, root("") + strings.Replace(subpaths, "'true'", "'false'", 1),
			lostLogin + "a/"},
		{"a rewrite widens an exact path", root(login) + health,
			root(login) + health + admin(login+nginx+"rewrite-target: /"), lostLogin + "health*"},
		{"ImplementationSpecific in nginx", root(login) + admin(""), root(login) + specific(admin("")), ""},
		{"passthrough", root(login), root(login + nginx + "ssl-passthrough: 'true'"), "may have " + lostLogin},
		{"login beside passthrough", root(login + nginx + "ssl-passthrough: 'true'"),
			root(login + nginx + "ssl-passthrough: 'true', team: a"), ""},
		{"TLS only in another class", withTLS(root("")) + internal, root("") + internal, "lost TLS: a.test/"},
		{"TLS by an ignored annotation", inTraefik(withTLS(root(nginx + "force-ssl-redirect: 'true'"))),
			inTraefik(root(nginx + "force-ssl-redirect: 'true'")), "lost TLS: a.test/"},
		{"TLS by a resolver", inTraefik(root(router + "tls: 'true'")), inTraefik(root(router + "tls.certresolver: a")), ""},
		{"Traefik prefers the longer rule", inTraefik(exact(admin(chained))),
			inTraefik(exact(admin(chained)) + root("")), lostLogin + "admin"},
		{"Traefik's prefix ignores segments", inTraefik(root("") + specific(admin(chained))),
			inTraefik(root("") + admin(chained)), ""},
		{"path matcher", inTraefik(root("") + specific(ingress("a", "a.test/administration", chained))),
			inTraefik(root("") + specific(ingress("a", "a.test/administration", chained+","+router+"pathmatcher: Path"))),
			lostLogin + "administration*"},
		{"Traefik ignores a default backend beside rules", inTraefik(docs + admin(chained)), inTraefik(docs), ""},
		{"conflicting TLS options", api, api + site, lostCertificates + "api"},
		{"equal TLS options", api, api + withOption(site), ""},
		{"second default TLS option", defaultOption + route(open),
			defaultOption + strings.Replace(defaultOption, "default", "default, namespace: b", 1) + route(open),
			lostCertificates},
		{"login behind a redirect", redirecting("{name: login}"), redirecting(""), lostLogin},
		{"redirect at all entry points", route(guarded), route(guarded) + redirecting(""), ""},
		{"canary", root(login),
			root(login) + ingress("canary", "a.test/", nginx+"canary: 'true',"+nginx+"canary-weight: '10'"), ""},
	} {
		t.Chdir(t.TempDir())
		writeCheckoutFile(t, "old/a.yaml", common+c.old)
		writeCheckoutFile(t, "new/a.yaml", common+c.new)
		report, err := CompareFiles(t.Context(), manifest.Input{Paths: []string{"new"}}, "old")
		if err != nil {
			t.Fatal(err)
		}

		var losses []string
		for _, entry := range slices.Concat(report.Findings, report.Notes) {
			if entry.Code == model.ProtectionLost {
				losses = append(losses, entry.Reason)
			}
		}
		if got := strings.Join(losses, "; "); got != c.want || len(report.Invalid) > 0 {
			t.Errorf("%s: got %q and the errors %v; want %q", c.name, got, report.Invalid, c.want)
		}
	}
}

func TestComparingRequestsIsLinearOrWarns(t *testing.T) {
	const n = 1500
	routes := func(match, middlewares string) string {
		text := "{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: r}, spec: {routes: ["
		for i := range n {
			text += fmt.Sprintf("{match: '"+match+"', middlewares: [%[2]s], services: [{name: web, port: 80}]},\n", i, middlewares)
		}
		return text + "]}}"
	}

	// The limit on steps is too low to compare the samples of each rule with every other rule.
	for match, hitsLimit := range map[string]bool{
		"Host(`h%[1]d.test`)":                        false,
		"Host(`a.test`) && PathPrefix(`/%[1]d/`)":    false,
		"Host(`a.test`) && PathRegexp(`^/%[1]d/.*`)": false,
		"Host(`a.test`) && Header(`x%[1]d`, `1`)":    true,
	} {
		t.Chdir(t.TempDir())
		writeCheckoutFile(t, "old/a.yaml", routes(match, ""))
		writeCheckoutFile(t, "new/a.yaml", routes(match, "{name: login@file}"))
		report, err := CompareFiles(t.Context(), manifest.Input{Paths: []string{"new"}}, "old")
		if err != nil || strings.Contains(fmt.Sprint(report.Findings), "too many rules overlap") != hitsLimit {
			t.Errorf("%s: %v, %v", match, err, report.Findings)
		}
	}
}
