package source

import (
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
	"minato/internal/source/metallb"
)

// Components selects the optional Inputs. Services and EndpointSlices are always read.
type Components struct {
	ReadNodes         bool
	ReadDNS           bool
	ReadLoadBalancing bool
	ReadIngresses     bool
	ReadGateways      bool // requires Ingresses
}

// AllComponents selects all Inputs.
var AllComponents = Components{
	ReadNodes:         true,
	ReadDNS:           true,
	ReadLoadBalancing: true,
	ReadIngresses:     true,
	ReadGateways:      true,
}

// Inputs lists everything that the given components need in a snapshot. The watch, Load and the file readers all use
// this list, so a new kind only has to be added here. Each result must be used with a single Builder.
func Inputs(components Components, restrictions AdminRestrictions, lbDefaults LoadBalancerDefaults) []Input {
	services := Input{
		Kind:      ServiceKind,
		Converter: newConverter(ConvertService, func(b *Batch) *Objects[*ServiceObject] { return &b.Services }),
	}
	endpointSlices := Input{
		Kind: EndpointSliceKind,
		Converter: newFilteringConverter(ConvertEndpointSlice, func(b *Batch) *Objects[*SliceObject] {
			return &b.EndpointSlices
		}),
	}

	nodes := NodeInput("")
	nodes.Omitted = !components.ReadNodes

	// DNS needs the names of namespaces. Address pools and Gateway listeners select namespaces by label.
	namespaces := Input{
		Kind:      NamespaceKind,
		Converter: newConverter(ConvertNamespace, func(b *Batch) *Objects[Namespace] { return &b.Namespaces }),
	}
	// Without DNS and load balancing, only Gateways use namespaces, so do not wait for them if RBAC forbids the list.
	if !components.ReadDNS && !components.ReadLoadBalancing {
		namespaces.Omitted = !components.ReadGateways
		namespaces.OnForbidden = ForbiddenIgnore
	}

	inputs := []Input{services, endpointSlices, nodes, namespaces}
	if components.ReadDNS {
		inputs = append(inputs, dnsInputs()...)
	}
	if components.ReadLoadBalancing {
		inputs = append(inputs, loadBalancingInputs(lbDefaults.Namespace())...)
	}
	if components.ReadIngresses {
		inputs = append(inputs, ingressInputs(restrictions)...)
	}
	if components.ReadGateways {
		inputs = append(inputs, gatewayInputs()...)
	}
	return inputs
}

// DefaultInputs returns the Inputs of all components with default settings.
func DefaultInputs() []Input {
	return Inputs(AllComponents, AdminRestrictions{}, LoadBalancerDefaults{})
}

// LookupInput returns the first of DefaultInputs that reads objects of the given group, version and kind.
func LookupInput(gvk schema.GroupVersionKind) (in Input, ok bool) {
	for _, in := range DefaultInputs() {
		if in.Name == gvk.Kind && in.Group == gvk.Group && slices.Contains(in.Versions, gvk.Version) {
			return in, true
		}
	}
	return Input{}, false
}

// NodeInput returns the Input for the named Node, or for all Nodes if name is empty.
func NodeInput(name string) Input {
	return Input{
		Kind:  NodeKind,
		Query: Query{Name: name},
		Converter: newConverter(ConvertNode, func(b *Batch) *Objects[*model.Node] {
			b.LocalNodeOnly = name != "" // must change in the same batch as the Nodes
			return &b.Nodes
		}),
	}
}

// dnsInputs returns the Inputs for the CoreDNS ConfigMaps. It requests each by name, so that the service account needs
// no permission to read other ConfigMaps.
func dnsInputs() []Input {
	return []Input{
		{
			Kind:  ConfigMapKind,
			Query: QueryByName(mainDNSConfig),
			Converter: newFilteringConverter(ConvertDNSConfigMap,
				func(b *Batch) *Objects[*DNSConfigMap] { return &b.DNSConfigs }),
		},
		{
			Kind:  ConfigMapKind,
			Query: QueryByName(customDNSConfig),
			Converter: newFilteringConverter(ConvertDNSConfigMap,
				func(b *Batch) *Objects[*DNSConfigMap] { return &b.CustomDNSConfigs }),
		},
	}
}

