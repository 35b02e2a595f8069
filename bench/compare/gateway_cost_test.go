//go:build linux

package compare

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"minato/internal/statuswriter"
)

var (
	memoryRoutes = flag.String("memory-routes", "5000,50000",
		"numbers of routes in TestGateway's case memory; Traefik gets only the first")
	requestRoutes = flag.Int("request-routes", 1, "number of routes, and of Ingresses, in TestGateway's case request")
)

// routeMemory is the cost of a new process that serves a number of routes.
type routeMemory struct {
	proxy                string
	routes               int
	start, cpu           time.Duration
	rss, anonymous, peak float64 // MB
	load                 string
}

func compareRouteMemory(t *testing.T, proxies []gatewayProxy) {
	counts := parseCounts(t, *memoryRoutes)
	var all []routeMemory
	first := map[string]routeMemory{}
	for _, p := range atDefaults(proxies) {
		t.Run(p.name, func(t *testing.T) {
			g := newCluster(t).addGateway(t, p, false)
			first[p.name] = g.measureMemory(t, counts[0])
			all = append(all, first[p.name])
			if p.name == minatoName {
				for _, routes := range counts[1:] {
					all = append(all, g.measureMemory(t, routes))
				}
			}
		})
	}
	printHeader("routes", "proxy", "start until all are served", "CPU", "RSS MB", "to Traefik", "anonymous MB",
		"to Traefik", "peak MB", fmt.Sprintf("to %d routes: time; RSS", counts[0]))
	for _, m := range all {
		own, traefik := first[m.proxy], first[traefikName]
		if m.routes != traefik.routes {
			traefik = routeMemory{}
		}
		fmt.Printf("| %d | %s | %s | %s | %.0f | %s | %.0f | %s | %.0f | %s; %s | load %s |\n", m.routes, m.proxy,
			short(m.start), short(m.cpu), m.rss, ratio(m.rss, traefik.rss), m.anonymous,
			ratio(m.anonymous, traefik.anonymous), m.peak, ratio(m.start, own.start), ratio(m.rss, own.rss), m.load)
	}
}

// measureMemory reads the memory after one request for each route and a rest. The CPU time includes both.
func (g *gateway) measureMemory(t *testing.T, routes int) routeMemory {
	start := g.restartWith(t, routes)
	time.Sleep(*idleWait)
	return routeMemory{g.name, routes, start, g.proxy.cpu(), g.proxy.rss(), g.proxy.proportionalKB(t, "Pss_Anon") / 1024,
		g.proxy.peak(t), load()}
}

// compareRouteRequests measures as TestIngress does. One process of minato serves both the routes and the Ingresses.
func compareRouteRequests(t *testing.T, proxies []gatewayProxy) {
	const ingressName = "minato, Ingress"
	requests := requestCase{routes: max(*requestRoutes, 1), clients: 32, bytes: smallPage, protocol: http1}
	c := newCluster(t)
	c.host = host(requests.routes / 2)
	create(t, c.core.NetworkingV1().IngressClasses(), ingressClass())
	for i := range requests.routes {
		create(t, c.core.NetworkingV1().Ingresses(namespace), ingress(i))
	}
	for _, p := range atDefaults(proxies) {
		g := c.addGateway(t, p, true)
		g.restartWith(t, requests.routes)
		c.proxies = append(c.proxies, g.proxy)
		if p.name == minatoName {
			c.proxies = append(c.proxies,
				runningProxy{httpProxy{name: ingressName, plain: statuswriter.ProxyServiceTargetPorts.HTTP}, g.proxy.running})
		}
	}
	for _, p := range c.proxies {
		c.waitForHost(t, p, c.host)
	}
	c.waitUntilIdle(t)
	cpu, p99 := samples{}, samples{}
	for range *rounds {
		for _, p := range c.proxies {
			used, latencies := c.measureRequests(t, p, requests)
			cpu.add(p.name, float64(used.Microseconds())/float64(len(latencies)))
			p99.add(p.name, at(latencies, 0.99).Seconds()*1000)
		}
	}
	printHeader("routes", "proxy", "CPU for a request", "to the Ingress", "to Traefik", "p99")
	for _, p := range c.proxies {
		fmt.Printf("| %d | %s | %.1f µs | %s | %s | %.1f ms | load %s |\n", requests.routes, p.name, median(cpu[p.name]),
			cpu.ratio(p.name, ingressName), cpu.ratio(p.name, traefikName), median(p99[p.name]), load())
	}
}
