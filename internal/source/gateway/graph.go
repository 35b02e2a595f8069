package gateway

import (
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
	"minato/internal/source/regexquota"
	"minato/internal/sys/guard"
)

// Gateway API objects can depend on objects of these other kinds. The caller must call Graph.Invalidate when one
// changes.
const (
	KindService     = "Service"
	KindEndpoints   = "Endpoints" // all EndpointSlices of a Service
	KindSecret      = "Secret"
	KindConfigMap   = "ConfigMap"
	KindNamespace   = "Namespace"
	KindUDPServices = "Streams" // the udp-services entries as a whole; use an ObjectRef without a name

	// KindPasswordSecret is a Secret for basic authentication. Unlike a certificate, it is watched only while it is used.
	KindPasswordSecret = "PasswordSecret"
)

// Cluster lets a Graph look up objects outside the Gateway API, and selects the GatewayClasses to serve.
type Cluster struct {
	// Service returns nil if the Service does not exist. The result does not need endpoints.
	Service func(model.ServiceName) *model.Service
	// HasProxyEndpoint reports whether minato has given the Service of a Gateway an endpoint with this port.
	HasProxyEndpoint func(service model.ServiceName, port uint16) bool
	Certificate      func(secret model.ObjectName) (c *model.Certificate, problem string)
	CAs              func(configMap model.ObjectName) (der [][]byte, problem string)
	NamespaceLabels  func(namespace string) map[string]string
	// Parameters returns the ConfigMap of a parametersRef. loaded is false while it is still being fetched.
	Parameters func(configMap model.ObjectName) (_ nginx.ParametersConfigMap, loaded bool)
	// Protection returns the settings in the ConfigMap of an ExtensionRef filter.
	Protection func(configMap model.ObjectName) nginx.Protection
	// Users returns the users in a Secret for basic authentication; see model.BasicAuth.KeyPerUser.
	Users func(secret model.ObjectName, keyPerUser bool) Users
	// IsLoaded reports whether a ConfigMap or a password Secret has been read, or is known to be missing.
	IsLoaded func(model.ObjectRef) bool
	// HasUDPStream reports whether an entry of the udp-services ConfigMap occupies this UDP port on the proxy pods.
	HasUDPStream func(udpPort uint16) bool

	// Class restricts the Graph to one of minato's GatewayClasses. If it is empty, all of them are served.
	Class string
	// AnalyzeAllGateways serves every Gateway, and treats missing certificates and CAs as valid. It is used to analyze
	// clusters and manifest files, whose Secrets are not available.
	AnalyzeAllGateways bool
}

// Graph resolves the references between Gateway API objects, and tracks their dependencies. Create one with NewGraph.
type Graph struct {
	objects         map[model.ObjectRef]*vertex
	dependents      multimap[model.ObjectRef, *vertex] // who depends on each object or group, even a missing one
	groupMembers    multimap[model.ObjectRef, *vertex]
	staleByPhase    [numPhases]map[*vertex]struct{}
	unreadableKinds []string // kinds of policies that RBAC does not let minato read
	interned        internedRouteValues
	regexQuota      regexquota.Quota

	changedStatuses map[model.ObjectRef]*model.ReportedStatus // since the last Commit; nil means deleted
	changedWatches  map[model.ObjectRef]struct{}              // the objects to check; see markUsageChanged
	panics          map[*vertex]Failure
}

// vertex is an object in the Graph, together with the results of resolving it.
type vertex struct {
	*Object
	deleted      bool
	dependencies []model.ObjectRef // objects and groups that were read while resolving this object
	groups       []model.ObjectRef // groups that this object is a member of

	asRouteParent *routeParent // set for a Gateway or ListenerSet
	tlsSettings   *backendTLS  // set for a BackendTLSPolicy
}

