// Package inventory reads a cluster once, to answer a user's questions about it. It reads from the API, as far as RBAC
// allows, or from a list of objects. minato does not have to run in the cluster.
//
// A missing permission is not an error: the inventory is then incomplete, and says what is missing.
package inventory

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/gather/facts"
	"minato/internal/gather/podlookup"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// Object is a typed API object, or an unstructured custom resource.
type Object = runtime.Object

// Inventory is what is known about a cluster.
type Inventory struct {
	// Snapshot contains every Ingress, whatever its class, but no certificates. Access protection that minato does not
	// support is ignored for other controllers, which may support it.
	Snapshot          *model.Snapshot
	Pods              *podlookup.Lookup
	ClusterDomain     string
	DNSService        model.ServiceName             // the Service of the cluster's DNS
	ServiceCIDRs      []netip.Prefix                // unknown before Kubernetes 1.33
	IngressClasses    map[string]model.IngressClass // nil if they cannot be read
	NodesByExternalIP map[netip.Addr]netip.Addr     // maps a node's external IPs to its internal IP
	KubeProxyConfig   string                        // kube-proxy's configuration file, if any
	FlannelVXLAN      map[string]bool               // by node: whether it uses Flannel's VXLAN backend
	CalicoTunnels     map[string][]netip.Addr       // by node: the addresses of its Calico tunnels
	PolicyEngine      *netpol.EngineState           // set if `minato up` enforces NetworkPolicies
	// under `minato up`, the machine's addresses, to which model.HostDNSName resolves
	MachineAddrs []netip.Addr

	ServiceLabels map[model.ServiceName]map[string]string
	// Assumptions records what was assumed about Gateways and routes.
	Assumptions map[model.ObjectRef]facts.Assumption
	// SkippedObjects names the objects that are missing from the snapshot, with the reasons.
	SkippedObjects []string
	// ForbiddenResources has the resources that the account may not read in the whole cluster, such as "nodes".
	ForbiddenResources []string
	// UnseenReason says why an object may exist although the account has not read it. It is nil for manifests.
	UnseenReason UnseenReasonFunc
	// LimitedToNamespaces lists the namespaces whose Services were read. It is nil if all namespaces were read.
	LimitedToNamespaces []string
}

// FromObjects returns the inventory of a cluster that consists of objects, which must already have the API's defaults
// applied. unseen may be nil if the cluster has no other objects.
func FromObjects(ctx context.Context, objects []Object, unseen UnseenReasonFunc) (*Inventory, error) {
	if unseen == nil {
		unseen = func(model.ObjectRef) string { return "" }
	}
	c := newCollector(source.NewMemoryReader(objects), &podlookup.Lookup{}, unseen)
	c.Pods.Add(objects...)
	return c.Inventory, c.load(ctx, func(*source.Batch) {})
}

// collector is a source.Reader that builds an Inventory. While the snapshot is loaded through it, it records the
// details that a snapshot lacks. It holds back Ingresses and Gateway API objects, so that load can adapt them to their
// controllers first.
type collector struct {
	reader source.Reader

	mu sync.Mutex // guards the fields below while objects are being read
	*Inventory
	namespaces            map[string]source.Namespace
	ingresses             []*networkingv1.Ingress
	nginxClasses          map[string]*source.IngressClassObject // the classes of ingress-nginx
	classesWithParameters []*networkingv1.IngressClass          // minato's IngressClasses that set spec.parameters
	gateways              gatewayObjects
	addressPoolNamespace  string // empty if there is no IPAddressPool
}

func newCollector(from source.Reader, pods *podlookup.Lookup, unseen UnseenReasonFunc) *collector {
	i := &Inventory{
		Pods:              pods,
		IngressClasses:    map[string]model.IngressClass{},
		NodesByExternalIP: map[netip.Addr]netip.Addr{},
		FlannelVXLAN:      map[string]bool{},
		CalicoTunnels:     map[string][]netip.Addr{},
		Assumptions:       map[model.ObjectRef]facts.Assumption{},
		ServiceLabels:     map[model.ServiceName]map[string]string{},
	}

	return &collector{
		reader:       from,
		Inventory:    i,
		namespaces:   map[string]source.Namespace{},
		nginxClasses: map[string]*source.IngressClassObject{},
		gateways: gatewayObjects{
			objects:      map[model.ObjectRef]*unstructured.Unstructured{},
			unseenReason: unseen,
			assumptions:  i.Assumptions,
		},
	}
}

