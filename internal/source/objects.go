package source

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"minato/internal/model"
	"minato/internal/source/metallb"
	"minato/internal/source/nginx"
)

// Batch gives write access to the objects and settings of a Builder. It is valid only inside the function passed to
// Builder.Update.
type Batch struct {
	Services          Objects[*ServiceObject]
	EndpointSlices    Objects[*SliceObject]
	Nodes             Objects[*model.Node]
	Namespaces        Objects[Namespace]
	Ingresses         Objects[*model.Ingress]
	IngressClasses    Objects[*IngressClassObject]
	Secrets           Objects[*SecretObject]       // all Secrets of type kubernetes.io/tls
	NamedSecrets      Objects[*SecretObject]       // certificate Secrets of any type, requested by name
	PasswordSecrets   Objects[*PasswordSecret]     // Secrets that Ingresses and routes use for basic authentication
	IngressConfigMaps Objects[*IngressConfigMap]   // ConfigMaps that Ingresses and their classes refer to
	PoolConfigs       Objects[*metallb.PoolConfig] // MetalLB's ConfigMap; at most one
	AddressPools      Objects[*metallb.PoolObject]
	L2Advertisements  Objects[*metallb.AdvertisementObject]
	MetalLBPods       Objects[MetalLBPod] // MetalLB's pods in the pool namespace
	MetalLBChartPods  Objects[MetalLBPod] // the pods of MetalLB's Helm chart, if they are listed separately
	// DNSConfigs and CustomDNSConfigs hold the ConfigMaps coredns and coredns-custom. These are requested separately, so
	// each needs its own list. Any other entry is ignored.
	DNSConfigs, CustomDNSConfigs Objects[*DNSConfigMap]

	BGPPeers, BGPAdvertisements, BFDProfiles, Communities Objects[*metallb.BGPObject]

	BGPSecrets Objects[metallb.BGPSecret] // BGP passwords in the pool namespace
	// AssumeBGPSecrets accepts BGP peers without their password Secrets. It is for callers that open no BGP sessions and
	// read no Secrets.
	AssumeBGPSecrets bool

	GatewayAPI        GatewayObjects
	GatewayConfigMaps Objects[*GatewayConfigMap] // ConfigMaps that Gateway API objects refer to

	controllers controllerState // the ConfigMaps and settings of the ingress controllers that minato replaces

	Restrictions  AdminRestrictions // must be set before any object is stored
	LoadBalancing LoadBalancerDefaults
	// AwaitsLoadBalancing means that the address pools will be listed, perhaps after the first snapshot. It must be set
	// before any object is stored.
	AwaitsLoadBalancing bool

	// LocalNodeOnly means that Nodes contains only the agent's own node. Any address may then belong to another node.
	LocalNodeOnly bool
	APIAddrs      []netip.Addr // IPs of the Kubernetes API, such as that of controlPlaneEndpoint

	agentAPIAddrs         []netip.AddrPort // addresses at which agents reach the API
	reservedAddrsUpToDate bool             // false if updateReservedAddrs must run

	// quarantined lists, for each kind, the objects that could not be converted.
	quarantined map[objectCollection]map[model.ObjectName]model.QuarantinedObject
}

func newBatch() Batch {
	return Batch{
		quarantined: map[objectCollection]map[model.ObjectName]model.QuarantinedObject{},
		controllers: controllerState{
			configMapsByQuery:    map[Query]*Objects[*NginxConfigMap]{},
			lastConfigMapByClass: map[string]*nginx.GlobalConfig{},
		},

		Services:       newObjectsWithEqual((*ServiceObject).objectName, (*ServiceObject).equal),
		EndpointSlices: newObjectsWithEqual((*SliceObject).objectName, (*SliceObject).equal),
		Nodes:          newObjects(func(n *model.Node) model.ObjectName { return model.ObjectName{Name: n.Name} }),
		Namespaces:     newObjects(func(n Namespace) model.ObjectName { return model.ObjectName{Name: n.Name} }),
		Ingresses:      newObjects(func(i *model.Ingress) model.ObjectName { return i.Name }),
		IngressClasses: newObjects(func(c *IngressClassObject) model.ObjectName { return model.ObjectName{Name: c.Name} }),
		Secrets:        newObjectsWithEqual(func(s *SecretObject) model.ObjectName { return s.Name }, (*SecretObject).equal),
		NamedSecrets:   newObjectsWithEqual(func(s *SecretObject) model.ObjectName { return s.Name }, (*SecretObject).equal),
		PasswordSecrets: newObjectsWithEqual(func(p *PasswordSecret) model.ObjectName { return p.Name },
			(*PasswordSecret).equal),
		IngressConfigMaps: newObjects(func(h *IngressConfigMap) model.ObjectName { return h.Name }),
		PoolConfigs:       newObjects(func(c *metallb.PoolConfig) model.ObjectName { return c.Name }),
		AddressPools:      newObjects((*metallb.PoolObject).Name),
		L2Advertisements:  newObjects((*metallb.AdvertisementObject).Name),
		MetalLBPods:       newObjects(func(r MetalLBPod) model.ObjectName { return r.Pod }),
		MetalLBChartPods:  newObjects(func(r MetalLBPod) model.ObjectName { return r.Pod }),
		DNSConfigs:        newObjects((*DNSConfigMap).objectName),
		CustomDNSConfigs:  newObjects((*DNSConfigMap).objectName),
		GatewayAPI:        newGatewayObjects(),
		GatewayConfigMaps: newObjects(func(o *GatewayConfigMap) model.ObjectName { return o.Name }),

		BGPPeers:          newObjects((*metallb.BGPObject).Name),
		BGPAdvertisements: newObjects((*metallb.BGPObject).Name),
		BFDProfiles:       newObjects((*metallb.BGPObject).Name),
		Communities:       newObjects((*metallb.BGPObject).Name),
		BGPSecrets:        newObjects(func(s metallb.BGPSecret) model.ObjectName { return s.Name }),
	}
}

