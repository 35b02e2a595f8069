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
func Inputs(j Components, p AdminRestrictions, balancing LoadBalancerDefaults) []Input {
	nodes := NodeInput("")
	nodes.Omitted = !j.Nodes

	// DNS needs the names of namespaces. Pools and listeners select them by their labels.
	namespaces := Input{
		Kind:      NamespaceKind,
		Converter: every(ConvertNamespace, func(b *Batch) *Objects[Namespace] { return &b.Namespaces }),
	}
	if !j.DNS && !j.LoadBalancing {
		namespaces.Omitted = !j.Gateways
		namespaces.OnForbidden = ForbiddenIgnore
	}

	all := []Input{
		{Kind: ServiceKind, Converter: every(ConvertService, func(b *Batch) *Objects[*ServiceObject] { return &b.Services })},
		{
			Kind:      EndpointSliceKind,
			Converter: some(ConvertEndpointSlice, func(b *Batch) *Objects[*SliceObject] { return &b.Slices }),
		},
		nodes, namespaces,
	}
	if j.DNS {
		all = append(all, dnsInputs()...)
	}
	if j.LoadBalancing {
		all = append(all, balancingInputs(balancing.Namespace())...)
	}

	if j.Ingresses {
		all = append(all, ingressInputs(p)...)
	}
	if j.Gateways {
		all = append(all, gatewayInputs()...)
	}
	return all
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
		Converter: every(ConvertNode, func(b *Batch) *Objects[*model.Node] {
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
			Converter: some(ConvertDNSConfigMap, func(b *Batch) *Objects[*DNSConfigMap] { return &b.DNSConfigs }),
		},
		{
			Kind:      ConfigMapKind,
			Query:     QueryByName(customDNSConfig),
			Converter: some(ConvertDNSConfigMap, func(b *Batch) *Objects[*DNSConfigMap] { return &b.CustomDNSConfigs }),
		},
	}
}

// balancingInputs has MetalLB's custom resources of all namespaces, so that misplaced ones get an Event. Only pods in
// the namespace of the pools count as MetalLB: whoever may write there controls all addresses anyway.
func balancingInputs(namespace string) []Input {
	rivals := MetalLBLabels
	if namespace == metallb.PoolConfigNamespace { // it has hardly any other pods, so one list does for both labels
		rivals = [2]string{}
	}

	passwords := make(chan struct{})
	needPasswords := sync.OnceFunc(func() { close(passwords) })
	readBGP := func(u *unstructured.Unstructured) (*metallb.BGPObject, error) {
		o := metallb.DecodeBGPObject(u)
		if o.HasPasswordSecret() && u.GetNamespace() == namespace {
			needPasswords()
		}
		return o, o.DecodeErr
	}

	all := []Input{
		{
			Kind:  ConfigMapKind,
			Query: Query{Namespace: namespace, Name: metallb.PoolConfigName},
			Converter: some(metallb.ConfigMapConverter(namespace), func(b *Batch) *Objects[*metallb.PoolConfig] {
				return &b.PoolConfigs
			}),
		},
		{
			Kind:      PodKind,
			Query:     Query{Namespace: namespace, Labels: rivals[0]},
			Converter: some(ConvertMetalLBPod, func(b *Batch) *Objects[MetalLBPod] { return &b.MetalLBPods }),
		},
		{
			Kind:      PodKind,
			Query:     Query{Namespace: namespace, Labels: rivals[1]},
			Omitted:   rivals[1] == "",
			Converter: some(ConvertMetalLBPod, func(b *Batch) *Objects[MetalLBPod] { return &b.MetalLBChartPods }),
		},
		{
			Kind: metalLB("IPAddressPool", "ipaddresspools"),
			Converter: untyped(metallb.DecodeAddressPool,
				func(b *Batch) *Objects[*metallb.PoolObject] { return &b.AddressPools }),
		},
		{
			Kind: metalLB("L2Advertisement", "l2advertisements"),
			Converter: untyped(metallb.DecodeL2Advertisement,
				func(b *Batch) *Objects[*metallb.AdvertisementObject] { return &b.L2Advertisements }),
		},
		{
			Kind:        SecretKind,
			Query:       secretsOfType(namespace, corev1.SecretTypeBasicAuth),
			OnForbidden: ForbiddenReport,
			StartSignal: passwords,
			Converter:   some(metallb.ConvertBGPSecret, func(b *Batch) *Objects[metallb.BGPSecret] { return &b.BGPSecrets }),
		},
	}

	for _, k := range BGPKinds() {
		all = append(all, Input{Kind: k.Kind, OnForbidden: ForbiddenReport, Converter: untyped(readBGP, k.Objects)})
	}
	return all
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
		{metalLB("BGPAdvertisement", "bgpadvertisements"), func(b *Batch) list { return &b.BGPAdvertisements }},
		{metalLB("BGPPeer", "bgppeers"), func(b *Batch) list { return &b.BGPPeers }},
		{metalLB("BFDProfile", "bfdprofiles"), func(b *Batch) list { return &b.BFDProfiles }},
		{metalLB("Community", "communities"), func(b *Batch) list { return &b.Communities }},
	}
}

