package gateway

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
	"minato/internal/sys/guard"
)

// The kinds outside of the Gateway API that joins look at. Graph.Invalidate must be told about their changes.
const (
	KindService   = "Service"
	KindEndpoints = "Endpoints" // all EndpointSlices of a Service
	KindSecret    = "Secret"
	KindConfigMap = "ConfigMap"
	KindNamespace = "Namespace"
	KindStreams   = "Streams" // all ports of udp-services; it has no name
)

// Cluster gives a Graph the objects outside of the Gateway API, and says which classes it serves.
type Cluster struct {
	Service          func(model.ServiceName) *model.Service          // nil if there is none; it needs no endpoints
	HasProxyEndpoint func(front model.ServiceName, port uint16) bool // whether it has an endpoint with the port
	Certificate      func(secret model.ObjectName) (c *model.Certificate, problem string)
	CAs              func(configMap model.ObjectName) (der [][]byte, problem string)
	NamespaceLabels  func(namespace string) map[string]string
	Parameters       func(configMap model.ObjectName) (_ nginx.ParameterMap, read bool)
	HasUDPStream     func(udpPort uint16) bool // whether udp-services has it; a pod listens at that very port

	Class string // the only one of minato's classes that is served; empty: all are
	// TakeOverAll serves every Gateway, and takes missing certificates and CAs for valid. It is for reading clusters and
	// files, whose Secrets are not known.
	TakeOverAll bool
}

// Graph joins the objects of the Gateway API. NewGraph makes one.
type Graph struct {
	objects         map[model.ObjectRef]*vertex
	dependents      multimap[model.ObjectRef, *vertex] // by what their last joins have looked at, which need not exist
	groupMembers    multimap[model.ObjectRef, *vertex] // of each group
	stale           [numPhases]map[*vertex]struct{}
	unreadableKinds []string // see SetUnreadableKinds
	interned        internedParts

	changedStatuses   map[model.ObjectRef]*model.ReportedStatus // changed since the last Commit; nil: deleted
	changedConfigMaps map[model.ObjectName]struct{}             // whose readers have changed since then
	failures          map[*vertex]*guard.PanicError
}

// vertex is an object with what its last join has found.
type vertex struct {
	*Object
	deleted      bool
	dependencies []model.ObjectRef
	groups       []model.ObjectRef

	parent      *routeParent // of a Gateway or a ListenerSet
	tlsSettings *backendTLS  // of a BackendTLSPolicy
}

// A group stands for all objects of some sort, so that a join can depend on one that is added later. These are the
// kinds in the names of groups.
const (
	groupGrants       = "ReferenceGrants in"     // a namespace
	groupGateways     = "Gateways of"            // a class
	groupListenerSets = "ListenerSets of"        // a Gateway
	groupStreamRoutes = "TCP and UDP routes of"  // a Gateway
	groupTLSPolicies  = "BackendTLSPolicies of"  // a Service
	groupTLSRoutes    = "routes with TLS to"     // a Service that has BackendTLSPolicies
	groupPortClaims   = "Gateways with the port" // a target port

	groupThirdPartyPrefix = "policies of vendors for a " // with a kind at its end
	groupSelectors        = "selectors of vendors in"    // a namespace, with its grants for those of others
	groupUnreadableKinds  = "unread kinds"
)

// The objects are joined in this order, because the later ones depend on the earlier ones.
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
		objects:           map[model.ObjectRef]*vertex{},
		dependents:        multimap[model.ObjectRef, *vertex]{},
		groupMembers:      multimap[model.ObjectRef, *vertex]{},
		changedStatuses:   map[model.ObjectRef]*model.ReportedStatus{},
		changedConfigMaps: map[model.ObjectName]struct{}{},
		failures:          map[*vertex]*guard.PanicError{},
	}
}