// load fills the Inventory. amend may change the objects before the snapshot is built from them.
func (c *collector) load(ctx context.Context, amend func(*source.Batch)) error {
	// These kinds are read only for the side effect: c.Each records every object that passes through.
	for _, k := range []source.Kind{source.IngressClassKind, source.ServiceCIDRKind} {
		if err := c.Each(ctx, k, source.Query{}, func(source.Object) {}); err != nil {
			return source.Query{}.WrapError(k, err)
		}
	}

	policy := source.AdminRestrictions{TakeOverAll: true, IngressPolicy: model.IngressPolicy{ShareHosts: true}}
	s, _, err := source.Load(ctx, c, source.LoadOptions{
		Components:   source.AllComponents,
		Restrictions: policy,
		SkipSecrets:  true,
		Omit: func(in source.Input) bool {
			if in.IsOneOf(source.ConfigMapKind) { // only the ConfigMaps of CoreDNS and ingress-nginx matter
				isNginxConfig := len(c.nginxClasses) > 0 && slices.Contains(policy.NginxConfigMapQueries(), in.Query)
				return !isCorefile(in.Query) && !isNginxConfig
			}
			// IngressClasses were read above. MetalLB's pods are not needed to tell which node announces an address, because
			// MetalLB and minato choose the same node.
			return in.IsOneOf(source.IngressClassKind, source.PodKind)
		},
		EditBatch: func(b *source.Batch) {
			amend(b)
			c.setIngresses(b)
			c.setProtections(ctx, b)
			b.GatewayAPI.Replace(c.gateways.completeAndConvert(c.namespaces))
			c.setParameters(ctx, b)
			b.Namespaces.Replace(slices.Collect(maps.Values(c.namespaces)))
			b.LoadBalancing.PoolNamespace = c.addressPoolNamespace
		},
	})
	if err != nil {
		return err
	}

	if c.addressPoolNamespace == "" { // without IPAddressPools, the cluster may use another load balancer
		s = s.Edit(func(e *model.Editor) { e.SetLoadBalancing(nil) })
	}

	dns := cmp.Or(s.DNS, &model.DNSConfig{})
	c.Snapshot = c.adjustIngressProtection(s)
	c.ClusterDomain = kube.CorefileDomain(dns.Corefile, dns.CustomFiles)
	c.DNSService = cmp.Or(c.DNSService, model.DNSService)

	c.SkippedObjects = c.gateways.conversionErrors
	for _, a := range s.Quarantined {
		c.SkippedObjects = append(c.SkippedObjects,
			fmt.Sprintf("%s %s, which minato cannot read: %s", a.Object.Kind, a.Object.Name, a.Failure))
	}
	return nil
}

func isCorefile(q source.Query) bool { return q.Namespace == source.DNSConfigNamespace }

// Each passes every object to recordObject, and yields all but Ingresses and Gateway API objects.
func (c *collector) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	withheld := k.IsOneOf(source.IngressKind) || k.IsGatewayAPI()
	return c.reader.Each(ctx, k, q, func(o source.Object) {
		c.recordObject(k, o)
		if !withheld {
			yield(o)
		}
	})
}

// recordObject stores the facts about an object that the snapshot will not contain.
func (c *collector) recordObject(k source.Kind, o source.Object) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch o := o.(type) {
	case *corev1.Service:
		c.addService(o)
	case *corev1.Node:
		c.addNode(o)
	case *corev1.Namespace:
		c.namespaces[o.Name] = source.ConvertNamespace(o)
	case *networkingv1.Ingress:
		c.ingresses = append(c.ingresses, o)
	case *networkingv1.IngressClass:
		c.addClass(o)
	case *networkingv1.ServiceCIDR:
		c.ServiceCIDRs = append(c.ServiceCIDRs, kube.ParseServiceCIDR(o)...)
	case *unstructured.Unstructured:
		if k.IsGatewayAPI() {
			c.gateways.add(o)
		} else if k.Name == "IPAddressPool" && c.addressPoolNamespace != metallb.PoolConfigNamespace {
			// If several namespaces have pools, PoolConfigNamespace wins.
			c.addressPoolNamespace = o.GetNamespace()
		}
	}
}

func (c *collector) addNode(o *corev1.Node) {
	n := source.ConvertNode(o)
	c.FlannelVXLAN[o.Name] = o.Annotations["flannel.alpha.coreos.com/backend-type"] == "vxlan"

	// Check every Calico tunnel type, because a node with WireGuard also keeps its VXLAN or IPIP address.
	for _, kind := range []string{"IPv4WireguardInterface", "IPv6WireguardInterface", "IPv4VXLANTunnel",
		"IPv6VXLANTunnel", "IPv4IPIPTunnel"} {
		if a, err := netip.ParseAddr(o.Annotations["projectcalico.org/"+kind+"Addr"]); err == nil {
			c.CalicoTunnels[o.Name] = append(c.CalicoTunnels[o.Name], a)
		}
	}

	// Treat each address that is not in n.Addrs as external, and map it to the node's internal IP of the same family.
	for _, address := range o.Status.Addresses {
		a, err := netip.ParseAddr(address.Address)
		internalIP := n.Addr(a.Is6())
		if err == nil && internalIP.IsValid() && !slices.Contains(n.Addrs, a) {
			c.NodesByExternalIP[a] = internalIP
		}
	}
}

// addService records the labels of a Service. It also detects the DNS Service, and reads the annotations that `minato
// up` puts on it.
func (c *collector) addService(o *corev1.Service) {
	if _, ok := c.namespaces[o.Namespace]; !ok { // the account may be unable to list Namespaces
		c.namespaces[o.Namespace] = source.Namespace{Name: o.Namespace}
	}

	name := model.NameOf(o)
	c.ServiceLabels[name] = o.Labels

	// Kubespray and RKE2 do not name the DNS Service kube-dns, but they do give it the usual label.
	looksLikeDNS := name.Namespace == model.DNSService.Namespace &&
		o.Labels[model.DNSLabel] == model.DNSLabelValue && o.Spec.ClusterIP != corev1.ClusterIPNone
	if name == model.DNSService || (c.DNSService.Name == "" && looksLikeDNS) {
		c.DNSService = name
	}
	if name != model.DNSService {
		return
	}

	var engine netpol.EngineState
	if err := json.Unmarshal([]byte(o.Annotations[netpol.EngineAnnotation]), &engine); err == nil {
		c.PolicyEngine = &engine
	}

	var machineAddrs []netip.Addr
	if err := json.Unmarshal([]byte(o.Annotations[model.HostAddressesAnnotation]), &machineAddrs); err == nil {
		c.MachineAddrs = machineAddrs
	}
}