// A group is a named set of objects, such as "the ListenerSets of Gateway X". An object that depends on a group is
// resolved again when a member is added or removed. That lets it react to objects that do not exist yet. A group is
// identified by an ObjectRef with one of these kinds.
const (
	groupGrants           = "ReferenceGrants in"     // one group per namespace
	groupGateways         = "Gateways of"            // one group per GatewayClass
	groupListenerSets     = "ListenerSets of"        // one group per Gateway
	groupStreamRoutes     = "TCP and UDP routes of"  // one group per Gateway
	groupTLSPolicies      = "BackendTLSPolicies of"  // one group per Service
	groupBackendTLSRoutes = "routes with TLS to"     // one group per Service that has BackendTLSPolicies
	groupPortClaims       = "Gateways with the port" // one group per target port

	// groupThirdPartyPrefix plus a kind, such as "Gateway", names the group of third-party policies that target one object
	// of that kind by name.
	groupThirdPartyPrefix = "policies of vendors for a "
	// groupSelectorPolicies holds the third-party policies with label selectors in a namespace. It also holds the
	// ReferenceGrants that may admit such policies from other namespaces.
	groupSelectorPolicies = "selectors of vendors in"
	// groupUnreadableKinds has no members. Gateways depend on it, so that SetUnreadableKinds can close them.
	groupUnreadableKinds = "unread kinds"
)

// Objects are resolved in the order of these phases, because later phases depend on earlier ones.
const (
	phaseClasses = iota
	phaseGateways
	phasePolicies
	phaseRoutes
	numPhases
)

// NewGraph returns a Graph without objects.
func NewGraph() *Graph {
	return &Graph{
		objects:         map[model.ObjectRef]*vertex{},
		dependents:      multimap[model.ObjectRef, *vertex]{},
		groupMembers:    multimap[model.ObjectRef, *vertex]{},
		changedStatuses: map[model.ObjectRef]*model.ReportedStatus{},
		changedWatches:  map[model.ObjectRef]struct{}{},
		panics:          map[*vertex]Failure{},
	}
}

// Set adds or replaces the object with the given reference. A nil object deletes it.
func (g *Graph) Set(ref model.ObjectRef, obj *Object) {
	// Routes are numerous, so they share equal statuses and parentRefs to save memory.
	if obj != nil && obj.route != nil {
		obj.reportedStatus = g.interned.statuses.intern(obj.reportedStatus)
		obj.route.parents = g.interned.parentRefs.intern(obj.route.parents)
		if g.objects[ref] != nil {
			// An updated route needs a new status pointer, because the status writer detects changes by comparing pointers. With
			// an interned pointer, the writer would not notice that somebody has restored an old status.
			obj.reportedStatus = new(*obj.reportedStatus)
		}
	}

	v := g.objects[ref]
	switch {
	case obj == nil && v == nil:
		return
	// The object was deleted. Keep its vertex for now, so that the next Commit can remove the object from the snapshot.
	case obj == nil:
		g.changedStatuses[ref] = nil
		v.deleted = true
		g.setGroups(v)
	// Only the status has changed, so nothing needs to be resolved again.
	case v != nil && !v.deleted && sameSpec(v.Object, obj):
		obj.spec = v.spec // keep only one copy in memory
		g.changedStatuses[ref] = obj.reportedStatus
		v.Object = obj
		return
	default:
		if v == nil {
			v = new(vertex)
			g.objects[ref] = v
		}
		g.changedStatuses[ref] = obj.reportedStatus
		v.Object = obj
		v.deleted = false
		if groups := obj.groupsFromSpec(); groups != nil {
			g.invalidateAll(v.groups) // the object has changed, even if it stays in the same groups
			g.setGroups(v, groups...)
		}
	}

	if v.route != nil {
		g.chargeRegexQuota(v)
	}

	// ListenerSets, ReferenceGrants and third-party policies are not resolved themselves. Only the objects that depend on
	// them are.
	if v.listenerSet != nil || v.grant != nil || v.thirdParty != nil {
		v.asRouteParent = nil // a ListenerSet may refer to another Gateway now
		g.Invalidate(ref)
		if v.deleted {
			delete(g.objects, ref)
		}
		return
	}
	g.markStale(v)
}

// groupsFromSpec returns the dependency groups that an object belongs to because of its spec. It returns nil for kinds
// whose groups are known only after resolving, such as routes. An empty, non-nil result means no groups.
func (s *spec) groupsFromSpec() []model.ObjectRef {
	var groups []model.ObjectRef
	switch {
	case s.grant != nil:
		groups = append(groups, newObjectRef(groupGrants, "", s.Ref.Namespace))
		// A ReferenceGrant for a kind outside the Gateway API may let a third-party policy in another namespace select
		// objects in this one.
		isThirdParty := func(from v1.ReferenceGrantFrom) bool { return from.Group != model.GatewayGroup }
		if slices.ContainsFunc(s.grant.From, isThirdParty) {
			groups = append(groups, newObjectRef(groupSelectorPolicies, "", s.Ref.Namespace))
		}
	case s.thirdParty != nil:
		return s.thirdParty.targetGroups(s.Ref.Namespace)
	case s.listenerSet != nil:
		return []model.ObjectRef{{Kind: groupListenerSets, ObjectName: s.parentGateway()}}
	case s.policy != nil:
		groups = []model.ObjectRef{}
		for _, target := range s.serviceTargets() {
			groups = append(groups, model.ObjectRef{Kind: groupTLSPolicies, ObjectName: target.Service})
		}
	}
	return groups
}

