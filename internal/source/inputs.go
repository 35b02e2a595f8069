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

// Components select the Inputs, beside the Services and EndpointSlices that every job needs.
type Components struct {
	Nodes         bool
	DNS           bool
	LoadBalancing bool
	Ingresses     bool
	Gateways      bool // needs Ingresses
}

// AllComponents selects all Inputs.
var AllComponents = Components{true, true, true, true, true}

// Inputs is the table of all that snapshots are made of. The watch, Load and the readers of files follow it, so a new
// kind needs only a row here. Use each result for one Builder only.
func Inputs(components Components, restrictions AdminRestrictions, balancing LoadBalancerDefaults) []Input {
	nodes := NodeInput("")
	nodes.Omitted = !components.Nodes

	// DNS needs the names of namespaces. Pools and listeners select them by their labels.
	namespaces := Input{
		Kind:      NamespaceKind,
		Converter: newConverter(ConvertNamespace, func(b *Batch) *Objects[Namespace] { return &b.Namespaces }),
	}
	if !components.DNS && !components.LoadBalancing {
		namespaces.Omitted = !components.Gateways
		namespaces.OnForbidden = ForbiddenIgnore
	}

	inputs := []Input{
		{Kind: ServiceKind, Converter: newConverter(ConvertService, func(b *Batch) *Objects[*ServiceObject] { return &b.Services })},
		{
			Kind:      EndpointSliceKind,
			Converter: newFilteringConverter(ConvertEndpointSlice, func(b *Batch) *Objects[*SliceObject] { return &b.Slices }),
		},
		nodes, namespaces,
	}
	if components.DNS {
		inputs = append(inputs, dnsInputs()...)
	}
	if components.LoadBalancing {
		inputs = append(inputs, loadBalancingInputs(balancing.Namespace())...)
	}

	if components.Ingresses {
		inputs = append(inputs, ingressInputs(restrictions)...)
	}
	if components.Gateways {
		inputs = append(inputs, gatewayInputs()...)
	}
	return inputs
}

// DefaultInputs returns the Inputs of all jobs with the default settings.
func DefaultInputs() []Input {
	return Inputs(AllComponents, AdminRestrictions{}, LoadBalancerDefaults{})
}

// LookupInput returns the first of the DefaultInputs for the objects of a type.
func LookupInput(t schema.GroupVersionKind) (in Input, ok bool) {
	for _, in := range DefaultInputs() {
		if in.Name == t.Kind && in.Group == t.Group && slices.Contains(in.Versions, t.Version) {
			return in, true
		}
	}
	return Input{}, false
}

// NodeInput returns the Input of the Node with a name, or of all Nodes if the name is empty.
func NodeInput(name string) Input {
	return Input{
		Kind:  NodeKind,
		Query: Query{Name: name},
		Converter: newConverter(ConvertNode, func(b *Batch) *Objects[*model.Node] {
			b.LocalNodeOnly = name != "" // in the same batch as the list
			return &b.Nodes
		}),
	}
}

// dnsInputs names each ConfigMap, so that an account needs no right to read the others.
func dnsInputs() []Input {
	return []Input{
		{
			Kind:      ConfigMapKind,
			Query:     QueryByName(mainDNSConfig),
			Converter: newFilteringConverter(ConvertDNSConfigMap, func(b *Batch) *Objects[*DNSConfigMap] { return &b.DNSConfigs }),
		},
		{
			Kind:      ConfigMapKind,
			Query:     QueryByName(customDNSConfig),
			Converter: newFilteringConverter(ConvertDNSConfigMap, func(b *Batch) *Objects[*DNSConfigMap] { return &b.CustomDNSConfigs }),
		},
	}
}