func metalLB(name, resource string) Kind {
	return Kind{Group: metallb.Group, Name: name, Resource: resource, Versions: metallb.Versions(name)}
}

func secretsOfType(namespace string, t corev1.SecretType) Query {
	return Query{Namespace: namespace, Fields: "type=" + string(t)}
}

// ingressInputs has no Secrets but those of type kubernetes.io/tls, and those that an Ingress or the settings name.
func ingressInputs(p AdminRestrictions) []Input {
	all := []Input{
		{
			Kind:      IngressKind,
			Converter: every(ingress.Convert, func(b *Batch) *Objects[*model.Ingress] { return &b.Ingresses }),
		},
		{
			Kind:      IngressClassKind,
			Converter: every(ConvertIngressClass, func(b *Batch) *Objects[*IngressClassObject] { return &b.IngressClasses }),
		},
		{
			Kind:      SecretKind,
			Query:     secretsOfType("", corev1.SecretTypeTLS),
			Converter: some(ConvertTLSSecret, func(b *Batch) *Objects[*SecretObject] { return &b.Secrets }),
		},
		{
			Kind:        SecretKind,
			DiffRefs:    namedBy(CertificateSecretRefs, ClassSecretRefs),
			StaticRefs:  p.DefaultSecretRefs(),
			OnForbidden: ForbiddenFailClosed,
			Converter: every(ConvertNamedSecret, func(b *Batch) *Objects[*SecretObject] {
				return &b.NamedSecrets
			}).or(MissingSecret),
		},
		{
			Kind:        SecretKind,
			DiffRefs:    namedBy(PasswordSecretRefs, nil),
			OnForbidden: ForbiddenFailClosed,
			Converter: every(ConvertPasswordSecret, func(b *Batch) *Objects[*PasswordObject] {
				return &b.Passwords
			}).or(MissingPasswordSecret),
		},
		{
			Kind:        ConfigMapKind,
			DiffRefs:    namedBy(HeaderConfigMapRefs, ClassConfigMapRefs),
			OnForbidden: ForbiddenFailClosed,
			Converter: every(ConvertHeadersConfigMap,
				func(b *Batch) *Objects[*HeadersObject] { return &b.Headers }).or(MissingHeadersConfigMap),
		},
	}

	for _, q := range p.NginxConfigMapQueries() {
		matches, _ := q.Matcher() // the selectors are constants
		convert := func(o *corev1.ConfigMap) (*NginxConfigMap, bool) { return ConvertNginxConfigMap(o), matches(o) }
		all = append(all, Input{
			Kind:        ConfigMapKind,
			Query:       q,
			OnForbidden: ForbiddenFailClosed,
			Converter:   some(convert, func(b *Batch) *Objects[*NginxConfigMap] { return b.NginxConfigMaps(q) }).or(refusedMaps),
		})
	}
	return all
}

func gatewayInputs() []Input {
	all := []Input{{
		Kind:        ConfigMapKind,
		DiffRefs:    namedByGateways,
		OnForbidden: ForbiddenFailClosed,
		Converter:   every(ConvertCAConfigMap, func(b *Batch) *Objects[*CAObject] { return &b.CAs }).or(MissingCAConfigMap),
	}}

	for _, k := range gateway.AllKinds() {
		in := Input{
			Kind:        Kind{Group: k.Group, Name: k.Name, Resource: k.Resource, Versions: k.Versions},
			OnForbidden: ForbiddenReportIfInstalled,
			Converter:   untyped(readGatewayInput, func(b *Batch) *Objects[*gateway.Object] { return b.GatewayAPI[k.Name] }),
		}
		if k.Group == model.GatewayGroup { // only the policies of other vendors close routes
			in.OnForbidden = ForbiddenIgnore
		}
		all = append(all, in)
	}
	return all
}

// namedBy makes Input.DiffRefs of a function for an Ingress, and of an optional one for the settings of a class.
func namedBy(ofIngress func(*model.Ingress) []model.ObjectName,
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

func namedByGateways(last, next *model.Snapshot) (added, removed []model.ObjectName) {
	next.GatewayAPI.ConfigMaps.Diff(last.GatewayAPI.ConfigMaps, func(name model.ObjectName, _, named bool) {
		if named {
			added = append(added, name)
		} else {
			removed = append(removed, name)
		}
	})
	return added, removed
}
