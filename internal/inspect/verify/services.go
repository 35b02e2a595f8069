package verify

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"minato/internal/sys/wake"
)

const (
	podPort             = 8080
	sharedEndpointLabel = "minato.io/verify-shared"
	// fakeLoadBalancerClass is a loadBalancerClass that no controller implements, so no cloud charges for its Services.
	// The run writes made-up addresses into their status, and the Service proxies program those like real ones.
	fakeLoadBalancerClass = "minato.io/verify"

	optionalAddressTimeout = 10 * time.Second
	requiredAddressTimeout = 3 * time.Minute // clouds are slow, and ingress-nginx writes the status once a minute
)

// addrAllocator hands out made-up addresses from the ranges reserved for documentation. These are not routed on the
// internet, so a Service that uses one intercepts no real traffic. Each run starts at a random address, to avoid
// collisions with concurrent runs.
type addrAllocator struct {
	lastByte  byte
	nodeAddrs []netip.Addr // never handed out; some labs put their nodes in these ranges
}

// allocate returns the next free address of each family, from 203.0.113.0/24 and 2001:db8:6d69:6e61::/64. Both
// addresses end in the same byte, which wraps around.
func (a *addrAllocator) allocate(families []corev1.IPFamily) (addrs []string) {
	for {
		a.lastByte++
		a4 := netip.AddrFrom4([4]byte{203, 0, 113, a.lastByte})
		a6 := netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 0x6d, 0x69, 0x6e, 0x61, 15: a.lastByte})
		if a.lastByte == 0 || a.lastByte == 255 || slices.Contains(a.nodeAddrs, a4) {
			continue
		}
		for _, f := range families {
			addrs = append(addrs, map[corev1.IPFamily]netip.Addr{corev1.IPv4Protocol: a4, corev1.IPv6Protocol: a6}[f].String())
		}
		return addrs
	}
}

// newService returns a Service with one port for TCP and UDP.
func newService(name string, kind corev1.ServiceType, port int32, selector map[string]string) *corev1.Service {
	target := intstr.FromInt32(podPort)
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: corev1.ServiceSpec{
			Type:           kind,
			Selector:       selector,
			IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack),
			Ports: []corev1.ServicePort{
				{Name: "tcp", Protocol: corev1.ProtocolTCP, Port: port, TargetPort: target},
				{Name: "udp", Protocol: corev1.ProtocolUDP, Port: port, TargetPort: target},
			},
		},
	}
}

func podSelector(name string) map[string]string { return map[string]string{verifyLabel: name} }

// createServices creates the Services before the pods, so that the proxies know them when the pods are ready.
func (s *Session) createServices(ctx context.Context, nodes []corev1.Node) error {
	l := &s.layout
	port := 20000 + rand.Int32N(10000)

	shared := map[string]string{sharedEndpointLabel: "true"}
	spread := newService(twoEndpointService, corev1.ServiceTypeClusterIP, port, shared)
	empty := newService(noEndpointsService, corev1.ServiceTypeNodePort, port, podSelector("none"))
	affinity := newService(affinityService, corev1.ServiceTypeClusterIP, port, shared)
	affinity.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
	headless := newService(headlessService, corev1.ServiceTypeClusterIP, port, shared)
	headless.Spec.ClusterIP = corev1.ClusterIPNone
	hostPort := newService(hostPortService, corev1.ServiceTypeNodePort, port, nil)
	hostPort.Spec.Ports = hostPort.Spec.Ports[1:] // UDP only, which leaves the TCP port to the hostNetwork pods
	if err := s.createEachService(ctx, spread, affinity, headless, hostPort, empty); err != nil {
		return err
	}

	allocator := &addrAllocator{lastByte: byte(rand.N(256))}
	for _, n := range nodes {
		allocator.nodeAddrs = append(allocator.nodeAddrs, nodeAddresses(&n)...)
	}

	for _, node := range l.nodes {
		if err := s.createNodeServices(ctx, node, port, allocator); err != nil {
			return err
		}
	}

	if why := loadBalancerSkipReason(ctx, s.api, s.cfg, nodes); why != "" {
		l.skipReasons[balancerService] = why
		l.skipReasons[localBalancerService] = why
	} else if err := s.createRealLoadBalancers(ctx); err != nil {
		return err
	}
	return s.createIngress(ctx, port)
}

