package manifest

//lint:file-ignore SA1019 manifests still have Endpoints

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/utils/ptr"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
)

// The simulated cluster is dual-stack and has one node. Each address range is large enough for maxObjects.
const (
	nodeName                     = "node1"
	nodeIPv4, nodeIPv6           = "192.0.2.1", "2001:db8::1"
	podsIPv4, podsIPv6           = "10.244.0.0/14", "fd00:10:244::/64"
	servicesIPv4, servicesIPv6   = "10.96.0.0/12", "fd00:10:96::/108"
	balancersIPv4, balancersIPv6 = "198.18.0.0/15", "2001:db8:1::/64"
	firstNodePort, lastNodePort  = 30000, 32767
)

// systemManifests defines the objects that every cluster has: the API server's Service and the cluster DNS. The DNS pod
// has the label k8s-app=kube-dns because NetworkPolicies select it that way.
const systemManifests = `
{"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "default", "name": "kubernetes"},
 "spec": {"ports": [{"name": "https", "port": 443, "targetPort": 6443}]}}
{"apiVersion": "v1", "kind": "Endpoints", "metadata": {"namespace": "default", "name": "kubernetes"},
 "subsets": [{"addresses": [{"ip": "192.0.2.2"}], "ports": [{"name": "https", "port": 6443}]}]}
{"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "kube-system", "name": "kube-dns"},
 "spec": {"selector": {"k8s-app": "kube-dns"},
  "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]}}
{"apiVersion": "v1", "kind": "Pod",
 "metadata": {"namespace": "kube-system", "name": "kube-dns", "labels": {"k8s-app": "kube-dns"}},
 "spec": {"dnsPolicy": "Default", "containers": [{"name": "dns", "ports": [
  {"name": "dns", "containerPort": 53, "protocol": "UDP"}, {"name": "dns-tcp", "containerPort": 53},
  {"name": "metrics", "containerPort": 9153}]}]}}`

// buildCluster fills Objects by emulating the API server, the controllers and the kubelet.
func (s *Set) buildCluster() error {
	s.addSystemObjects()

	a := &allocator{owners: map[string]*object{}, lastAddrByRange: map[string]netip.Addr{}, lastPort: firstNodePort - 1}
	s.allocator = a
	for _, o := range s.objects {
		if !o.rejected {
			s.reserveAddresses(o, a)
		}
	}

	s.objects = slices.DeleteFunc(s.objects, func(o *object) bool { return o.rejected })
	s.Objects = append(s.Objects, newNode(), &networkingv1.ServiceCIDR{
		ObjectMeta: metav1.ObjectMeta{Name: "kubernetes"},
		Spec:       networkingv1.ServiceCIDRSpec{CIDRs: []string{servicesIPv4, servicesIPv6}},
	})

	namespaces := map[string]bool{"": true}
	addNamespace := func(name string) {
		if o := s.byKey[objectKey{"Namespace", "", name}]; !namespaces[name] && (o == nil || o.rejected) {
			n := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}
			setDefaults(n)
			s.Objects = append(s.Objects, n)
		}
		namespaces[name] = true
	}

	addNamespace(s.defaultNamespace)
	for _, o := range s.objects {
		addNamespace(o.namespace)
		if o.workload != nil {
			s.addRunningPods(o, a)
		}
		if len(s.Objects) > maxObjects {
			return fmt.Errorf("the manifests make more than the limit of %d pods", maxObjects)
		}
	}

	// All pods exist now, so the Services can get their addresses and EndpointSlices.
	for _, o := range s.objects {
		switch t := o.typed.(type) {
		case *corev1.Service:
			a.allocate(t)
			s.Objects = append(s.Objects, t)
			s.Objects = append(s.Objects, s.buildEndpointSlices(t)...)
		case *discoveryv1.EndpointSlice:
			// The output of `kubectl get` includes the slices written by controllers. Skip them: they are recomputed.
			manager := t.Labels[discoveryv1.LabelManagedBy]
			if manager != model.SelectorController && manager != model.MirroringController {
				s.Objects = append(s.Objects, t)
			}
		case *networkingv1.Ingress:
			s.Routes.addIngress(o.objectKey, &t.Spec)
			s.Objects = append(s.Objects, t)
		case *corev1.Namespace, *corev1.ConfigMap, *networkingv1.IngressClass, *networkingv1.NetworkPolicy,
			*unstructured.Unstructured:
			s.Objects = append(s.Objects, t)
		}

		if o.apiGroup() == model.GatewayGroup && o.typed != nil {
			if err := s.addGatewayAPI(o); err != nil {
				return err
			}
		}
	}
	return nil
}

