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
	common := "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}\n" +
		traefik("Middleware", "login", "basicAuth: {secret: x}") +
		traefik("Middleware", "lan", "ipAllowList: {sourceRange: [10.0.0.0/8]}") +
		traefik("Middleware", "halves", "ipAllowList: {sourceRange: [0.0.0.0/1, 128.0.0.0/1]}") +
		traefik("TLSOption", "mtls", "clientAuth: {clientAuthType: RequireAndVerifyClientCert}")

	const lostLogin, lostList = "lost its login: a.test/", "lost its allowlist: a.test/"
	const lostCertificates = "lost its check of client certificates: a.test/"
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