// createNodeServices creates the Services whose only endpoint is one of the node's pods.
func (s *Session) createNodeServices(ctx context.Context, node *testNode, port int32, allocator *addrAllocator) error {
	l := &s.layout
	backend := podSelector(node.objectName(backendPod))
	families := l.services[twoEndpointService].Spec.IPFamilies

	internal := newService(node.objectName(internalLocalService), corev1.ServiceTypeClusterIP, port, backend)
	internal.Spec.InternalTrafficPolicy = new(corev1.ServiceInternalTrafficPolicyLocal)
	external := newService(node.objectName(externalIPService), corev1.ServiceTypeClusterIP, port, backend)
	external.Spec.ExternalIPs = allocator.allocate(families)
	self := newService(node.objectName(hairpinService), corev1.ServiceTypeClusterIP, port,
		podSelector(node.objectName(clientPod)))
	host := newService(node.objectName(hostNetworkService), corev1.ServiceTypeNodePort, port,
		podSelector(node.objectName(hostPod)))
	host.Spec.Ports = host.Spec.Ports[:1] // TCP only
	host.Spec.Ports[0].TargetPort = intstr.FromInt32(l.hostPort())
	if err := s.createEachService(ctx, internal, external, self, host); err != nil {
		return err
	}

	local := newService(node.objectName(externalLocalService), corev1.ServiceTypeLoadBalancer, port, backend)
	local.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	cluster := newService(node.objectName(clusterPolicyService), corev1.ServiceTypeLoadBalancer, port, backend)
	for _, svc := range []*corev1.Service{cluster, local} {
		if err := s.createFakeLoadBalancer(ctx, svc, allocator.allocate(families)); err != nil {
			return err
		}
	}
	return nil
}

// createFakeLoadBalancer creates a LoadBalancer Service of fakeLoadBalancerClass and writes addrs into its status. If
// the cluster rejects it, it creates a NodePort Service instead.
func (s *Session) createFakeLoadBalancer(ctx context.Context, svc *corev1.Service, addrs []string) error {
	api := s.api.CoreV1().Services(s.layout.namespace)
	svc.Spec.LoadBalancerClass = new(fakeLoadBalancerClass)
	created, err := api.Create(ctx, svc, metav1.CreateOptions{})
	if isRejected(err) {
		s.layout.skipReasons[svc.Name] = err.Error()
		svc.Spec.Type = corev1.ServiceTypeNodePort
		svc.Spec.LoadBalancerClass = nil
		return s.createEachService(ctx, svc)
	}
	if err != nil {
		return fmt.Errorf("create the Service %s: %w", svc.Name, err)
	}

	s.layout.services[svc.Name] = created.DeepCopy()
	for _, a := range addrs {
		created.Status.LoadBalancer.Ingress = append(created.Status.LoadBalancer.Ingress, corev1.LoadBalancerIngress{IP: a})
	}

	created.ResourceVersion = "" // update even if a controller has changed the Service in the meantime
	created, err = api.UpdateStatus(ctx, created, metav1.UpdateOptions{})
	switch {
	case err == nil:
		s.layout.services[svc.Name] = created
	case isRejected(err):
		s.layout.skipReasons[svc.Name] = err.Error()
	default:
		return fmt.Errorf("write the address of the Service %s: %w", svc.Name, err)
	}
	return nil
}

