package dashboard

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"minato/internal/inspect/explain/query"
	"minato/internal/model"
	"minato/internal/route/ingress"
)

// Ingress is one Ingress with its paths, a Gateway with its listeners, or a route with its rules.
type Ingress struct {
	Kind          string   `json:"kind,omitempty"` // empty for an Ingress
	Namespace     string   `json:"namespace"`
	Name          string   `json:"name"`
	Class         string   `json:"class,omitempty"`
	Addrs         []string `json:"addrs"` // addresses and hostnames from the status; for a route, its parents
	Routes        []Route  `json:"routes"`
	OmittedRoutes int      `json:"more,omitempty"` // number of routes that are not listed
	Health
}

// Route is one path of an Ingress.
type Route struct {
	Rule    string `json:"rule"`    // host and path, as they are written
	Backend string `json:"backend"` // "web:80"
	URL     string `json:"url"`     // an example request that matches the rule
}

// searchIngress converts an Ingress for the page, keeping only the paths that match the search text. If the Ingress's
// name, class or address matches, it keeps all paths. found is false if nothing matches.
func searchIngress(ing *model.Ingress, text string) (out Ingress, found bool) {
	out = Ingress{
		Namespace: ing.Name.Namespace,
		Name:      ing.Name.Name,
		Class:     ing.Class,
		Addrs:     []string{},
		Routes:    []Route{},
	}
	for _, a := range ing.Addrs {
		out.Addrs = append(out.Addrs, a.String())
	}
	out.Addrs = append(out.Addrs, ing.Hostnames...)

	matchesIngress := anyContains(text, ing.Name.String(), ing.Class) || anyContains(text, out.Addrs...)
	forEachPath(ing, nil, func(rule, host, path string, b model.IngressBackend) {
		if matchesIngress || anyContains(text, rule, b.String()) {
			out.addRoute(func() Route { return Route{Rule: rule, Backend: b.String(), URL: exampleURL(ing, host, path)} })
		}
	})
	return out, matchesIngress || len(out.Routes) > 0
}

// forEachPath calls add for each path of an Ingress, and for its default backend. For a canary, pass canaryPaths to
// skip the parts that are only copied from the main Ingress.
func forEachPath(i *model.Ingress, canaryPaths []ingress.CanaryPath,
	add func(rule, host, path string, b model.IngressBackend)) {
	for _, r := range i.Rules {
		for _, p := range r.Paths {
			if !ingress.IsCopiedPath(canaryPaths, r.Host, p) {
				add(cmp.Or(r.Host, "*")+p.Path, r.Host, p.Path, p.Backend)
			}
		}
	}

	if i.DefaultBackend != nil && len(canaryPaths) == 0 {
		host := ""
		if len(i.Rules) > 0 {
			host = i.Rules[0].Host
		}
		add("all other paths", host, "/any-other-path", *i.DefaultBackend)
	}
}

// exampleURL returns a URL for a host and a path of an Ingress. It uses HTTPS if the host has TLS, because plain HTTP
// would usually just be redirected.
func exampleURL(i *model.Ingress, host, path string) string {
	u := url.URL{Scheme: "http", Host: strings.Replace(host, "*", "any", 1), Path: query.ExamplePath(i, path)}
	coversHost := func(t model.IngressTLS) bool { return len(t.Hosts) == 0 || slices.Contains(t.Hosts, host) }
	if slices.ContainsFunc(i.TLS, coversHost) {
		u.Scheme = "https"
	}
	if host == "" {
		u.Host = "any.example"
	}
	return u.String()
}