// loadBalancingInputs returns the Inputs for MetalLB's configuration and pods. namespace is the namespace of the
// address pools. Custom resources are read from all namespaces, so that misplaced ones get an Event. Pods are read only
// from namespace, because elsewhere anyone could label a pod as MetalLB's.
func loadBalancingInputs(namespace string) []Input {
	// A label selector cannot express "or", so each of MetalLB's two pod labels needs its own list. In metallb-system,
	// where few other pods run, a single unfiltered list is used instead.
	podSelectors := MetalLBLabels
	if namespace == metallb.PoolConfigNamespace {
		podSelectors = [2]string{}
	}

	inputs := []Input{
		{
			Kind:  ConfigMapKind,
			Query: Query{Namespace: namespace, Name: metallb.PoolConfigName},
			Converter: newFilteringConverter(metallb.ConfigMapConverter(namespace),
				func(b *Batch) *Objects[*metallb.PoolConfig] { return &b.PoolConfigs }),
		},
		{
			Kind:      PodKind,
			Query:     Query{Namespace: namespace, Labels: podSelectors[0]},
			Converter: newFilteringConverter(ConvertMetalLBPod, func(b *Batch) *Objects[MetalLBPod] { return &b.MetalLBPods }),
		},
		{
			Kind:    PodKind,
			Query:   Query{Namespace: namespace, Labels: podSelectors[1]},
			Omitted: podSelectors[1] == "",
			Converter: newFilteringConverter(ConvertMetalLBPod,
				func(b *Batch) *Objects[MetalLBPod] { return &b.MetalLBChartPods }),
		},
		{
			Kind: metalLBKind("IPAddressPool", "ipaddresspools"),
			Converter: newUnstructuredConverter(metallb.DecodeAddressPool,
				func(b *Batch) *Objects[*metallb.PoolObject] { return &b.AddressPools }),
		},
		{
			Kind: metalLBKind("L2Advertisement", "l2advertisements"),
			Converter: newUnstructuredConverter(metallb.DecodeL2Advertisement,
				func(b *Batch) *Objects[*metallb.AdvertisementObject] { return &b.L2Advertisements }),
		},
	}
	return append(inputs, bgpInputs(namespace)...)
}

// bgpInputs returns the Inputs for MetalLB's BGP resources and their password Secrets. The Secrets are not requested
// until a peer in the pool namespace refers to one.
func bgpInputs(namespace string) []Input {
	// secretsNeeded is closed when the first BGPPeer with a passwordSecret is decoded.
	secretsNeeded := make(chan struct{})
	requestSecrets := sync.OnceFunc(func() { close(secretsNeeded) })
	decode := func(u *unstructured.Unstructured) (*metallb.BGPObject, error) {
		obj := metallb.DecodeBGPObject(u)
		if obj.HasPasswordSecret() && u.GetNamespace() == namespace {
			requestSecrets()
		}
		return obj, obj.DecodeErr
	}

	inputs := []Input{{
		Kind:        SecretKind,
		Query:       secretsOfType(namespace, corev1.SecretTypeBasicAuth),
		OnForbidden: ForbiddenReport,
		StartSignal: secretsNeeded,
		Converter: newFilteringConverter(metallb.ConvertBGPSecret,
			func(b *Batch) *Objects[metallb.BGPSecret] { return &b.BGPSecrets }),
	}}

	for _, kind := range BGPKinds() {
		inputs = append(inputs, Input{
			Kind:        kind.Kind,
			OnForbidden: ForbiddenReport,
			Converter:   newUnstructuredConverter(decode, kind.Objects),
		})
	}
	return inputs
}

// BGPKind is one of MetalLB's custom resources for BGP.
type BGPKind struct {
	Kind
	Objects func(*Batch) *Objects[*metallb.BGPObject]
}