func newObjectRef(kind, namespace, name string) model.ObjectRef {
	return model.ObjectRef{Kind: kind, ObjectName: model.ObjectName{Namespace: namespace, Name: name}}
}

// Invalidate records that an object was added, changed or deleted. The next Commit resolves its dependents again.
func (g *Graph) Invalidate(ref model.ObjectRef) {
	for v := range g.dependents[ref] {
		g.markStale(v)
	}

	// If ref is the group of third-party policies for some object, resolve that object again too. The group's name
	// identifies the object, which saves thousands of routes from each recording a dependency on a mostly empty group.
	targetKind, ok := strings.CutPrefix(ref.Kind, groupThirdPartyPrefix)
	if !ok {
		return
	}
	target := model.ObjectRef{Kind: targetKind, ObjectName: ref.ObjectName}
	if targetKind == KindService { // the Graph does not store Services, so invalidate the Service's dependents
		g.Invalidate(target)
	} else if v := g.objects[target]; v != nil && (v.route != nil || v.gateway != nil) {
		g.markStale(v)
	}
}

func (g *Graph) invalidateAll(refs []model.ObjectRef) {
	for _, ref := range refs {
		g.Invalidate(ref)
	}
}

func (g *Graph) markStale(v *vertex) {
	phase := phaseRoutes
	switch {
	case v.class != nil:
		phase = phaseClasses
	case v.gateway != nil:
		phase = phaseGateways
	case v.policy != nil:
		phase = phasePolicies
	}

	if g.staleByPhase[phase] == nil {
		g.staleByPhase[phase] = map[*vertex]struct{}{}
	}
	g.staleByPhase[phase][v] = struct{}{}
}

// setGroups makes v a member of exactly these groups, and invalidates every group that it enters or leaves.
func (g *Graph) setGroups(v *vertex, groups ...model.ObjectRef) {
	for _, group := range v.groups {
		if !slices.Contains(groups, group) {
			g.groupMembers.remove(group, v)
			g.Invalidate(group)
		}
	}
	for _, group := range groups {
		if !slices.Contains(v.groups, group) {
			g.groupMembers.add(group, v)
			g.Invalidate(group)
		}
	}
	v.groups = groups
}

// Commit resolves all stale objects, and updates out with the results that have changed.
func (g *Graph) Commit(c Cluster, out *model.GatewayAPI) {
	for _, ref := range g.regexQuota.Settle() {
		g.markStale(g.objects[ref])
	}

	for phase := 0; phase < numPhases; phase++ {
		stale := g.staleByPhase[phase]
		g.staleByPhase[phase] = nil
		if len(stale) == 0 {
			continue
		}

		for v := range stale {
			g.resolveObject(&resolveJob{Cluster: c, graph: g, vertex: v, snapshot: out})
		}

		// Restart at the first phase, because resolving an object can make objects of an earlier phase stale. For example, a
		// changed TCPRoute changes the backends of its Gateway.
		phase = -1
	}

	for ref, status := range g.changedStatuses {
		out.ReportedStatuses, _ = putIfChanged(out.ReportedStatuses, ref, status)
	}

	// Update the sets of ConfigMaps and password Secrets that at least one object still depends on.
	for ref := range g.changedWatches {
		watched := &out.ConfigMaps
		if ref.Kind == KindPasswordSecret {
			watched = &out.PasswordSecrets
		}

		if len(g.dependents[ref]) > 0 {
			*watched = watched.Set(ref.ObjectName, true)
		} else {
			*watched = watched.Delete(ref.ObjectName)
		}
	}

	// Replace the maps instead of clearing them, because Go maps never shrink.
	if len(g.changedStatuses)+len(g.changedWatches) > 0 {
		g.changedStatuses = map[model.ObjectRef]*model.ReportedStatus{}
		g.changedWatches = map[model.ObjectRef]struct{}{}
	}
}