// Set puts an object in place of the one with its name; nil deletes that one.
func (g *Graph) Set(ref model.ObjectRef, o *Object) {
	if o != nil && o.route != nil {
		o.reported, o.route.parents = g.interned.statuses.intern(o.reported), g.interned.parentRefs.intern(o.route.parents)
		if g.objects[ref] != nil { // the writer finds changes by pointer, also if somebody has restored an old status
			o.reported = new(*o.reported)
		}
	}

	v := g.objects[ref]
	switch {
	case o == nil && v == nil:
		return
	case o == nil:
		g.changedStatuses[ref], v.deleted = nil, true
		g.setGroups(v)
	case v != nil && !v.deleted && sameSpec(v.Object, o):
		o.spec = v.spec // so that only one copy stays in memory
		g.changedStatuses[ref], v.Object = o.reported, o
		return
	default:
		if v == nil {
			v = new(vertex)
			g.objects[ref] = v
		}
		g.changedStatuses[ref], v.Object, v.deleted = o.reported, o, false
		if groups := o.staticGroups(); groups != nil {
			g.invalidateAll(v.groups) // it may have changed within its groups
			g.setGroups(v, groups...)
		}
	}

	if v.listenerSet != nil || v.grant != nil || v.thirdParty != nil { // they have no join of their own
		v.parent = nil // a ListenerSet may name another Gateway now
		g.Invalidate(ref)
		if v.deleted {
			delete(g.objects, ref)
		}
		return
	}
	g.markStale(v)
}

// staticGroups returns the groups of an object that follow from its spec alone.
func (s *spec) staticGroups() (groups []model.ObjectRef) {
	switch {
	case s.grant != nil:
		groups = append(groups, newObjectRef(groupGrants, "", s.Ref.Namespace))
		if slices.ContainsFunc(s.grant.From, func(f v1.ReferenceGrantFrom) bool { return f.Group != model.GatewayGroup }) {
			groups = append(groups, newObjectRef(groupSelectors, "", s.Ref.Namespace))
		}
	case s.thirdParty != nil:
		return s.thirdParty.targetGroups(s.Ref.Namespace)
	case s.listenerSet != nil:
		return []model.ObjectRef{{Kind: groupListenerSets, ObjectName: s.parentGateway()}}
	case s.policy != nil:
		groups = []model.ObjectRef{}
		for _, t := range s.serviceTargets() {
			groups = append(groups, model.ObjectRef{Kind: groupTLSPolicies, ObjectName: t.Service})
		}
	}
	return groups
}

func newObjectRef(kind, namespace, name string) model.ObjectRef {
	return model.ObjectRef{Kind: kind, ObjectName: model.ObjectName{Namespace: namespace, Name: name}}
}