// BGPKinds returns the kinds that metallb.DecodeBGPObject converts. The first one is BGPAdvertisement.
func BGPKinds() []BGPKind {
	type list = *Objects[*metallb.BGPObject]
	return []BGPKind{
		{metalLBKind("BGPAdvertisement", "bgpadvertisements"), func(b *Batch) list { return &b.BGPAdvertisements }},
		{metalLBKind("BGPPeer", "bgppeers"), func(b *Batch) list { return &b.BGPPeers }},
		{metalLBKind("BFDProfile", "bfdprofiles"), func(b *Batch) list { return &b.BFDProfiles }},
		{metalLBKind("Community", "communities"), func(b *Batch) list { return &b.Communities }},
	}
}

func metalLBKind(name, resource string) Kind {
	return Kind{Group: metallb.Group, Name: name, Resource: resource, Versions: metallb.Versions(name)}
}

func secretsOfType(namespace string, secretType corev1.SecretType) Query {
	return Query{Namespace: namespace, Fields: "type=" + string(secretType)}
}

// ingressInputs returns the Inputs of the ingress controller. It lists only Secrets of type kubernetes.io/tls. Any
// other Secret is read only if an Ingress, a route or a setting refers to it.
func ingressInputs(restrictions AdminRestrictions) []Input {
	inputs := []Input{
		{
			Kind:      IngressKind,
			Converter: newConverter(ingress.Convert, func(b *Batch) *Objects[*model.Ingress] { return &b.Ingresses }),
		},
		{
			Kind: IngressClassKind,
			Converter: newConverter(ConvertIngressClass,
				func(b *Batch) *Objects[*IngressClassObject] { return &b.IngressClasses }),
		},
		{
			Kind:      SecretKind,
			Query:     secretsOfType("", corev1.SecretTypeTLS),
			Converter: newFilteringConverter(ConvertTLSSecret, func(b *Batch) *Objects[*SecretObject] { return &b.Secrets }),
		},
		{
			Kind:        SecretKind,
			DiffRefs:    diffIngressRefs(CertificateSecretRefs, ClassSecretRefs),
			StaticRefs:  restrictions.DefaultSecretRefs(),
			OnForbidden: ForbiddenFailClosed,
			Converter: newConverter(ConvertNamedSecret, func(b *Batch) *Objects[*SecretObject] { return &b.NamedSecrets }).
				withPlaceholder(MissingSecret),
		},
		{
			Kind:        SecretKind,
			DiffRefs:    diffPasswordSecretRefs,
			OnForbidden: ForbiddenFailClosed,
			Converter: newConverter(ConvertPasswordSecret, func(b *Batch) *Objects[*PasswordSecret] {
				return &b.PasswordSecrets
			}).
				withPlaceholder(MissingPasswordSecret),
		},
		{
			Kind:        ConfigMapKind,
			DiffRefs:    diffIngressRefs(HeaderConfigMapRefs, ClassConfigMapRefs),
			OnForbidden: ForbiddenFailClosed,
			Converter: newConverter(ConvertHeadersConfigMap, func(b *Batch) *Objects[*IngressConfigMap] {
				return &b.IngressConfigMaps
			}).
				withPlaceholder(MissingHeadersConfigMap),
		},
	}

	for _, query := range restrictions.NginxConfigMapQueries() {
		inputs = append(inputs, nginxConfigMapInput(query))
	}
	return inputs
}

// nginxConfigMapInput returns the Input for one query that searches for the ConfigMap of ingress-nginx.
func nginxConfigMapInput(query Query) Input {
	matches, _ := query.Matcher() // cannot fail, because the selectors are constants
	convert := func(configMap *corev1.ConfigMap) (*NginxConfigMap, bool) {
		return ConvertNginxConfigMap(configMap), matches(configMap)
	}
	objectsIn := func(b *Batch) *Objects[*NginxConfigMap] { return b.NginxConfigMaps(query) }

	return Input{
		Kind:        ConfigMapKind,
		Query:       query,
		OnForbidden: ForbiddenFailClosed,
		Converter:   newFilteringConverter(convert, objectsIn).withPlaceholder(forbiddenNginxConfigMap),
	}
}

