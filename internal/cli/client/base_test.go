package client

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

const shopManifests = `
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: "web:1", ports: [{containerPort: 8080}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
`

const cartManifest = `---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: cart}, spec: {selector: {matchLabels: {app: cart}},
  template: {metadata: {labels: {app: cart}}, spec: {containers: [{name: cart, env: [{name: WEB_URL, value: "http://web"}]}]}}}}
`

func shopIngress(annotations, tls string) string {
	return "---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: shop, annotations: {" + annotations +
		"}}, spec: {" + tls + "rules: [{host: shop.example.org, http: {paths: [{path: /, pathType: Prefix, " +
		"backend: {service: {name: web, port: {number: 80}}}}]}}]}}\n"
}

// runInTrees writes files into a new working directory, and runs explain --all there.
func runInTrees(t *testing.T, files map[string]string, args string) (out string, code int) {
	t.Chdir(t.TempDir())
	for name, text := range files {
		var err error
		if target, isLink := strings.CutPrefix(text, "-> "); isLink {
			err = errors.Join(write(name+".txt", ""), os.Symlink(target, name))
		} else {
			err = write(name, text)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	if dir, rest, hasDir := strings.Cut(args, ": "); hasDir {
		t.Chdir(dir)
		args = rest
	}
	out, err := execute(strings.Fields("explain --all " + args)...)
	exit := &ExitError{}
	if err != nil && !errors.As(err, &exit) {
		exit.Code = ExitFailed
	}
	return strings.Join(strings.Fields(out+fmt.Sprint(err)), " "), exit.Code
}

func TestBaseReportsOnlyWhatAChangeDoes(t *testing.T) {
	const (
		allowlist = "nginx.ingress.kubernetes.io/whitelist-source-range: 10.9.0.0/16"
		tls       = "tls: [{hosts: [shop.example.org], secretName: shop}], "
		policy    = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web}, " +
			"spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: %s}}}]}]}}\n"
		middleware = "---\n{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: m}, spec: {%s}}\n"
		traefik    = "---\n{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: shop}, spec: {routes: " +
			"[{match: 'Host(`shop.example.org`)', middlewares: [{name: m}], services: [{name: web, port: 80}]}]}}\n"
		usesMiddleware = "traefik.ingress.kubernetes.io/router.middlewares: default-m@kubernetescrd"
		gateway        = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: " +
			"{gatewayClassName: other, listeners: [{name: http, port: 80, protocol: HTTP}, {name: https, port: 443, " +
			"protocol: HTTPS, tls: {certificateRefs: [{name: shop}]}}]}}\n" +
			"---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: " +
			"[{name: edge, sectionName: %s}], hostnames: [shop.example.org], rules: [{backendRefs: [{name: web, port: 80}]}]}}\n"
		login = "---\n{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: login}, spec: " +
			"{targetRefs: [{kind: HTTPRoute, name: shop}], basicAuth: {users: {name: users}}}}\n"
		operated = "---\n{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {cluster: pg}, ports: [{port: 1}]}}\n"
		invalid  = "---\n{apiVersion: v1, kind: Service, metadata: {name: bad}}\n"
		goodPort = "{name: a, port: 80, targetPort: 8080}"
		badPort  = "{name: b, port: 81, targetPort: none}"
		database = "---\n{apiVersion: example.org/v1, kind: Database, metadata: {name: db}}\n"
		quiet    = "new: 0 broken, 0 warnings"

		external    = "{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, backendRef: {name: web, port: 80}}}, "
		password    = "auth-type: basic, auth-secret: users, "
		anyOffice   = "satisfy: any, allowlist-source-range: 10.0.0.0/8"
		denylist    = "denylist-source-range: 10.0.0.0/8"
		listenerSet = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: " +
			"{gatewayClassName: minato, allowedListeners: {namespaces: {from: Same}}, listeners: [{name: a, port: 1, protocol: TCP}]}}\n" +
			"---\n{apiVersion: gateway.networking.k8s.io/v1, kind: ListenerSet, metadata: {name: s}, spec: " +
			"{parentRef: {name: edge}, listeners: [{name: http, port: 80, protocol: HTTP}]}}\n" +
			"---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: " +
			"[{kind: ListenerSet, name: s}], hostnames: [shop.example.org], rules: [{backendRefs: [{name: web, port: 80}]}]}}\n"
	)
	withLogin := strings.NewReplacer("protocol: HTTP}", "protocol: HTTP, filters: {requests: [{type: ExternalAuth, externalAuth: "+
		"{protocol: HTTP, backendRef: {name: web, port: 80}, http: {allowedResponseHeaders: [X-User]}}}]}}").Replace
	protected := func(filters, data string) string {
		rule := "rules: [{filters: [" + filters + "{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: p}}], "
		return strings.NewReplacer("other", "minato", "rules: [{", rule).Replace(fmt.Sprintf(gateway, "http")) +
			"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: p}, data: {" + data + "}}\n"
	}
	shop := shopManifests
	edit := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(shop) }
	withRanges := func(ranges string) string {
		return edit("selector: {app: web},", "selector: {app: web}, type: LoadBalancer, loadBalancerSourceRanges: ["+ranges+"],")
	}
	wiki := edit("web", "wiki")
	misspelled := edit("selector: {app: web}", "selector: {app: wbe}")
	wrongPort := edit("targetPort: 8080", "targetPort: 81")

	for _, c := range []struct {
		name, old, new string
		code           int
		want           string
	}{
		{"a new finding", shop, misspelled, 3, "[NoEndpoints]"},
		{"a fixed finding", misspelled, shop, 0, "0 old findings, 1 fixed"},
		{"an old finding moves", edit("{port: 80, targetPort: 8080}", goodPort+", "+badPort),
			cartManifest + "---" + edit("web:1", "web:2", "{port: 80, targetPort: 8080}", badPort+", "+goodPort), 0,
			"1 old finding, 0 fixed"},
		{"the same mistake at another port", wrongPort, strings.Replace(wrongPort, "port: 80,", "port: 90,", 1), 6, "1 fixed"},
		{"a finding gets worse", wrongPort, edit("targetPort: 8080", "targetPort: none"), 3, "1 broken"},
		{"an old error", shop + invalid, invalid + "---" + shop, 0, "1 old error"},
		{"a new error", shop, shop + invalid, 1, "the API rejects it"},
		{"a lost call", shop + cartManifest, edit("port: 80,", "port: 90,") + cartManifest, 3, "this call worked before"},
		{"a called Service is removed", shop + cartManifest, wiki + cartManifest, 3, "this call worked before"},
		{"a lost URL", shop + shopIngress("", ""), misspelled + shopIngress("", ""), 3, "http://shop.example.org/ worked before"},
		{"a call becomes unknown", shop + cartManifest, wiki + cartManifest + "---\n{apiVersion: helm.toolkit.fluxcd.io/v2, " +
			"kind: HelmRelease, metadata: {name: web, namespace: default}, spec: {chart: {spec: {chart: web}}}}", 6, "[NoLongerChecked]"},
		{"an application is removed", shop + cartManifest + shopIngress(allowlist, tls), wiki,
			0, "no longer reachable from outside: shop.example.org/"},
		{"a Service for an operator's pods", shop, shop + operated, 0, quiet},
		{"a policy shuts in an operator's pods", shop + operated + database, shop + operated + database + "---\n{apiVersion: networking.k8s.io/v1, " +
			"kind: NetworkPolicy, metadata: {name: db}, spec: {podSelector: {matchLabels: {cluster: pg}}, ingress: [{from: " +
			"[{podSelector: {matchLabels: {cluster: pg}}}]}]}}", 0, "Deployment default/web can no longer reach default/db:1/tcp"},
		{"a new URL", shop, shop + shopIngress("", ""), 0, "now reachable from outside: shop.example.org/"},
		{"a lost allowlist", shop + shopIngress(allowlist, ""), shop + shopIngress("", ""), 3, "lost its allowlist"},
		{"a wider allowlist", withRanges("10.9.0.0/16"), withRanges("10.9.1.0/24, 10.8.0.0/16"), 0, "now also admits 10.8.0.0/16:"},
		{"source ranges for everyone", withRanges("10.9.0.0/16"), withRanges("0.0.0.0/0"), 3, "lost its allowlist: default/web:80/tcp"},
		{"source ranges become a variable", withRanges("10.9.0.0/16"), withRanges("'${OFFICE}'"), 0, quiet},
		{"a lost login", shop + shopIngress("nginx.ingress.kubernetes.io/auth-url: 'https://sso.example.org/'", ""),
			shop + shopIngress("", ""), 3, "lost its login"},
		{"a recognized login", shop + shopIngress("alb.ingress.kubernetes.io/auth-type: oidc", ""), shop + shopIngress("", ""),
			6, "alb.ingress.kubernetes.io/auth-type"},
		{"lost TLS", shop + shopIngress("", tls), shop + shopIngress("", ""), 3, "lost TLS"},
		{"a Middleware loses its login", shop + traefik + fmt.Sprintf(middleware, "basicAuth: {secret: s}"),
			shop + traefik + fmt.Sprintf(middleware, "compress: {}"), 3, "lost its login"},
		{"an Ingress drops a harmless Middleware", shop + shopIngress(usesMiddleware, "") + fmt.Sprintf(middleware, "compress: {}"),
			shop + shopIngress("", ""), 0, quiet},
		{"an allowlist moves to Traefik", shop + shopIngress(allowlist, ""),
			shop + traefik + fmt.Sprintf(middleware, "ipAllowList: {sourceRange: [10.9.0.0/16]}"), 0, quiet},
		{"a route leaves its HTTPS listener", shop + fmt.Sprintf(gateway, "https"), shop + fmt.Sprintf(gateway, "http"), 3, "lost TLS"},
		{"a listener loses its login", shop + withLogin(fmt.Sprintf(gateway, "http")), shop + fmt.Sprintf(gateway, "http"), 3,
			"lost its login"},
		{"a route leaves the listener with the login", shop + withLogin(fmt.Sprintf(gateway, "http")),
			shop + withLogin(fmt.Sprintf(gateway, "https")), 3, "lost its login"},
		{"a ListenerSet loses its login", shop + withLogin(listenerSet), shop + listenerSet, 3, "lost its login"},
		{"a listener keeps its login", shop + withLogin(listenerSet), shop + withLogin(listenerSet) + operated, 0, quiet},
		{"satisfy any does not excuse the loss of ExternalAuth", shop + protected(external, anyOffice),
			shop + protected("", anyOffice), 3, "lost its login"},
		{"nor that of the allowlist beside it", shop + protected(external, anyOffice),
			shop + protected(external, "limit-rps: '1'"), 3, "lost its allowlist"},
		{"nor that of ExternalAuth beside a password", shop + protected(external, password+anyOffice),
			shop + protected("", password+anyOffice), 3, "lost its login for clients on the allowlist"},
		{"nor that of a listener's login", shop + withLogin(protected("", password+anyOffice)),
			shop + protected("", password+anyOffice), 3, "lost its login for clients on the allowlist"},
		{"a rule gains ExternalAuth", shop + protected("", password+anyOffice),
			shop + protected(external, password+anyOffice), 0, quiet},
		{"a password overrides the denylist", shop + protected("", password+denylist),
			shop + protected("", password+denylist+", satisfy: any"), 3, "lost its denylist"},
		{"a route loses its policy", shop + fmt.Sprintf(gateway, "https") + login, shop + fmt.Sprintf(gateway, "https"), 6,
			"its SecurityPolicy"},
		{"a policy shuts out replicas", shop + cartManifest, shop + cartManifest + fmt.Sprintf(policy, "cart"), 0,
			"Deployment default/web can no longer reach default/web:80/tcp"},
		{"a rule for unknown pod IPs is removed", shop + strings.Replace(policy, "podSelector: {matchLabels: {app: %s}}",
			"ipBlock: {cidr: 10.1.0.0/16}", 1), shop, 0, "Deployment default/web may now reach default/web:80/tcp"},
		{"a policy drops a client that is not in the files", shop + fmt.Sprintf(policy, "prometheus"), shop + fmt.Sprintf(policy, "web"),
			0, "pods in namespace default with app=prometheus can no longer reach"},
	} {
		t.Run(c.name, func(t *testing.T) {
			out, code := runInTrees(t, map[string]string{"old/a.yaml": c.old, "new/moved/b.yaml": c.new}, "-f new --base old")
			if code != c.code || !strings.Contains(out, c.want) {
				t.Errorf("want exit code %d and %q, got %d and\n%s", c.code, c.want, code, out)
			}
		})
	}
}

