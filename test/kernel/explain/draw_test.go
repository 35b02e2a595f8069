//go:build linux

package explain_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// draw makes random Services and connections.
type draw struct{ *rand.Rand }

func (d draw) chance(percent int) bool { return d.IntN(100) < percent }

func (d draw) one(of ...string) string { return of[d.IntN(len(of))] }

// nodeObjects is the three nodes.
func nodeObjects() string {
	var y strings.Builder
	for n := range 3 {
		fmt.Fprintf(&y, `---
{apiVersion: v1, kind: Node, metadata: {name: node%d}, spec: {podCIDR: %s},
 status: {addresses: [{type: InternalIP, address: %s}], conditions: [{type: Ready, status: "True"}]}}
`, n+1, podCIDR(n), nodeAddr(n))
	}
	return y.String()
}

// objects is the three nodes and some Services, whose names and addresses are those of the i-th world alone.
func (d draw) objects(w *world, i int) string {
	var y strings.Builder
	y.WriteString(nodeObjects())
	fmt.Fprintf(&y,
		"---\n{apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: kube-system}, spec: {clusterIP: %s, ports: [{name: dns, port: 53, protocol: UDP}]}}\n", dnsAddr)
	var balancers []netip.AddrPort
	for k := range 6 {
		if a := d.service(&y, w, i, k); a.IsValid() {
			balancers = append(balancers, a)
		}
	}
	for k := range 3 {
		d.handwritten(&y, w, i, k, balancers)
	}
	return y.String()
}

// silent is a node that the others no longer hear, or none.
func (d draw) silent() []string {
	if d.chance(50) {
		return nil
	}
	return []string{fmt.Sprint("node", 1+d.IntN(3))}
}

// service returns its load balancer address, if it has one.
func (d draw) service(y *strings.Builder, w *world, i, k int) (balancer netip.AddrPort) {
	serial := i*6 + k
	kind := d.one("ClusterIP", "NodePort", "LoadBalancer", "LoadBalancer")
	var external []string
	if d.chance(30) {
		external = append(external, netip.AddrFrom4([4]byte{192, 0, 2, byte(1 + serial)}).String())
	}
	if d.chance(10) {
		external = append(external, nodeAddr(d.IntN(3)).String())
	}
	fmt.Fprintf(y,
		"---\napiVersion: v1\nkind: Service\nmetadata: {name: s%d}\nspec:\n  type: %s\n  clusterIP: 10.96.%d.%d\n", serial,
		kind, i, k+1)
	if len(external) > 0 {
		fmt.Fprintf(y, "  externalIPs: [%s]\n", strings.Join(external, ", "))
	}
	if kind != "ClusterIP" || len(external) > 0 {
		fmt.Fprintf(y, "  externalTrafficPolicy: %s\n", d.one("Cluster", "Local"))
	}
	fmt.Fprintf(y, "  internalTrafficPolicy: %s\n", d.one("Cluster", "Cluster", "Local"))
	if d.chance(25) {
		y.WriteString("  sessionAffinity: ClientIP\n")
	}
	if kind == "LoadBalancer" && d.chance(40) {
		fmt.Fprintf(y, "  loadBalancerSourceRanges: [%s]\n",
			strings.Join(d.some("172.30.0.0/24", "10.244.0.0/16", "198.51.100.0/24", "172.30.0.12/32", "10.244.2.0/24"), ", "))
	}
	y.WriteString("  ports:\n")
	for _, protocol := range d.some("TCP", "UDP") {
		fmt.Fprintf(y, "  - {name: %s, protocol: %s, port: %d", strings.ToLower(protocol), protocol, 80+k)
		if kind != "ClusterIP" {
			fmt.Fprintf(y, ", nodePort: %d", 30000+serial)
		}
		y.WriteString("}\n")
	}
	if kind == "LoadBalancer" {
		a := balanced.First.As4()
		a[3] += byte(serial)
		balancer = netip.AddrPortFrom(netip.AddrFrom4(a), uint16(80+k))
		fmt.Fprintf(y, "status: {loadBalancer: {ingress: [{ip: %s}]}}\n", balancer.Addr())
	}
	d.slice(y, w, serial)
	return balancer
}

// slice lists endpoints in every condition there is. Some Services have none, and some only such as are no use.
func (d draw) slice(y *strings.Builder, w *world, serial int) {
	fmt.Fprintf(y,
		"---\napiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: s%d-1, labels: {kubernetes.io/service-name: s%d}}\naddressType: IPv4\n", serial, serial)
	fmt.Fprintf(y, "ports: [{name: tcp, protocol: TCP, port: %d}, {name: udp, protocol: UDP, port: %d}]\nendpoints:\n",
		backendPort, backendPort)
	ready, included := d.one("true", "true", "true", "false"), 15+d.IntN(60)
	if d.chance(10) {
		included = 0
	}
	for _, p := range w.backends() {
		if !d.chance(included) {
			continue
		}
		condition := d.one(
			"ready: "+ready+", serving: "+ready+", terminating: false",
			"ready: "+ready+", serving: true, terminating: "+map[string]string{"true": "false", "false": "true"}[ready],
			"ready: false, serving: false, terminating: false",
			"ready: false, serving: false, terminating: true",
			"ready: false, serving: true, terminating: true",
		)
		fmt.Fprintf(y, "- {addresses: [%s], nodeName: %s, conditions: {%s}}\n", p.addr, nodeOf(p.addr), condition)
	}
}