// ReserveAPIAddr keeps Services from using an address at which the agents reach the API. Such a Service would cut the
// agents off from the API, so they would not even learn of its deletion. ReserveAPIAddr may be called before any object
// is stored.
func (b *Batch) ReserveAPIAddr(addr netip.AddrPort) {
	if !slices.Contains(b.agentAPIAddrs, addr) {
		b.agentAPIAddrs = append(b.agentAPIAddrs, addr)
		b.reservedAddrsUpToDate = false
	}
}

// Objects holds all objects of one kind, and tracks their changes. It takes ownership of the objects passed to it.
// Setting an object to an equal value is not a change, so heartbeats and irrelevant annotations cause no work.
type Objects[T any] struct {
	nameOf   func(T) model.ObjectName
	equal    func(a, b T) bool
	byName   map[model.ObjectName]T
	changed  map[model.ObjectName]T // the previous value of each changed object; zero if the object is new
	isListed bool                   // a complete list has been read
	peakSize model.PeakSize         // decides when to shrink byName

	isForbidden, forbiddenChanged bool // see setForbidden
}

// newObjects returns an empty collection that compares objects with reflect.DeepEqual.
func newObjects[T any](nameOf func(T) model.ObjectName) Objects[T] {
	return newObjectsWithEqual(nameOf, func(a, b T) bool { return reflect.DeepEqual(a, b) })
}

func newObjectsWithEqual[T any](nameOf func(T) model.ObjectName, equal func(a, b T) bool) Objects[T] {
	return Objects[T]{
		nameOf:  nameOf,
		equal:   equal,
		byName:  map[model.ObjectName]T{},
		changed: map[model.ObjectName]T{},
	}
}

// Set adds an object, or replaces the object with the same name.
func (s *Objects[T]) Set(obj T) {
	name := s.nameOf(obj)
	if old, ok := s.byName[name]; !ok || !s.equal(old, obj) {
		s.recordChange(name)
		s.byName[name] = obj
	}
}

// Delete removes the named object, if it exists.
func (s *Objects[T]) Delete(name model.ObjectName) {
	if _, ok := s.byName[name]; ok {
		s.recordChange(name)
		delete(s.byName, name)
	}
}

// Replace replaces all objects with a complete list.
func (s *Objects[T]) Replace(objects []T) {
	s.isListed = true

	keep := make(map[model.ObjectName]bool, len(objects))
	for _, obj := range objects {
		keep[s.nameOf(obj)] = true
		s.Set(obj)
	}

	for name := range s.byName {
		if !keep[name] {
			s.Delete(name)
		}
	}
}

// Sorted returns all objects, sorted by name.
func (s *Objects[T]) Sorted() []T {
	return slices.SortedFunc(maps.Values(s.byName), func(a, b T) int { return s.nameOf(a).Compare(s.nameOf(b)) })
}

// setForbidden records whether RBAC forbids listing the objects. When the permission changes, the stored list is
// outdated, so isListed is false until the next Replace.
func (s *Objects[T]) setForbidden(forbidden bool) {
	if forbidden != s.isForbidden {
		s.isForbidden = forbidden
		s.forbiddenChanged = true
		s.isListed = false
	}
}

// hasChanges reports whether an object, or the permission to list objects, has a change that is not handled yet.
func (s *Objects[T]) hasChanges() bool { return len(s.changed) > 0 || s.forbiddenChanged }

// isLoaded reports whether the named object has been read, or is known not to exist.
func (s *Objects[T]) isLoaded(name model.ObjectName) bool {
	_, ok := s.byName[name]
	return s.isListed || ok
}

// allLoaded reports whether isLoaded is true for every name.
func (s *Objects[T]) allLoaded(names []model.ObjectName) bool {
	for _, name := range names {
		if !s.isLoaded(name) {
			return false
		}
	}
	return true
}

// recordChange saves the current value of an object that is about to change, unless an older value is already saved.
func (s *Objects[T]) recordChange(name model.ObjectName) {
	if _, ok := s.changed[name]; !ok {
		s.changed[name] = s.byName[name]
	}
}

// takeChanges returns the previous value of each object that changed since the last call. It starts a new map instead
// of clearing the old one, which would stay as large, and as slow to iterate, as the initial list.
func (s *Objects[T]) takeChanges() map[model.ObjectName]T {
	changed := s.changed
	s.changed = map[model.ObjectName]T{}
	if s.peakSize.ShouldShrink(len(s.byName)) {
		model.ShrinkMap(&s.byName)
	}
	return changed
}

// consumeAll returns all objects, and marks their changes as handled. It is for callers that do not work incrementally.
func (s *Objects[T]) consumeAll() map[model.ObjectName]T {
	clear(s.changed)
	s.forbiddenChanged = false
	return s.byName
}