// restoreFakeAddresses writes the addresses from createFakeLoadBalancer again if they were removed. On k3s, ServiceLB
// clears the status of any LoadBalancer Service whose endpoints change. Errors are ignored, because they show up as
// failed probes.
func (s *Session) restoreFakeAddresses(ctx context.Context) {
	api := s.api.CoreV1().Services(s.layout.namespace)
	list, err := api.List(ctx, metav1.ListOptions{})
	if err != nil {
		return
	}

	for _, current := range list.Items {
		stored := s.layout.services[current.Name]
		if stored == nil || ptr.Deref(stored.Spec.LoadBalancerClass, "") != fakeLoadBalancerClass {
			continue
		}
		if len(current.Status.LoadBalancer.Ingress) < len(stored.Status.LoadBalancer.Ingress) {
			current.Status = stored.Status
			_, _ = api.UpdateStatus(ctx, &current, metav1.UpdateOptions{})
		}
	}
}

// createEachService creates the Services. If the cluster's policies reject a NodePort, a LoadBalancer or externalIPs,
// the affected probes are skipped. A rejected plain ClusterIP Service is an error.
func (s *Session) createEachService(ctx context.Context, services ...*corev1.Service) error {
	for _, svc := range services {
		created, err := s.api.CoreV1().Services(s.layout.namespace).Create(ctx, svc, metav1.CreateOptions{})
		switch {
		case err == nil:
			s.layout.services[svc.Name] = created
		case isRejected(err) && svc.Spec.Type == corev1.ServiceTypeNodePort: // retry as a ClusterIP Service
			s.layout.skipReasons[svc.Name] = err.Error()
			svc.Spec.Type = corev1.ServiceTypeClusterIP
			svc.Spec.ExternalTrafficPolicy = ""
			if err := s.createEachService(ctx, svc); err != nil {
				return err
			}
		case isRejected(err) && (svc.Spec.Type != corev1.ServiceTypeClusterIP || len(svc.Spec.ExternalIPs) > 0):
			s.layout.skipReasons[svc.Name] = err.Error()
		default:
			return fmt.Errorf("create the Service %s: %w", svc.Name, err)
		}
	}
	return nil
}

// hostPort returns the port on which the hostNetwork pods listen: the node port that hostPortService has reserved. If
// the cluster forbids NodePorts, the whole range is free, and the port is derived from the Service's random port.
func (l *layout) hostPort() int32 {
	port := l.services[hostPortService].Spec.Ports[0]
	return cmp.Or(port.NodePort, 31000+port.Port%1000)
}

func (s *Session) createRealLoadBalancers(ctx context.Context) error {
	l := &s.layout
	l.balancersRequired = s.cfg.LoadBalancers == LoadBalancersYes || s.cfg.LoadBalancerClass != ""
	for _, name := range []string{balancerService, localBalancerService} {
		svc := newService(name, corev1.ServiceTypeLoadBalancer, 80,
			podSelector(l.balancerEndpointNode().objectName(backendPod)))
		svc.Spec.Ports = svc.Spec.Ports[:1] // many clouds allow only one protocol
		if name == localBalancerService {
			svc.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
		}
		if s.cfg.LoadBalancerClass != "" {
			svc.Spec.LoadBalancerClass = &s.cfg.LoadBalancerClass
		}
		if err := s.createEachService(ctx, svc); err != nil {
			return err
		}
		if why := l.skipReasons[name]; why != "" && l.balancersRequired {
			return fmt.Errorf("create a load balancer: %s", why)
		}
	}
	return nil
}

// balancerEndpointNode returns the node that hosts the endpoint of the real load balancers and the Ingress.
func (l *layout) balancerEndpointNode() *testNode { return l.nodes[len(l.nodes)-1] }

func (l *layout) ingressHost() string { return l.namespace + ".test" }

