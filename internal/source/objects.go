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

// Batch changes the objects and the settings of a Builder. It must not be used after the function that Builder.Update
// calls has returned.
type Batch struct {
	Services         Objects[*ServiceObject]
	Slices           Objects[*SliceObject]
	Nodes            Objects[*model.Node]
	Namespaces       Objects[Namespace]
	Ingresses        Objects[*model.Ingress]
	IngressClasses   Objects[*IngressClassObject]
	Secrets          Objects[*SecretObject]       // of type kubernetes.io/tls
	NamedSecrets     Objects[*SecretObject]       // of any type, because an Ingress or the administrator names them
	Passwords        Objects[*PasswordObject]     // Secrets that Ingresses name
	Headers          Objects[*HeadersObject]      // ConfigMaps that Ingresses and their classes name
	PoolConfigs      Objects[*metallb.PoolConfig] // has at most one
	AddressPools     Objects[*metallb.PoolObject]
	L2Advertisements Objects[*metallb.AdvertisementObject]
	MetalLBPods      Objects[MetalLBPod] // pods of MetalLB in the namespace of the pools
	MetalLBChartPods Objects[MetalLBPod] // those of its Helm chart, if they are listed separately
	// The ConfigMaps coredns and coredns-custom are requested one by one, so each has a list of its own. Others in the
	// lists do not matter.
	DNSConfigs, CustomDNSConfigs Objects[*DNSConfigMap]

	BGPPeers, BGPAdvertisements, BFDProfiles, Communities Objects[*metallb.BGPObject]

	BGPSecrets Objects[metallb.BGPSecret] // in the namespace of the pools
	// AssumeBGPSecrets makes a peer count without its Secret, for readers that open no sessions and read no Secrets.
	AssumeBGPSecrets bool

	GatewayAPI GatewayObjects
	CAs        Objects[*CAObject] // ConfigMaps that objects of the Gateway API name

	controllers controllerState // see NginxConfigMaps

	Restrictions  AdminRestrictions // must be set before any object is known
	LoadBalancing LoadBalancerDefaults

	// LocalNodeOnly says that Nodes has only the agent's own. Any address may then be that of another node.
	LocalNodeOnly bool
	APIAddrs      []netip.Addr // see model.LoadBalancing

	agentAPIAddrs       []netip.AddrPort // addresses at which agents reach the API
	reservationsCurrent bool             // the addresses in api are reserved

	quarantined map[objectCollection]map[model.ObjectName]model.QuarantinedObject // objects that are set aside by Take
}

func newBatch() Batch {
	return Batch{
		quarantined: map[objectCollection]map[model.ObjectName]model.QuarantinedObject{},
		controllers: controllerState{lists: map[Query]*Objects[*NginxConfigMap]{}, lastGlobalByClass: map[string]*nginx.GlobalConfig{}},

		Services:       newObjectsWithEqual((*ServiceObject).objectName, (*ServiceObject).equal),
		Slices:         newObjectsWithEqual((*SliceObject).objectName, (*SliceObject).equal),
		Nodes:          newObjects(func(n *model.Node) model.ObjectName { return model.ObjectName{Name: n.Name} }),
		Namespaces:     newObjects(func(n Namespace) model.ObjectName { return model.ObjectName{Name: n.Name} }),
		Ingresses:      newObjects(func(i *model.Ingress) model.ObjectName { return i.Name }),
		IngressClasses: newObjects(func(c *IngressClassObject) model.ObjectName { return model.ObjectName{Name: c.Name} }),
		Secrets:        newObjectsWithEqual(func(s *SecretObject) model.ObjectName { return s.Name }, (*SecretObject).equal),
		NamedSecrets:   newObjectsWithEqual(func(s *SecretObject) model.ObjectName { return s.Name }, (*SecretObject).equal),
		Passwords: newObjectsWithEqual(func(p *PasswordObject) model.ObjectName { return p.Name },
			(*PasswordObject).equal),
		Headers:          newObjects(func(h *HeadersObject) model.ObjectName { return h.Name }),
		PoolConfigs:      newObjects(func(c *metallb.PoolConfig) model.ObjectName { return c.Name }),
		AddressPools:     newObjects((*metallb.PoolObject).Name),
		L2Advertisements: newObjects((*metallb.AdvertisementObject).Name),
		MetalLBPods:      newObjects(func(r MetalLBPod) model.ObjectName { return r.Pod }),
		MetalLBChartPods: newObjects(func(r MetalLBPod) model.ObjectName { return r.Pod }),
		DNSConfigs:       newObjects((*DNSConfigMap).objectName),
		CustomDNSConfigs: newObjects((*DNSConfigMap).objectName),
		GatewayAPI:       newGatewayObjects(),
		CAs:              newObjects(func(o *CAObject) model.ObjectName { return o.Name }),

		BGPPeers:          newObjects((*metallb.BGPObject).Name),
		BGPAdvertisements: newObjects((*metallb.BGPObject).Name),
		BFDProfiles:       newObjects((*metallb.BGPObject).Name),
		Communities:       newObjects((*metallb.BGPObject).Name),
		BGPSecrets:        newObjects(func(s metallb.BGPSecret) model.ObjectName { return s.Name }),
	}
}

