//go:build linux

package connections

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
)

const podPort = 8080

const pools = `{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb-system, name: all},
 spec: {addresses: [172.30.0.200-172.30.0.219]}}
---
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb-system, name: edge},
 spec: {addresses: [172.30.0.220/32]}}
---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {namespace: metallb-system, name: all},
 spec: {ipAddressPools: [all]}}
---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {namespace: metallb-system, name: edge},
 spec: {ipAddressPools: [edge], nodeSelectors: [{matchLabels: {kubernetes.io/hostname: node4}}]}}`

// service is a Service of type LoadBalancer.
type service struct {
	namespace, name string
	host            int // the last byte of its load balancer IP
	port            uint16
	local, direct   bool          // externalTrafficPolicy Local, and direct server return
	udp             bool          // it has its port for UDP too
	shared, edge    bool          // its IP is shared, or is announced by edgeNode
	drainTimeout    time.Duration // 0: none

	clusterIP netip.Addr
	pods      []*pod    // its endpoints
	published time.Time // when they last changed
}

// newServices returns Services that have the same names in two namespaces, but behave differently.
func newServices() []*service {
	return []*service{
		{namespace: "blue", name: "web", host: 200, port: 80, udp: true},
		{namespace: "green", name: "web", host: 201, port: 80, udp: true, local: true},
		{namespace: "blue", name: "db", host: 202, port: 80, udp: true, local: true, drainTimeout: 6 * time.Second},
		{namespace: "green", name: "db", host: 203, port: 80, udp: true, drainTimeout: 4 * time.Second},
		{namespace: "blue", name: "files", host: 204, port: 80, udp: true, local: true, direct: true},
		{namespace: "green", name: "files", host: 205, port: 80, local: true, direct: true, drainTimeout: 5 * time.Second},
		{namespace: "blue", name: "mail", host: 210, port: 80, udp: true, local: true, direct: true, shared: true},
		{namespace: "green", name: "mail", host: 210, port: 81, local: true, direct: true, shared: true},
		{namespace: "blue", name: "shop", host: 220, port: 80, local: true, direct: true, edge: true},
		{namespace: "green", name: "shop", host: 206, port: 80},
	}
}

func (s *service) String() string { return s.namespace + "/" + s.name }

func (s *service) vip() netip.Addr { return lanAddr(s.host) }

// readyPods returns the pods that should get new connections.
func (s *service) readyPods() []*pod {
	return slices.DeleteFunc(slices.Clone(s.pods), func(p *pod) bool {
		return !p.terminating.IsZero() || !p.boot.killed.IsZero()
	})
}

// pod answers each request with its name and the address that it sees of the client.
type pod struct {
	name    string // with its namespace
	service *service
	node    *node
	boot    *boot
	addr    netip.AddrPort
	stop    context.CancelFunc // closes its sockets

	terminating, exited time.Time // zero until then
}

func (w *world) createServices() {
	w.api.SetCustom(pools)
	for _, name := range []string{"blue", "green"} {
		w.api.Set(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}})
	}

	w.services = newServices()
	for i, s := range w.services {
		s.clusterIP = netip.AddrFrom4([4]byte{10, 96, 0, byte(10 + i)})
		w.api.Set(s.object(i))
		for _, n := range w.choosePlacement() {
			w.startPod(s, n)
		}
		w.publishEndpoints(s)
	}
}

// addresses returns the load balancer IPs.
func (w *world) addresses() (all []netip.Addr) {
	for _, s := range w.services {
		if !slices.Contains(all, s.vip()) {
			all = append(all, s.vip())
		}
	}
	return all
}

func (s *service) protocols() map[string]corev1.Protocol {
	if s.udp {
		return map[string]corev1.Protocol{"tcp": corev1.ProtocolTCP, "udp": corev1.ProtocolUDP}
	}
	return map[string]corev1.Protocol{"tcp": corev1.ProtocolTCP}
}

func (s *service) object(age int) *corev1.Service {
	o := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: s.namespace, Name: s.name, UID: types.UID(s.String()),
			CreationTimestamp: metav1.Unix(int64(1+age), 0),
			Annotations:       map[string]string{"metallb.io/loadBalancerIPs": s.vip().String()}},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: s.clusterIP.String(),
			Selector: map[string]string{"app": s.name}, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyCluster},
	}
	o.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: s.vip().String()}}
	for name, protocol := range s.protocols() {
		o.Spec.Ports = append(o.Spec.Ports,
			corev1.ServicePort{Name: name, Protocol: protocol, Port: int32(s.port), TargetPort: intstr.FromInt(podPort)})
	}

	if s.local {
		o.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	}
	if s.direct {
		o.Annotations["minato.io/direct-server-return"] = "true"
	}
	if s.shared {
		o.Annotations["metallb.io/allow-shared-ip"] = s.name
	}
	if s.drainTimeout > 0 {
		o.Annotations["minato.io/drain-timeout"] = s.drainTimeout.String()
	}
	return o
}

