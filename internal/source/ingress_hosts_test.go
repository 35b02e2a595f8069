package source_test

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

// tenantIngress is an Ingress from the given year in a namespace, whose Service has the name of that namespace.
type tenantIngress struct {
	namespace                      string
	year                           int
	host, path, annotation, status string
}

func (i tenantIngress) String() string {
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress,
  metadata: {namespace: %[1]s, name: i%[2]d, uid: u%[2]d, creationTimestamp: "%[2]d-01-01T00:00:00Z",
    annotations: {%[5]s}},
  spec: {ingressClassName: minato, rules: [{host: %[3]s, http: {paths: [
    {path: '/%[4]s', pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]},
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ports: [%[6]s]}]}}}
`, i.namespace, i.year, i.host, i.path, i.annotation, i.status)
}

// planTenants replaces the Ingresses of b, and returns their plan.
func planTenants(t *testing.T, b *source.Builder, all ...tenantIngress) *route.Plan {
	t.Helper()
	text := "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, " +
		"spec: {controller: minato.io/ingress}}\n"
	for _, ing := range all {
		text += ing.String()
	}

	var objects filesource.Objects
	if err := objects.Parse("test", []byte(text)); err != nil {
		t.Fatal(err)
	}
	objects.Populate(b)
	return route.New(b.Current())
}

// servingTenant returns the namespace that gets a request, or else the status of the response.
func servingTenant(p *route.Plan, host, path string) string {
	req := table.Request{Port: route.IngressPort(false), Host: host, Path: table.Path{Normalized: path}}
	switch rule := p.Lookup(req, table.DefaultVariables).Rule; {
	case rule == nil:
		return "404"
	case rule.FailsClosed():
		return "503"
	default:
		return rule.Source.Namespace
	}
}

func TestAnEditOfAnOlderIngressTakesNoHost(t *testing.T) {
	shop := tenantIngress{namespace: "shop", year: 2022, host: "shop.test"}
	late := tenantIngress{namespace: "late", year: 2020, host: "shop.test"}
	recorded := late
	recorded.status = "{port: 80, protocol: TCP, error: shop.test/HostTaken}"
	newcomer := tenantIngress{namespace: "newcomer", year: 2024, host: "shop.test"}

	for edit, before := range map[string]tenantIngress{
		"of the host":  {namespace: "late", year: 2020, host: "other.test"},
		"of the class": {namespace: "late", year: 2020, host: "shop.test", annotation: "kubernetes.io/ingress.class: x"},
		"of a canary": {namespace: "late", year: 2020, host: "shop.test",
			annotation: "nginx.ingress.kubernetes.io/canary: 'true'"},
	} {
		b := source.NewBuilder()
		var owners []string
		for _, step := range [][]tenantIngress{
			{before, shop},
			{late, shop},
			{recorded, shop},
			{recorded},       // the host is free, so the waiting Ingress gets it
			{late},           // the status writer removes the record
			{late, newcomer}, // and the Ingress keeps the host
		} {
			owners = append(owners, servingTenant(planTenants(t, b, step...), "shop.test", "/"))
		}
		if got := strings.Join(owners, " "); got != "shop shop shop late late late" {
			t.Errorf("an edit %s: the owners are %s", edit, got)
		}
	}

	if got := servingTenant(planTenants(t, source.NewBuilder(), recorded, shop), "shop.test", "/"); got != "shop" {
		t.Errorf("after a restart, %s has the host", got)
	}
}

func TestAHostThatBecomesFreeIsKeptWithoutAStatus(t *testing.T) {
	shop := tenantIngress{namespace: "shop", year: 2022, host: "shop.test"}
	late := tenantIngress{namespace: "late", year: 2020, host: "shop.test"}
	b := source.NewBuilder()
	planTenants(t, b, tenantIngress{namespace: "late", year: 2020, host: "other.test"}, shop)
	planTenants(t, b, late, shop)
	planTenants(t, b, late)
	if got := servingTenant(planTenants(t, b, late, shop), "shop.test", "/"); got != "late" {
		t.Errorf("%s has the host", got)
	}
}

func TestIngressesShareTheRegexQuotaOfTheirNamespace(t *testing.T) {
	const regex = "nginx.ingress.kubernetes.io/use-regex: 'true'"
	large := "admin/(" + strings.Repeat("a{1000}", 30) + ")?"
	old := tenantIngress{namespace: "shop", year: 2020, host: "old.test", path: large, annotation: regex}
	others := []tenantIngress{
		{namespace: "shop", year: 2021, host: "young.test", path: large, annotation: regex},
		{namespace: "shop", year: 2022, host: "protected.test", path: large,
			annotation: regex + ", nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24"},
		{namespace: "other", year: 2023, host: "other.test", path: large, annotation: regex},
	}
	answers := func(p *route.Plan) string {
		var all []string
		for _, host := range []string{"old.test", "young.test", "protected.test", "other.test"} {
			all = append(all, servingTenant(p, host, "/admin/"))
		}
		return strings.Join(all, " ")
	}

	b := source.NewBuilder()
	p := planTenants(t, b, append(others, old)...)
	findings := fmt.Sprint(p.Findings(model.IngressName{Namespace: "shop", Name: "i2021"}))
	if got := answers(p); got != "shop 404 503 other" || !strings.Contains(findings, "100,000 steps") {
		t.Errorf("got %s, and the refused Ingress is told %s", got, findings)
	}
	if got := answers(planTenants(t, b, others...)); got != "404 shop 503 other" {
		t.Errorf("after the oldest Ingress is deleted: %s", got)
	}
}

func TestTheAliasesOfANeighborCountAgainstTheRegexQuota(t *testing.T) {
	large := tenantIngress{namespace: "shop", year: 2020, host: "shop.test",
		path: "(" + strings.Repeat("a{1000}", 30) + ")?", annotation: "nginx.ingress.kubernetes.io/use-regex: 'true'"}
	aliased := tenantIngress{namespace: "shop", year: 2021, host: "shop.test", path: "other",
		annotation: "nginx.ingress.kubernetes.io/server-alias: alias.test"}

	b := source.NewBuilder()
	var answers []string
	for _, step := range [][]tenantIngress{{large}, {large, aliased}, {large}} {
		answers = append(answers, servingTenant(planTenants(t, b, step...), "shop.test", "/"))
	}
	if got := strings.Join(answers, " "); got != "shop 404 shop" {
		t.Errorf("got %s", got)
	}
}

func TestAHostCannotBeBroughtAlongFromAClassWithItsOwnAddress(t *testing.T) {
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) { b.Restrictions.TakeOverClass = "minato,nginx" })
	shop := tenantIngress{namespace: "shop", year: 2022, host: "shop.test"}
	late := tenantIngress{namespace: "late", year: 2020, host: "shop.test"}
	elsewhere := late
	elsewhere.annotation = "kubernetes.io/ingress.class: nginx"

	planTenants(t, b, elsewhere, shop)
	if ing := b.Current().Ingress(model.IngressName{Namespace: "late", Name: "i2020"}); ing.DedicatedClass != "nginx" {
		t.Fatalf("the class has no address of its own: %+v", ing)
	}
	if got := servingTenant(planTenants(t, b, late, shop), "shop.test", "/"); got != "shop" {
		t.Errorf("%s has the host", got)
	}
}