// ReserveAPIAddr keeps Services from an address at which agents of this process reach the API. It may be called before
// any object is known: an agent that a Service cuts off from the API would never learn that the Service is gone.
func (b *Batch) ReserveAPIAddr(addr netip.AddrPort) {
	if !slices.Contains(b.agentAPIAddrs, addr) {
		b.agentAPIAddrs = append(b.agentAPIAddrs, addr)
		b.reservationsCurrent = false
	}
}

// Objects holds all objects of one kind. Those that it gets belong to it from then on. An object that is set to what it
// was before is no change, so heartbeats and annotations cost nothing.
type Objects[T any] struct {
	nameOf  func(T) model.ObjectName
	equal   func(a, b T) bool
	byName  map[model.ObjectName]T
	changed map[model.ObjectName]T // what the newest snapshot has in place of each changed object; the zero T: nothing
	listed  bool                   // a complete list was read
	peak    model.PeakSize         // of known

	forbidden, forbiddenChanged bool // see setForbidden
}

func newObjects[T any](name func(T) model.ObjectName) Objects[T] {
	return newObjectsWithEqual(name, func(a, b T) bool { return reflect.DeepEqual(a, b) })
}

func newObjectsWithEqual[T any](name func(T) model.ObjectName, equal func(a, b T) bool) Objects[T] {
	return Objects[T]{nameOf: name, equal: equal, byName: map[model.ObjectName]T{}, changed: map[model.ObjectName]T{}}
}

// Set puts an object in place of the one with its name, if there is one.
func (s *Objects[T]) Set(o T) {
	n := s.nameOf(o)
	if old, ok := s.byName[n]; !ok || !s.equal(old, o) {
		s.recordChange(n)
		s.byName[n] = o
	}
}

// Delete removes the object with a name, if there is one.
func (s *Objects[T]) Delete(n model.ObjectName) {
	if _, ok := s.byName[n]; ok {
		s.recordChange(n)
		delete(s.byName, n)
	}
}

// Replace makes all the complete list of objects.
func (s *Objects[T]) Replace(objects []T) {
	s.listed = true
	keep := make(map[model.ObjectName]bool, len(objects))
	for _, o := range objects {
		keep[s.nameOf(o)] = true
		s.Set(o)
	}
	for n := range s.byName {
		if !keep[n] {
			s.Delete(n)
		}
	}
}

// Sorted returns all objects in the order of their names.
func (s *Objects[T]) Sorted() []T {
	return slices.SortedFunc(maps.Values(s.byName), func(a, b T) int { return s.nameOf(a).Compare(s.nameOf(b)) })
}

// setForbidden records whether the list is empty only because the account may not read it. After a change, the objects
// are unknown until the next Replace.
func (s *Objects[T]) setForbidden(forbidden bool) {
	if forbidden != s.forbidden {
		s.forbidden = forbidden
		s.forbiddenChanged = true
		s.listed = false
	}
}

// hasChanges reports whether anything has changed since the last call of all.
func (s *Objects[T]) hasChanges() bool { return len(s.changed) > 0 || s.forbiddenChanged }

// isLoaded reports whether it is known what the object with a name is, or that there is none.
func (s *Objects[T]) isLoaded(n model.ObjectName) bool {
	_, ok := s.byName[n]
	return s.listed || ok
}

func (s *Objects[T]) recordChange(n model.ObjectName) {
	if _, ok := s.changed[n]; !ok {
		s.changed[n] = s.byName[n]
	}
}

// takeChanges returns what has changed since the last call, with the earlier objects. It starts a new map, because Go maps
// never shrink: ranging over this one would forever cost as much as the initial list.
func (s *Objects[T]) takeChanges() map[model.ObjectName]T {
	changed := s.changed
	s.changed = map[model.ObjectName]T{}
	if s.peak.ShouldShrink(len(s.byName)) {
		model.ShrinkMap(&s.byName)
	}
	return changed
}

// consumeAll returns every object, for callers that need not know which ones have changed.
func (s *Objects[T]) consumeAll() map[model.ObjectName]T {
	clear(s.changed)
	s.forbiddenChanged = false
	return s.byName
}