func (s *Session) createIngress(ctx context.Context, port int32) error {
	l := &s.layout
	if l.ingressClass == "" {
		return nil
	}

	backend := newService(ingressName, corev1.ServiceTypeClusterIP, port,
		podSelector(l.balancerEndpointNode().objectName(backendPod)))
	backend.Spec.Ports = backend.Spec.Ports[:1]
	if err := s.createEachService(ctx, backend); err != nil {
		return err
	}

	paths := []networkingv1.HTTPIngressPath{{
		Path:     "/",
		PathType: new(networkingv1.PathTypePrefix),
		Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
			Name: backend.Name,
			Port: networkingv1.ServiceBackendPort{Number: port},
		}},
	}}

	ingress := &networkingv1.Ingress{
		ObjectMeta: metav1.ObjectMeta{Name: ingressName},
		Spec: networkingv1.IngressSpec{
			IngressClassName: &l.ingressClass,
			Rules: []networkingv1.IngressRule{{
				Host:             l.ingressHost(),
				IngressRuleValue: networkingv1.IngressRuleValue{HTTP: &networkingv1.HTTPIngressRuleValue{Paths: paths}},
			}},
		},
	}
	if _, err := s.api.NetworkingV1().Ingresses(l.namespace).Create(ctx, ingress, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create an Ingress: %w", err)
	}
	return nil
}

// createExternalNameService creates the ExternalName Service. It points to an in-cluster name, so no query has to leave
// the cluster.
func (s *Session) createExternalNameService(ctx context.Context) error {
	return s.createEachService(ctx, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: externalNameService},
		Spec: corev1.ServiceSpec{
			Type:         corev1.ServiceTypeExternalName,
			ExternalName: s.layout.serviceFQDN(twoEndpointService),
		},
	})
}

func (l *layout) serviceFQDN(name string) string {
	return name + "." + l.namespace + ".svc." + cmp.Or(l.domain, "cluster.local")
}

// awaitAddresses waits until the real load balancers and the Ingress have addresses. A timeout is not an error here,
// because the probes report the missing address.
func (s *Session) awaitAddresses(ctx context.Context) error {
	limit := optionalAddressTimeout
	if s.layout.balancersRequired {
		limit = requiredAddressTimeout
	}

	start := time.Now()
	logged := false
	for {
		balancersAssigned, ingressAssigned, err := s.readAddresses(ctx)
		if err != nil {
			return err
		}

		waited := time.Since(start)
		balancersDone := balancersAssigned || waited > limit
		ingressDone := ingressAssigned || waited > requiredAddressTimeout
		if balancersDone && ingressDone {
			return nil
		}

		if waited > 2*time.Second && !logged {
			logged = true
			pending := "a load balancer"
			if balancersAssigned {
				pending = "the Ingress"
			}
			s.logf("waiting for the address of %s", pending)
		}
		if wake.Sleep(ctx, 2*pollInterval) != nil {
			return ctx.Err()
		}
	}
}

// readAddresses reads the status addresses of the real load balancers and the Ingress into the layout, and reports
// whether they have been assigned. An object that was not created counts as assigned.
func (s *Session) readAddresses(ctx context.Context) (balancersAssigned, ingressAssigned bool, err error) {
	l := &s.layout
	balancersAssigned = true
	for _, name := range []string{balancerService, localBalancerService, dsrService} {
		if l.services[name] == nil {
			continue
		}
		svc, err := s.api.CoreV1().Services(l.namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return false, false, fmt.Errorf("read the Service %s: %w", name, err)
		}
		l.services[name] = svc
		balancersAssigned = balancersAssigned && len(svc.Status.LoadBalancer.Ingress) > 0
	}

	if l.ingressClass == "" {
		return balancersAssigned, true, nil
	}

	object, err := s.api.NetworkingV1().Ingresses(l.namespace).Get(ctx, ingressName, metav1.GetOptions{})
	if err != nil {
		return false, false, fmt.Errorf("read the Ingress: %w", err)
	}

	l.ingressAddresses = nil
	for _, a := range object.Status.LoadBalancer.Ingress {
		l.ingressAddresses = append(l.ingressAddresses, cmp.Or(a.IP, a.Hostname))
	}
	return balancersAssigned, len(l.ingressAddresses) > 0, nil
}