// gatewayInputs returns the Inputs for the Gateway API objects and the ConfigMaps that they refer to.
func gatewayInputs() []Input {
	inputs := []Input{{
		Kind:        ConfigMapKind,
		DiffRefs:    diffGatewayRefs,
		OnForbidden: ForbiddenFailClosed,
		Converter: newConverter(ConvertGatewayConfigMap, func(b *Batch) *Objects[*GatewayConfigMap] {
			return &b.GatewayConfigMaps
		}).
			withPlaceholder(MissingGatewayConfigMap),
	}}

	for _, kind := range gateway.AllKinds() {
		objectsIn := func(b *Batch) *Objects[*gateway.Object] { return b.GatewayAPI[kind.Name] }
		in := Input{
			Kind:        Kind{Group: kind.Group, Name: kind.Name, Resource: kind.Resource, Versions: kind.Versions},
			OnForbidden: ForbiddenReportIfInstalled,
			Converter:   newUnstructuredConverter(convertGatewayInput, objectsIn),
		}
		// An unreadable kind is skipped, unless it is a policy. Gateways then fail closed.
		if kind.Group == model.GatewayGroup && kind.Name != model.KindBackendTLSPolicy {
			in.OnForbidden = ForbiddenIgnore
		}
		inputs = append(inputs, in)
	}
	return inputs
}

// diffIngressRefs returns an Input.DiffRefs function for objects that Ingresses and their classes refer to. ingressRefs
// lists the references of one Ingress, and classRefs those of one class. classRefs may be nil.
func diffIngressRefs(
	ingressRefs func(*model.Ingress) []model.ObjectName,
	classRefs func(*model.ProxyConfig) []model.ObjectName,
) func(last, next *model.Snapshot) (added, removed []model.ObjectName) {
	return func(last, next *model.Snapshot) (added, removed []model.ObjectName) {
		for _, change := range model.Diff(last, next).Ingresses {
			added = append(added, ingressRefs(newestVersion(change.New))...)
			removed = append(removed, ingressRefs(newestVersion(change.Old))...)
		}

		oldConfigs := slices.Concat(last.TakenOverConfigs, last.ClassParameters)
		newConfigs := slices.Concat(next.TakenOverConfigs, next.ClassParameters)
		if classRefs == nil || slices.Equal(oldConfigs, newConfigs) {
			return added, removed
		}

		// Report all old class references as removed, and all new ones as added. Callers keep a count for each name, so a
		// reference that is in both lists has no effect.
		for _, config := range newConfigs {
			added = append(added, classRefs(config)...)
		}
		for _, config := range oldConfigs {
			removed = append(removed, classRefs(config)...)
		}
		return added, removed
	}
}

// diffGatewayRefs is the Input.DiffRefs function for the ConfigMaps that Gateway API objects refer to.
func diffGatewayRefs(last, next *model.Snapshot) (added, removed []model.ObjectName) {
	return diffNameSets(last.GatewayAPI.ConfigMaps, next.GatewayAPI.ConfigMaps)
}

// diffPasswordSecretRefs is the Input.DiffRefs function for the Secrets of basic authentication. Ingresses and routes
// share one Input, so that a Secret is watched once, and kept until neither uses it.
func diffPasswordSecretRefs(last, next *model.Snapshot) (added, removed []model.ObjectName) {
	added, removed = diffIngressRefs(PasswordSecretRefs, nil)(last, next)
	addedByRoutes, removedByRoutes := diffNameSets(last.GatewayAPI.PasswordSecrets, next.GatewayAPI.PasswordSecrets)
	return append(added, addedByRoutes...), append(removed, removedByRoutes...)
}

func diffNameSets(last, next model.OrderedMap[model.ObjectName, bool]) (added, removed []model.ObjectName) {
	next.Diff(last, func(name model.ObjectName, _, referenced bool) {
		if referenced {
			added = append(added, name)
		} else {
			removed = append(removed, name)
		}
	})
	return added, removed
}