// handwritten is a Service without a selector, over slices as people write them: with and without mistakes, with
// endpoints outside the cluster and at addresses of Services.
func (d draw) handwritten(y *strings.Builder, w *world, i, k int, balancers []netip.AddrPort) {
	name, own, namespace := fmt.Sprintf("h%d-%d", i, k), fmt.Sprintf("10.96.%d.%d", i, 100+k), d.one("default", "shop")
	kind, node := d.one("ClusterIP", "NodePort"), 31000+3*i+k
	clusterIP := own
	if d.chance(30) {
		kind, clusterIP = "ClusterIP", "None"
	}
	fmt.Fprintf(y,
		"---\napiVersion: v1\nkind: Service\nmetadata: {name: %s, namespace: %s}\nspec:\n  type: %s\n  clusterIP: %s\n  ports: [{name: tcp, port: %d", name, namespace, kind, clusterIP, backendPort)
	if kind == "NodePort" {
		fmt.Fprintf(y, ", nodePort: %d", node)
	}
	y.WriteString("}]\n")
	if kind == "NodePort" {
		fmt.Fprintf(y, "  externalTrafficPolicy: %s\n", d.one("Cluster", "Cluster", "Local"))
	}
	if clusterIP != "None" && d.chance(20) {
		y.WriteString("  sessionAffinity: ClientIP\n")
	}
	for n := range 1 + d.IntN(3) {
		var addrs []string
		port := backendPort
		for range 1 + d.IntN(3) {
			pod, outside := w.pods[d.IntN(len(w.pods))], w.outside[d.IntN(len(w.outside))]
			addrs = append(addrs, d.one(pod.addr.String(), outside.addr.String()))
		}
		switch d.IntN(8) { // an address of a Service, or a node's
		case 0:
			addrs = []string{own}
		case 1:
			addrs, port = []string{nodeAddr(d.IntN(3)).String()}, 31000+3*i+d.IntN(3)
		case 2:
			addrs, port = []string{nodeAddr(d.IntN(3)).String()}, d.IntN(2)*(backendPort-9999)+9999
		case 3:
			if len(balancers) > 0 {
				a := balancers[d.IntN(len(balancers))]
				addrs, port = []string{a.Addr().String()}, int(a.Port())
			}
		}
		ports := d.one("[{name: tcp, port: %d}]", "[{name: tcp, port: %d}]", "[{name: tcp, port: %d}]",
			"[{name: tcp, port: %d, protocol: UDP}]", "[{name: http, port: %d}]", "[]")
		if ports != "[]" {
			ports = fmt.Sprintf(ports, port)
		}
		labels := d.one("kubernetes.io/service-name: "+name, "kubernetes.io/service-name: "+name,
			"kubernetes.io/service-name: "+name, "kubernetes.io/service-name: other", "app: "+name)
		family := d.one("IPv4", "IPv4", "IPv4", "IPv4", "FQDN")
		fmt.Fprintf(y,
			"---\napiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: %s-%d, namespace: %s, labels: {%s}}\naddressType: %s\nports: %s\nendpoints:\n", name, n, namespace, labels, family, ports)
		for _, a := range addrs {
			if family == "FQDN" {
				a = "www.example.com"
			}
			fmt.Fprintf(y, "- {addresses: [%s], nodeName: %q, conditions: {%s}}\n", a, d.one("", "", "node1", "node2"),
				d.one("", "", "ready: true", "ready: false", "serving: false"))
		}
	}
}

// some is one or more of them.
func (d draw) some(of ...string) []string {
	d.Shuffle(len(of), func(i, j int) { of[i], of[j] = of[j], of[i] })
	return of[:1+d.IntN(len(of))]
}

// connections go to frontends mostly, sometimes to where there is none.
func (d draw) connections(w *world, s *model.Snapshot) []connection {
	var frontends []connection
	for svc := range s.Services() {
		for _, f := range svc.Frontends {
			if svc.Name == dnsService { // which answers questions about names only
				continue
			}
			to := []netip.AddrPort{f.Addr}
			if f.Kind == model.NodePort {
				to = nil
				for n := range 3 {
					to = append(to, netip.AddrPortFrom(nodeAddr(n), f.Addr.Port()))
				}
			}
			for _, a := range to {
				frontends = append(frontends, connection{network: f.Protocol.String(), to: a})
			}
		}
	}
	origins := w.origins()
	all := map[string]connection{}
	for len(all) < pairsPerWorld {
		c := frontends[d.IntN(len(frontends))]
		c.from = origins[d.IntN(len(origins))]
		switch {
		case d.chance(8) && !externalIPs.Contains(c.to.Addr()): // other ports of which are left alone
			c.to = netip.AddrPortFrom(c.to.Addr(), 9999)
		case d.chance(3) && !externalIPs.Contains(c.to.Addr()):
			c.network = map[string]string{"tcp": "udp", "udp": "tcp"}[c.network]
		case d.chance(3):
			c.to = netip.AddrPortFrom(w.pods[d.IntN(len(w.pods))].addr, backendPort)
		case d.chance(2):
			c.to = netip.MustParseAddrPort("10.97.1.1:80")
		case d.chance(3): // a program on a node
			c.to = netip.AddrPortFrom(nodeAddr(d.IntN(3)), backendPort)
		case d.chance(3) && c.from.ns != w.lan[0].ns:
			c.to = netip.AddrPortFrom(w.outside[d.IntN(len(w.outside))].addr, backendPort)
		}
		all[c.String()] = c
	}
	return slices.Collect(maps.Values(all))
}