// addSystemObjects adds each object of systemManifests unless the files define a valid one with the same name.
func (s *Set) addSystemObjects() {
	system := newSet("")
	for _, d := range document.Split("", []byte(systemManifests)) {
		system.readDocument(d)
	}

	for _, o := range system.objects {
		if existing := s.byKey[o.objectKey]; existing == nil || existing.rejected {
			o.doc = nil
			s.addObject(o)
		}
	}
}

func newNode() *corev1.Node {
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: nodeName, Labels: map[string]string{corev1.LabelHostname: nodeName}},
		Spec:       corev1.NodeSpec{PodCIDR: podsIPv4, PodCIDRs: []string{podsIPv4, podsIPv6}},
		Status: corev1.NodeStatus{
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}},
			Addresses: []corev1.NodeAddress{
				{Type: corev1.NodeInternalIP, Address: nodeIPv4}, {Type: corev1.NodeInternalIP, Address: nodeIPv6},
			},
		},
	}
}

// allocator hands out addresses and node ports that the manifests do not already use.
type allocator struct {
	owners          map[string]*object // by address or node port; nil for an address that objects may share
	lastAddrByRange map[string]netip.Addr
	lastPort        int32
}

// reserveAddresses records the addresses and node ports that an object uses. Like the API server, it rejects a Service
// that requests the ClusterIP or node port of an earlier Service.
func (s *Set) reserveAddresses(o *object, a *allocator) {
	claim := func(field, value string) {
		if first := a.owners[value]; first != nil && first != o {
			s.rejectObject(o, field, fmt.Sprintf("the API rejects it: %s is %s, which %s already has, at %s", field, value,
				first.objectKey, first.locateField("")))
			return
		}
		a.owners[value] = o
	}

	var shared []string
	switch t := o.typed.(type) {
	case *corev1.Service:
		for _, ip := range t.Spec.ClusterIPs {
			if ip != corev1.ClusterIPNone {
				claim("spec.clusterIP", ip)
			}
		}

		for i, p := range t.Spec.Ports {
			if p.NodePort != 0 && hasNodePorts(&t.Spec) {
				field := fmt.Sprintf("spec.ports[%d].nodePort", i)
				claim(field, fmt.Sprint(p.NodePort))
				if p.NodePort < firstNodePort || p.NodePort > lastNodePort {
					s.reportWarning(o, field, fmt.Sprintf("the API rejects nodePort %d, unless --service-node-port-range is "+
						"wider than the usual %d-%d", p.NodePort, firstNodePort, lastNodePort))
				}
			}
		}

		if port := t.Spec.HealthCheckNodePort; port != 0 {
			claim("spec.healthCheckNodePort", fmt.Sprint(port))
		}
		shared = append([]string{t.Spec.LoadBalancerIP}, t.Spec.ExternalIPs...)
	case *discoveryv1.EndpointSlice:
		for _, e := range t.Endpoints {
			shared = append(shared, e.Addresses...)
		}
	case *corev1.Endpoints:
		for _, subset := range t.Subsets {
			for _, e := range slices.Concat(subset.Addresses, subset.NotReadyAddresses) {
				shared = append(shared, e.IP)
			}
		}
	}

	// Several objects may share these addresses, so record no owner. The entry still keeps them from being allocated.
	for _, ip := range shared {
		if _, known := a.owners[ip]; !known {
			a.owners[ip] = nil
		}
	}
}

// nextAddress returns the next free address in a range. It skips the first host address, which a gateway usually has.
func (a *allocator) nextAddress(prefix string) string {
	gateway := netip.MustParsePrefix(prefix).Addr().Next()
	for {
		addr := cmp.Or(a.lastAddrByRange[prefix], gateway).Next()
		a.lastAddrByRange[prefix] = addr
		if _, used := a.owners[addr.String()]; !used {
			return addr.String()
		}
	}
}