// loadBalancingInputs has MetalLB's custom resources of all namespaces, so that misplaced ones get an Event. Only pods in
// the namespace of the pools count as MetalLB: whoever may write there controls all addresses anyway.
func loadBalancingInputs(namespace string) []Input {
	podSelectors := MetalLBLabels
	if namespace == metallb.PoolConfigNamespace { // it has hardly any other pods, so one list does for both labels
		podSelectors = [2]string{}
	}

	secretsNeeded := make(chan struct{})
	requestSecrets := sync.OnceFunc(func() { close(secretsNeeded) })
	decodeBGP := func(u *unstructured.Unstructured) (*metallb.BGPObject, error) {
		o := metallb.DecodeBGPObject(u)
		if o.HasPasswordSecret() && u.GetNamespace() == namespace {
			requestSecrets()
		}
		return o, o.DecodeErr
	}

	inputs := []Input{
		{
			Kind:  ConfigMapKind,
			Query: Query{Namespace: namespace, Name: metallb.PoolConfigName},
			Converter: newFilteringConverter(metallb.ConfigMapConverter(namespace), func(b *Batch) *Objects[*metallb.PoolConfig] {
				return &b.PoolConfigs
			}),
		},
		{
			Kind:      PodKind,
			Query:     Query{Namespace: namespace, Labels: podSelectors[0]},
			Converter: newFilteringConverter(ConvertMetalLBPod, func(b *Batch) *Objects[MetalLBPod] { return &b.MetalLBPods }),
		},
		{
			Kind:      PodKind,
			Query:     Query{Namespace: namespace, Labels: podSelectors[1]},
			Omitted:   podSelectors[1] == "",
			Converter: newFilteringConverter(ConvertMetalLBPod, func(b *Batch) *Objects[MetalLBPod] { return &b.MetalLBChartPods }),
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
		{
			Kind:        SecretKind,
			Query:       secretsOfType(namespace, corev1.SecretTypeBasicAuth),
			OnForbidden: ForbiddenReport,
			StartSignal: secretsNeeded,
			Converter:   newFilteringConverter(metallb.ConvertBGPSecret, func(b *Batch) *Objects[metallb.BGPSecret] { return &b.BGPSecrets }),
		},
	}

	for _, k := range BGPKinds() {
		inputs = append(inputs, Input{Kind: k.Kind, OnForbidden: ForbiddenReport, Converter: newUnstructuredConverter(decodeBGP, k.Objects)})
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

func secretsOfType(namespace string, t corev1.SecretType) Query {
	return Query{Namespace: namespace, Fields: "type=" + string(t)}
}

// ingressInputs has no Secrets but those of type kubernetes.io/tls, and those that an Ingress or the settings name.
func ingressInputs(restrictions AdminRestrictions) []Input {
	inputs := []Input{
		{
			Kind:      IngressKind,
			Converter: newConverter(ingress.Convert, func(b *Batch) *Objects[*model.Ingress] { return &b.Ingresses }),
		},
		{
			Kind:      IngressClassKind,
			Converter: newConverter(ConvertIngressClass, func(b *Batch) *Objects[*IngressClassObject] { return &b.IngressClasses }),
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
			Converter: newConverter(ConvertNamedSecret, func(b *Batch) *Objects[*SecretObject] {
				return &b.NamedSecrets
			}).withPlaceholder(MissingSecret),
		},
		{
			Kind:        SecretKind,
			DiffRefs:    diffIngressRefs(PasswordSecretRefs, nil),
			OnForbidden: ForbiddenFailClosed,
			Converter: newConverter(ConvertPasswordSecret, func(b *Batch) *Objects[*PasswordObject] {
				return &b.Passwords
			}).withPlaceholder(MissingPasswordSecret),
		},
		{
			Kind:        ConfigMapKind,
			DiffRefs:    diffIngressRefs(HeaderConfigMapRefs, ClassConfigMapRefs),
			OnForbidden: ForbiddenFailClosed,
			Converter: newConverter(ConvertHeadersConfigMap,
				func(b *Batch) *Objects[*HeadersObject] { return &b.Headers }).withPlaceholder(MissingHeadersConfigMap),
		},
	}

	for _, q := range restrictions.NginxConfigMapQueries() {
		matches, _ := q.Matcher() // the selectors are constants
		convert := func(o *corev1.ConfigMap) (*NginxConfigMap, bool) { return ConvertNginxConfigMap(o), matches(o) }
		inputs = append(inputs, Input{
			Kind:        ConfigMapKind,
			Query:       q,
			OnForbidden: ForbiddenFailClosed,
			Converter:   newFilteringConverter(convert, func(b *Batch) *Objects[*NginxConfigMap] { return b.NginxConfigMaps(q) }).withPlaceholder(forbiddenNginxConfigMap),
		})
	}
	return inputs
}

func gatewayInputs() []Input {
	inputs := []Input{{
		Kind:        ConfigMapKind,
		DiffRefs:    diffGatewayRefs,
		OnForbidden: ForbiddenFailClosed,
		Converter:   newConverter(ConvertCAConfigMap, func(b *Batch) *Objects[*CAObject] { return &b.CAs }).withPlaceholder(MissingCAConfigMap),
	}}

	for _, k := range gateway.AllKinds() {
		in := Input{
			Kind:        Kind{Group: k.Group, Name: k.Name, Resource: k.Resource, Versions: k.Versions},
			OnForbidden: ForbiddenReportIfInstalled,
			Converter:   newUnstructuredConverter(convertGatewayInput, func(b *Batch) *Objects[*gateway.Object] { return b.GatewayAPI[k.Name] }),
		}
		if k.Group == model.GatewayGroup { // only the policies of other vendors close routes
			in.OnForbidden = ForbiddenIgnore
		}
		inputs = append(inputs, in)
	}
	return inputs
}

// diffIngressRefs makes Input.DiffRefs of a function for an Ingress, and of an optional one for the settings of a class.
func diffIngressRefs(ofIngress func(*model.Ingress) []model.ObjectName,
	class func(*model.ProxyConfig) []model.ObjectName) func(_, _ *model.Snapshot) (_, _ []model.ObjectName) {
	return func(last, next *model.Snapshot) (added, removed []model.ObjectName) {
		for _, c := range model.Diff(last, next).Ingresses {
			added = append(added, ofIngress(c.New)...)
			removed = append(removed, ofIngress(c.Old)...)
		}

		before := slices.Concat(last.TakenOverConfigs, last.ClassParameters)
		now := slices.Concat(next.TakenOverConfigs, next.ClassParameters)
		if class == nil || slices.Equal(before, now) {
			return added, removed
		}

		for _, c := range now {
			added = append(added, class(c)...)
		}

		for _, c := range before {
			removed = append(removed, class(c)...)
		}
		return added, removed
	}
}

func diffGatewayRefs(last, next *model.Snapshot) (added, removed []model.ObjectName) {
	next.GatewayAPI.ConfigMaps.Diff(last.GatewayAPI.ConfigMaps, func(name model.ObjectName, _, referenced bool) {
		if referenced {
			added = append(added, name)
		} else {
			removed = append(removed, name)
		}
	})
	return added, removed
}