func TestBaseMapsAndConfinesPaths(t *testing.T) {
	broken := strings.Replace(shopManifests, "selector: {app: web}", "selector: {app: wbe}", 1)
	files := map[string]string{"secret.yaml": strings.ReplaceAll(broken, "name: web}", "name: secret}")}
	for _, top := range []string{"old/", "new/", "new/copy/", "cloned/"} {
		files[top+"apps/shop/web.yaml"] = broken
		files[top+"apps/shop/kustomization.yaml"] = "resources: [web.yaml]"
		files[top+"apps/prod/kustomization.yaml"] = "{namespace: prod, resources: [../shop]}"
	}
	files["cloned/.git/HEAD"] = ""
	files["new/apps/added/web.yaml"] = strings.ReplaceAll(broken, "name: web}", "name: added}")
	files["new/apps/link/web.yaml"] = "-> ../../../secret.yaml"
	files["new/apps/up/kustomization.yaml"] = "resources: [../../../secret.yaml]"
	files["new/apps/in/kustomization.yaml"] = "resources: [../../copy/apps/shop]"
	files["old/dev/web.yaml"], files["new/dev/web.yaml"] = broken, broken
	files["old/v/a/web.yaml"], files["old/v/b/web.yaml"] = broken, shopManifests
	files["new/v/a/web.yaml"], files["new/v/b/web.yaml"] = broken+"\n", strings.Replace(broken, "web:1", "web:2", 1)

	const same = "1 old finding, 0 fixed"
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"new: -f apps/shop --base ../old/apps/shop", 0, same},
		{"new: -f apps/shop --base ../old", 0, same},
		{"new: -f apps/shop --base ../old --ignore NoEndpoints", 0, same},
		{"new: -f apps/shop/web.yaml --base ../old/apps/shop/web.yaml", 0, same},
		{"new: -f apps/shop/web.yaml --base ../old", 0, same},
		{"new: -k apps/prod --base ../old/apps/prod", 1, "nothing was compared"}, // without .git, ../shop is outside
		{"-k cloned/apps/prod --base old/apps/prod", 0, same},
		{"new: -k apps/prod --base copy", 0, same},
		{"new: -f dev --base ../old/apps/shop", 0, same},
		{"-k new/apps/prod --base old", 0, same},
		{"new: -f apps/shop -f apps/added --base ../old", 3, "Service default/added"},
		{"new: -f apps/added --base ../old", 3, "it has none of these manifests"},
		{"new: -f apps/added --base ../old/apps/added", 1, "name an empty directory"},
		{"new: -f apps/shop -f apps/added --base ../old/dev", 1, "name the top of the old checkout"},
		{"new: -f v --base ../old", 3, "broken v/b/web.yaml"},
		{"new: -f . --base copy --exclude added --exclude apps/up --exclude apps/i* --exclude v --exclude dev/", 0, "checked 1 Service"},
		{"new: -f apps/link -f dev --base ../old -v", 0, "it leads out of the repository"},
		{"new: -k apps/up --base ../old", 1, "nothing was checked"},
		{"new: -k apps/in --base copy", 1, "nothing was checked"},
		{"new: -f v --exclude v/a --exclude nothing", 3, "checked 1 Service"},
		{"-f old/v --exclude **/a/*.yaml", 0, "checked 1 Service"},
		{"-f new --base=", 2, "is empty"},
		{"--base old", 2, "needs --all, and -f or -k"},
	} {
		t.Run(c.args, func(t *testing.T) {
			out, code := runInTrees(t, files, c.args)
			if code != c.code || !strings.Contains(out, c.want) || strings.Contains(out, "default/secret") || strings.Contains(out, "no finding matches") {
				t.Errorf("want exit code %d and %q, got %d and\n%s", c.code, c.want, code, out)
			}
		})
	}
}

func TestBaseHasEveryOutputFormat(t *testing.T) {
	ingress := strings.Replace(shopIngress("", ""), "path: /,", "path: '/`@team<b>[a](b)',", 1)
	files := map[string]string{"old/a.yaml": shopManifests, "new/a.yaml": shopManifests + ingress}
	for format, want := range map[string]string{
		"json":     `"base":{"path":"old","old":0,"fixed":0`,
		"sarif":    `"ruleId": "ExposureAdded"`,
		"github":   "::notice file=new/a.yaml,line=7,title=minato ExposureAdded::",
		"markdown": "- **note** `` new/a.yaml:7: Ingress default/shop: now reachable from outside: shop.example.org/`@team<b>[a](b) [ExposureAdded] ``",
	} {
		if out, _ := runInTrees(t, files, "-f new --base old -o "+format); !strings.Contains(out, want) {
			t.Errorf("want %q in\n%s", want, out)
		}
	}
}