// Invalidate records that an object has changed, come or gone.
func (g *Graph) Invalidate(ref model.ObjectRef) {
	for v := range g.dependents[ref] {
		g.markStale(v)
	}
	// Few objects have protectors, so the thousands of others do not record that they have looked for some.
	if kind, ok := strings.CutPrefix(ref.Kind, groupThirdPartyPrefix); ok {
		ref.Kind = kind
		if kind == KindService {
			g.Invalidate(ref)
		} else if v := g.objects[ref]; v != nil && (v.route != nil || v.gateway != nil) {
			g.markStale(v)
		}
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
	if g.stale[phase] == nil {
		g.stale[phase] = map[*vertex]struct{}{}
	}
	g.stale[phase][v] = struct{}{}
}

// setGroups makes v a member of exactly these groups, and touches those that it enters or leaves.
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

// Commit joins what is stale, and writes the objects that then differ into out.
func (g *Graph) Commit(c Cluster, out *model.GatewayAPI) {
	for phase := 0; phase < numPhases; phase++ {
		stale := g.stale[phase]
		g.stale[phase] = nil
		if len(stale) == 0 {
			continue
		}
		for v := range stale {
			g.rejoinObject(&join{Cluster: c, graph: g, vertex: v, out: out})
		}
		phase = -1 // routes give Gateways their shares, and policies their ancestors
	}

	for ref, status := range g.changedStatuses {
		out.Reported, _ = putIfChanged(out.Reported, ref, status)
	}

	for name := range g.changedConfigMaps {
		if len(g.dependents[model.ObjectRef{Kind: KindConfigMap, ObjectName: name}]) > 0 {
			out.ConfigMaps = out.ConfigMaps.Set(name, true)
		} else {
			out.ConfigMaps = out.ConfigMaps.Delete(name)
		}
	}

	if len(g.changedStatuses)+len(g.changedConfigMaps) > 0 { // new maps, because Go maps never shrink
		g.changedStatuses = map[model.ObjectRef]*model.ReportedStatus{}
		g.changedConfigMaps = map[model.ObjectName]struct{}{}
	}
}

// rejoinObject joins one object. If that panics, the snapshot does without the object: its last version may rest on a grant
// that is gone.
func (g *Graph) rejoinObject(j *join) {
	v := j.vertex
	for _, ref := range v.dependencies {
		g.dependents.remove(ref, v)
		j.markConfigMapChanged(ref)
	}

	v.dependencies = nil
	delete(g.failures, v)
	if failure := guard.Run(func() { j.run(!v.deleted) }); failure != nil {
		g.failures[v] = failure
		j.run(false)
	}

	v.dependencies = g.interned.dependencies.intern(v.dependencies)
	if v.deleted && g.objects[v.Ref] == v {
		delete(g.objects, v.Ref)
	}
}

// Failures calls yield for each object whose join has panicked.
func (g *Graph) Failures(yield func(*model.ObjectMeta, *guard.PanicError) bool) {
	for v, failure := range g.failures {
		if !yield(&v.spec.ObjectMeta, failure) {
			return
		}
	}
}

// putIfChanged sets a value, unless an equal one is there, so that unchanged objects keep their pointers. nil deletes it.
func putIfChanged[K comparable, V any](m model.OrderedMap[K, *V], key K, v *V) (_ model.OrderedMap[K, *V], changed bool) {
	switch old, _ := m.Get(key); {
	case reflect.DeepEqual(old, v):
		return m, false
	case v == nil:
		return m.Delete(key), true
	}
	return m.Set(key, v), true
}

// multimap maps keys to sets, and keeps no empty ones.
type multimap[K, V comparable] map[K]map[V]struct{}

// add reports whether the value is new.
func (s multimap[K, V]) add(key K, v V) bool {
	if s[key] == nil {
		s[key] = map[V]struct{}{}
	}
	_, known := s[key][v]
	s[key][v] = struct{}{}
	return !known
}

func (s multimap[K, V]) remove(key K, v V) {
	delete(s[key], v)
	if len(s[key]) == 0 {
		delete(s, key)
	}
}

// join is the work on one stale object. It looks at other objects only through methods that record it.
type join struct {
	Cluster
	*vertex
	graph *Graph
	out   *model.GatewayAPI

	forOtherController bool // with TakeOverAll: the object is for another controller, which may know settings that minato refuses
}

// run writes the object into the snapshot, or removes it.
func (j *join) run(exists bool) {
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

// dependOn records that the result depends on an object or a group.
func (j *join) dependOn(ref model.ObjectRef) {
	if j.graph.dependents.add(ref, j.vertex) {
		j.dependencies = append(j.dependencies, ref)
		j.markConfigMapChanged(ref)
	}
}

func (j *join) markConfigMapChanged(ref model.ObjectRef) {
	if ref.Kind == KindConfigMap {
		j.graph.changedConfigMaps[ref.ObjectName] = struct{}{}
	}
}

// lookupObject returns another object of the Gateway API; nil if there is none.
func (j *join) lookupObject(ref model.ObjectRef) *vertex {
	j.dependOn(ref)
	if v := j.graph.objects[ref]; v != nil && !v.deleted {
		return v
	}
	return nil
}

// membersByAge returns the members of a group, the oldest first.
func (j *join) membersByAge(group model.ObjectRef) []*vertex {
	j.dependOn(group)
	return slices.SortedFunc(maps.Keys(j.graph.groupMembers[group]), func(a, b *vertex) int {
		return a.CompareAge(&b.spec.ObjectMeta)
	})
}