func newSlice(namespace, service string) *discoveryv1.EndpointSlice {
	return &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4, ObjectMeta: metav1.ObjectMeta{
		Namespace: namespace, Name: service + "-1", Labels: map[string]string{discoveryv1.LabelServiceName: service}}}
}

// publishEndpoints does the work of Kubernetes' EndpointSlice controller.
func (w *world) publishEndpoints(s *service) {
	slice := newSlice(s.namespace, s.name)
	for name, protocol := range s.protocols() {
		slice.Ports = append(slice.Ports,
			discoveryv1.EndpointPort{Name: &name, Protocol: &protocol, Port: new(int32(podPort))})
	}
	for _, p := range s.pods {
		serving := p.boot.notReady.IsZero() && p.boot == p.node.boot
		terminating := !p.terminating.IsZero()
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
			Addresses: []string{p.addr.Addr().String()},
			NodeName:  &p.node.name,
			TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: s.namespace, Name: p.name[len(s.namespace)+1:]},
			Conditions: discoveryv1.EndpointConditions{Ready: new(serving && !terminating), Serving: &serving,
				Terminating: &terminating},
		})
	}
	w.api.Set(slice)
	s.published = time.Now()
}

// choosePlacement returns a node for each of two to four pods. They are on at least two living nodes, so that every
// Service outlives any node.
func (w *world) choosePlacement() []*node {
	hosts := slices.DeleteFunc(w.shuffledNodes(), func(n *node) bool { return n.number == edgeNode || !n.alive() })
	placement := slices.Clone(hosts[:2])
	for range w.random.IntN(3) {
		placement = append(placement, hosts[w.random.IntN(len(hosts))])
	}
	return placement
}

func (w *world) shuffledNodes() []*node {
	all := slices.Clone(w.nodes)
	w.random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// startPod adds a pod to a Service, at an address that no other pod has had.
func (w *world) startPod(s *service, n *node) {
	host := 128
	for _, p := range w.pods {
		if p.node == n {
			host++
		}
	}
	addr := netip.MustParseAddrPort(fmt.Sprintf("10.244.%d.%d:%d", n.number, host, podPort))

	ctx, stop := context.WithCancel(context.Background())
	p := &pod{name: fmt.Sprintf("%s-%d-on-%s", s, len(w.pods), n.name), service: s, node: n, boot: n.boot, addr: addr,
		stop: stop}
	w.pods[p.name] = p
	s.pods = append(s.pods, p)

	listener, err := n.podNS.Listen(ctx, "tcp", addr.String())
	w.must(err)
	context.AfterFunc(ctx, func() { listener.Close() })
	w.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			w.running.Go(func() { p.serveTCP(ctx, conn) })
		}
	})

	socket, err := n.podNS.ListenPacket(ctx, "udp", addr.String())
	w.must(err)
	context.AfterFunc(ctx, func() { socket.Close() })
	w.running.Go(func() { p.serveUDP(socket) })
}

func (p *pod) reply(client net.Addr) []byte { return fmt.Append(nil, p.name, " ", client.String()) }

func (p *pod) serveTCP(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	for request := make([]byte, 1); ; {
		if _, err := conn.Read(request); err != nil {
			return
		}
		if _, err := conn.Write(p.reply(conn.RemoteAddr())); err != nil {
			return
		}
	}
}

func (p *pod) serveUDP(socket net.PacketConn) {
	for request := make([]byte, 1); ; {
		_, from, err := socket.ReadFrom(request)
		if err != nil {
			return
		}
		_, _ = socket.WriteTo(p.reply(from), from) // the client notices a lost reply
	}
}

// removePods ends some pods of a Service, and removes their endpoints.
func (w *world) removePods(s *service, chosen func(*pod) bool) {
	for _, p := range s.pods {
		if chosen(p) {
			p.exited = time.Now()
			p.stop()
		}
	}
	s.pods = slices.DeleteFunc(s.pods, chosen)
	w.publishEndpoints(s)
}
