//go:build !race

package source_test

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"strings"
	"testing"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

var heapProfiles = flag.String("heap-profiles", "", "folder for the profiles of the tests of the live heap")

// In these manifests, # is the number of a route, and @ the end of an address. They have what the API and minato add.
const (
	storedName   = `name: app-#, namespace: default, uid: 6f1c2a4e-8b3d-4c5f-9a7e-00000000#, generation: 1`
	routeParents = `
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
 spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.97.0.1, ports: [{port: 80}]}}`
	plainIngress = `
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {` + storedName + `},
 spec: {ingressClassName: minato, rules: [{host: app-#.example.com,
   http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]},
 status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}`
	plainRoute = `
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {` + storedName + `},
 spec: {parentRefs: [{name: web}], hostnames: [app-#.example.com],
   rules: [{matches: [{path: {type: PathPrefix, value: /}}], backendRefs: [{kind: Service, name: web, port: 80}]}]},
 status: {parents: [{parentRef: {name: web}, controllerName: minato.io/gateway, conditions: [
   {type: Accepted, status: "True", reason: Accepted, message: accepted by minato, observedGeneration: 1},
   {type: ResolvedRefs, status: "True", reason: ResolvedRefs, message: all references are valid,
    observedGeneration: 1}]}]}}`
	usualIngress = `
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {` + storedName + `, annotations: {
   cert-manager.io/cluster-issuer: letsencrypt, nginx.ingress.kubernetes.io/proxy-body-size: 50m,
   nginx.ingress.kubernetes.io/proxy-read-timeout: "300"}},
 spec: {ingressClassName: minato, tls: [{hosts: [app-#.example.com], secretName: app-#}],
   rules: [{host: app-#.example.com,
     http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app-#, port: {number: 80}}}}]}}]},
 status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}
---` + usualService
	usualService = `
{apiVersion: v1, kind: Service, metadata: {` + storedName + `},
 spec: {clusterIP: 10.96.@, selector: {app: app-#}, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
 metadata: {` + storedName + `, labels: {kubernetes.io/service-name: app-#}},
 endpoints: [{addresses: [10.244.@]}, {addresses: [10.245.@]}]}`
)

// TestTheLiveHeapOfARoute measures the objects, the snapshot and the plan. The limits leave a tenth for new fields.
func TestTheLiveHeapOfARoute(t *testing.T) {
	const routes = 1250 // Go's maps are then as full as with 5,000
	for _, c := range []struct {
		name, manifest string
		limit          int64
	}{
		{"Ingress", plainIngress, 2700},
		{"HTTPRoute", plainRoute, 2700},
		{"Ingress with Service, certificate and annotations", usualIngress, 8600},
	} {
		planRoutes(t, c.manifest, 1) // fills the caches of the decoders
		before := liveHeap()
		b, plan := planRoutes(t, c.manifest, routes)
		each := (liveHeap() - before) / routes
		if t.Logf("%s: %d bytes", c.name, each); each > c.limit {
			t.Errorf("the limit is %d bytes; -heap-profiles with -memprofilerate 1 shows what holds them", c.limit)
		}
		writeHeapProfile(t, c.name)
		runtime.KeepAlive(b)
		var text strings.Builder
		if err := plan.WriteText(&text); err != nil || strings.Count(text.String(), "-> default/") < routes {
			t.Errorf("%s: the plan lacks routes: %v\n%.2000s", c.name, err, &text)
		}
	}
}

func TestTheLiveHeapOfAServiceInDNS(t *testing.T) {
	const services, limit = 1250, 3000
	publish := func(services int) (*source.Builder, *dns.Table) {
		b := source.NewBuilder()
		fillRoutes(t, b, usualService, services)
		names, err := dns.NewTable(dns.Zone{Domain: "cluster.local"})
		if err == nil {
			err = names.Publish(t.Context(), b.Current(), nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		return b, names
	}
	publish(1)
	before := liveHeap()
	b, names := publish(services)
	each := (liveHeap() - before) / services
	t.Logf("Service: %d bytes", each)
	if each > limit {
		t.Errorf("the limit is %d bytes", limit)
	}
	writeHeapProfile(t, "Service")
	runtime.KeepAlive(b)
	if records := len(names.View().Records()); records < 7*services {
		t.Errorf("there are only %d records", records)
	}
}

func fillRoutes(t *testing.T, b *source.Builder, manifest string, routes int) {
	var all filesource.Objects
	text := fmt.Appendln(nil, routeParents, "\n---", repeated(routes, manifest, "\n---"))
	if err := all.Parse("routes", text); err != nil {
		t.Fatal(err)
	}
	all.Populate(b)
}

func planRoutes(t *testing.T, manifest string, routes int) (*source.Builder, *route.Plan) {
	b := source.NewBuilder()
	fillRoutes(t, b, manifest, routes)
	if manifest == usualIngress { // Fill would also read each Secret as a list of passwords
		b.Update(func(b *source.Batch) {
			for _, name := range numbered(routes, "app-#") {
				o, _ := newTLSSecret(t, name, name+".example.com")
				b.Secrets.Set(secret(t, o))
			}
		})
	}
	return b, route.New(b.Current().ForNode(&model.Node{Name: "node1"}))
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // for sync.Pool
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func writeHeapProfile(t *testing.T, name string) {
	if *heapProfiles == "" {
		return
	}
	f, err := os.Create(filepath.Join(*heapProfiles, name))
	if err == nil {
		err = errors.Join(pprof.WriteHeapProfile(f), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestARestoredStatusIsAChangeAlthoughStatusesAreShared(t *testing.T) {
	b, _ := planRoutes(t, plainRoute, 1)
	first := b.Current()
	fillRoutes(t, b, strings.ReplaceAll(plainRoute, "True", "False"), 1)
	fillRoutes(t, b, plainRoute, 1)
	changes := 0
	b.Current().GatewayAPI.ReportedStatuses.Diff(first.GatewayAPI.ReportedStatuses,
		func(_ model.ObjectRef, _, _ *model.ReportedStatus) {
			changes++
		})
	if changes != 1 {
		t.Errorf("%d statuses have changed, want 1", changes)
	}
}
