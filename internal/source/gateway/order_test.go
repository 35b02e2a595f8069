package gateway_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
	"minato/test/kit/testenv"
)

// versions returns a small world: for each object, the documents that it may have. They refer to each other in all ways.
func versions(t *testing.T) (all [][]string) {
	const open = "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {open: 'yes'}}}}"
	const ca = "caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]"
	all = [][]string{
		{class, class, class, object("GatewayClass", "minato", "controllerName: example.com/other")},
		{secret(t, "cert"), secret(t, "cert")}, {authority(t, "ca"), authority(t, "ca")},
		{service("web", "{name: w, port: 80}"), service("web", "{name: x, port: 80, appProtocol: h2c}")},
		{service("other/web", "{port: 80}")},
		{protection("p", basicAuth), protection("p", "limit-rps: '1'"), protection("p", "unknown: key")},
		{passwords("users", "a:{PLAIN}b"), core("Secret", "users", "data: {}")},
		{strings.Replace(protectedRoute("HTTPRoute", "p", extension("p")), "edge", "one", 1)},
		{grant("other/g", "HTTPRoute", "default", "kind: Service"), grant("other/g", "TCPRoute", "default", "kind: Service")},
		{"{apiVersion: v1, kind: Namespace, metadata: {name: default, labels: {open: 'yes'}}}"},
	}
	for _, name := range []string{"one", "two"} {
		all = append(all, []string{
			gateway(name, http+","+https, anySets, "tls: {backend: {clientCertificateRef: {name: cert}}}"),
			gateway(name, https+", {name: db, port: 80, protocol: TCP}", "tls: {frontend: {default: {validation: {"+ca+"}}}}"),
			gateway(name, "{name: http, port: 80, protocol: HTTP, hostname: a.test, "+open+"}", anySets),
			gateway(name, "{name: https, port: 443, protocol: TLS, tls: {mode: Passthrough}}"),
		}, []string{
			front(name, name, "{name: a, port: 80, targetPort: 28000}, {name: b, port: 443, targetPort: 28001}"),
			front(name, name, "{name: a, port: 80, targetPort: 28002}, {name: b, port: 443, targetPort: 28003}"),
		})
		var sets, policies []string
		routes := map[string][]string{}
		for _, other := range []string{"one", "two"} {
			for _, aged := range []string{name + "@2019", name + "@2021"} {
				sets = append(sets, object("ListenerSet", aged, "parentRef: {name: "+other+"}, "+
					"listeners: [{name: a, port: 80, protocol: HTTP, hostname: a.test}]"))
				policies = append(policies, object("BackendTLSPolicy", aged, "targetRefs: [{group: '', kind: Service, name: web"+
					map[string]string{"one": ", sectionName: w"}[other]+"}], validation: {hostname: "+name+", "+ca+"}"))
				for _, kind := range []string{"HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"} {
					for _, parent := range []string{"Gateway", "ListenerSet"} {
						routes[kind] = append(routes[kind], object(kind, aged, "parentRefs: [{kind: "+parent+", name: "+other+
							"}], rules: [{backendRefs: [{name: web, port: 80}, {name: web, namespace: other, port: 80}]}]"))
					}
				}
			}
		}
		all = append(all, sets, policies, routes["HTTPRoute"], routes["GRPCRoute"], routes["TLSRoute"], routes["TCPRoute"])
	}
	return all
}

// planText describes the ports of a plan with their rules, and its pools.
func planText(p *route.Plan) string {
	var lines []string
	for number := uint16(model.FirstGatewayTargetPort); number < model.FirstGatewayTargetPort+4; number++ {
		port := p.Port(number)
		if port == nil {
			continue
		}
		for l := range port.Listeners.All() {
			line := fmt.Sprint(port.Number, port.Owner, port.PublicPort, port.TLS, l.Spec.Ref, len(l.Spec.Certificates))
			for h := range l.Hosts.All() { // the routes of this world have no hostnames, so there is one at most
				line += fmt.Sprint(h.AllRules())
			}
			lines = append(lines, line)
		}
	}
	for _, pool := range p.Pools() {
		lines = append(lines, fmt.Sprint(pool.Name, pool.Name.Upstream, pool.Name.Upstream.ClientCertificate != nil))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func TestTheResultDoesNotDependOnTheOrderOfChanges(t *testing.T) {
	world, served := versions(t), 0
	for seed := range testenv.PropertyTestRounds(uint64(4)) {
		random, b, plan := rand.New(rand.NewPCG(seed, 0)), source.NewBuilder(), route.New(model.EmptySnapshot())
		documents := make([]string, len(world))
		for step := range 150 {
			for range 1 + random.IntN(3) {
				i := random.IntN(len(world))
				if documents[i] = world[i][random.IntN(len(world[i]))]; random.IntN(6) == 0 {
					documents[i] = ""
				}
			}
			got, want := fill(t, b, documents...), fill(t, source.NewBuilder(), documents...)
			plan = plan.Next(got)
			if a, b := textOf(got)+planText(plan), textOf(want)+planText(route.New(want)); a != b {
				t.Fatalf("seed %d, step %d: after the changes:\n%s\nfrom nothing:\n%s", seed, step, a, b)
			}
			if got.GatewayAPI.ConfigMaps.Len() != want.GatewayAPI.ConfigMaps.Len() {
				t.Fatalf("seed %d, step %d: other ConfigMaps are watched than after a start", seed, step)
			}
			if got.GatewayAPI.PasswordSecrets.Len() != want.GatewayAPI.PasswordSecrets.Len() {
				t.Fatalf("seed %d, step %d: other Secrets are watched than after a start", seed, step)
			}
			if strings.Contains(planText(plan), "Route") {
				served++
			}
		}
	}
	if served < testenv.PropertyTestRounds(60) {
		t.Errorf("only %d states had a route in a port, so the test shows little", served)
	}
}