// resolveObject resolves one object and replaces its recorded dependencies. If that panics, the object is removed from
// the snapshot, or fails closed if it is a protected route. Keeping the last version would be unsafe, because it may
// rely on a revoked ReferenceGrant.
func (g *Graph) resolveObject(j *resolveJob) {
	v := j.vertex
	for _, ref := range v.dependencies {
		g.dependents.remove(ref, v)
		j.markUsageChanged(ref)
	}
	v.dependencies = nil
	delete(g.panics, v)

	failure := guard.Run(func() { j.run(!v.deleted) })
	if failure != nil {
		closed := j.commitClosedRoute()
		if !closed {
			j.run(false) // remove the object from the snapshot
		}
		g.panics[v] = Failure{Object: &v.spec.ObjectMeta, Panic: failure, Closed: closed}
	}

	v.dependencies = g.interned.dependencies.intern(v.dependencies)
	if v.deleted && g.objects[v.Ref] == v {
		delete(g.objects, v.Ref)
	}
}

// Failures iterates over the objects that caused a panic while they were resolved.
func (g *Graph) Failures() iter.Seq[Failure] { return maps.Values(g.panics) }

// putIfChanged stores v under key unless m already has an equal value, so that unchanged objects keep their pointers.
// A nil v deletes the key.
func putIfChanged[K comparable, V any](m model.OrderedMap[K, *V], key K,
	v *V) (_ model.OrderedMap[K, *V], changed bool) {
	old, _ := m.Get(key)
	switch {
	case reflect.DeepEqual(old, v):
		return m, false
	case v == nil:
		return m.Delete(key), true
	}
	return m.Set(key, v), true
}

// multimap maps each key to a set of values. A key is removed together with its last value.
type multimap[K, V comparable] map[K]map[V]struct{}

// add inserts v into the set for key, and reports whether it was missing before.
func (m multimap[K, V]) add(key K, v V) bool {
	if m[key] == nil {
		m[key] = map[V]struct{}{}
	}
	_, exists := m[key][v]
	m[key][v] = struct{}{}
	return !exists
}

func (m multimap[K, V]) remove(key K, v V) {
	delete(m[key], v)
	if len(m[key]) == 0 {
		delete(m, key)
	}
}

// resolveJob holds the state for resolving the references of one stale object. Read other objects only through methods
// that record the dependency, such as lookupObject and groupMembersByAge.
type resolveJob struct {
	Cluster
	*vertex
	graph    *Graph
	snapshot *model.GatewayAPI

	// isForOtherController is set with AnalyzeAllGateways if the object belongs to another controller. That controller may
	// support settings that minato rejects.
	isForOtherController bool

	unreadRefs int // see dependOnWatched
}

// run writes the object to the snapshot, or removes it if exists is false.
func (j *resolveJob) run(exists bool) {
	switch {
	case j.class != nil:
		j.commitClass(exists)
	case j.gateway != nil:
		j.commitGateway(exists)
	case j.policy != nil:
		j.commitPolicy(exists)
	default:
		j.commitRoute(exists)
	}
}

// dependOn records that the object must be resolved again when the given object or group changes.
func (j *resolveJob) dependOn(ref model.ObjectRef) {
	if j.graph.dependents.add(ref, j.vertex) {
		j.dependencies = append(j.dependencies, ref)
		j.markUsageChanged(ref)
	}
}

// markUsageChanged makes the next Commit check whether a ConfigMap or password Secret is still in use. It ignores other
// kinds.
func (j *resolveJob) markUsageChanged(ref model.ObjectRef) {
	if ref.Kind == KindConfigMap || ref.Kind == KindPasswordSecret {
		j.graph.changedWatches[ref] = struct{}{}
	}
}

// lookupObject returns another Gateway API object, or nil if it does not exist, and records the dependency on it.
func (j *resolveJob) lookupObject(ref model.ObjectRef) *vertex {
	j.dependOn(ref)
	if v := j.graph.objects[ref]; v != nil && !v.deleted {
		return v
	}
	return nil
}

// groupMembersByAge returns the members of a group, oldest first, and records the dependency on the group.
func (j *resolveJob) groupMembersByAge(group model.ObjectRef) []*vertex {
	j.dependOn(group)
	return slices.SortedFunc(maps.Keys(j.graph.groupMembers[group]), func(a, b *vertex) int {
		return a.CompareAge(&b.spec.ObjectMeta)
	})
}