// nextPort returns the next free node port, or 0 if there is none.
func (a *allocator) nextPort() int32 {
	for a.lastPort < 65535 {
		a.lastPort++
		if a.owners[fmt.Sprint(a.lastPort)] == nil {
			return a.lastPort
		}
	}
	return 0
}

func familyOf(ip string) corev1.IPFamily {
	if strings.Contains(ip, ":") {
		return corev1.IPv6Protocol
	}
	return corev1.IPv4Protocol
}

func ipv4OrIPv6[T ~string](family corev1.IPFamily, ipv4, ipv6 T) T {
	if family == corev1.IPv6Protocol {
		return ipv6
	}
	return ipv4
}

func (a *allocator) allocate(svc *corev1.Service) {
	spec := &svc.Spec
	if spec.Type == corev1.ServiceTypeExternalName {
		return
	}

	setFamilies(spec)
	for i, family := range spec.IPFamilies {
		if i >= len(spec.ClusterIPs) && spec.ClusterIP != corev1.ClusterIPNone {
			spec.ClusterIPs = append(spec.ClusterIPs, a.nextAddress(ipv4OrIPv6(family, servicesIPv4, servicesIPv6)))
		}
		if spec.Type == corev1.ServiceTypeLoadBalancer {
			ip := spec.LoadBalancerIP
			if validateIP(ip) != nil || familyOf(ip) != family {
				ip = a.nextAddress(ipv4OrIPv6(family, balancersIPv4, balancersIPv6))
			}
			svc.Status.LoadBalancer.Ingress = append(svc.Status.LoadBalancer.Ingress,
				corev1.LoadBalancerIngress{IP: ip, IPMode: new(corev1.LoadBalancerIPModeVIP)})
		}
	}
	spec.ClusterIP = spec.ClusterIPs[0]

	for i := range spec.Ports {
		if spec.Ports[i].NodePort == 0 && hasNodePorts(spec) && ptr.Deref(spec.AllocateLoadBalancerNodePorts, true) {
			spec.Ports[i].NodePort = a.nextPort()
		}
	}

	needsHealthCheck := spec.Type == corev1.ServiceTypeLoadBalancer &&
		spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	if needsHealthCheck && spec.HealthCheckNodePort == 0 {
		spec.HealthCheckNodePort = a.nextPort()
	}
}

// SetLoadBalancerIPs replaces the synthetic load balancer addresses of a Service in Objects.
func (s *Set) SetLoadBalancerIPs(name model.ServiceName, addrs []netip.Addr) {
	status := &s.lookupService(name.Namespace, name.Name).Status.LoadBalancer
	status.Ingress = nil
	for _, a := range addrs {
		status.Ingress = append(status.Ingress, corev1.LoadBalancerIngress{IP: a.String()})
	}
}

// setFamilies defaults a Service's IP families and ipFamilyPolicy as in a dual-stack cluster with IPv4 as the primary
// family.
func setFamilies(spec *corev1.ServiceSpec) {
	for i, ip := range spec.ClusterIPs {
		if i >= len(spec.IPFamilies) {
			spec.IPFamilies = append(spec.IPFamilies, familyOf(ip))
		}
	}

	if len(spec.IPFamilies) == 0 {
		spec.IPFamilies = []corev1.IPFamily{corev1.IPv4Protocol}
	}

	// The API server defaults a headless Service without a selector to dual-stack.
	policy := corev1.IPFamilyPolicySingleStack
	if spec.ClusterIP == corev1.ClusterIPNone && len(spec.Selector) == 0 {
		policy = corev1.IPFamilyPolicyRequireDualStack
	}

	spec.IPFamilyPolicy = cmp.Or(spec.IPFamilyPolicy, &policy)
	if *spec.IPFamilyPolicy != corev1.IPFamilyPolicySingleStack && len(spec.IPFamilies) == 1 {
		// Append the other family: IPv6 if the first is IPv4, and the reverse.
		spec.IPFamilies = append(spec.IPFamilies, ipv4OrIPv6(spec.IPFamilies[0], corev1.IPv6Protocol, corev1.IPv4Protocol))
	}
}
