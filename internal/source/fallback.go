package source

import (
	"errors"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
	"minato/internal/sys/guard"
)

// A fallback is in force while an object is set aside. Usually it is the last good version. But that version must not
// let in clients whom the newest one may keep out, and without it, the object's addresses and paths must not go to
// others.

// The values of model.SetAside.Instead.
const (
	lastGoodStays   = "its last good version stays in force"
	withoutEffect   = "it has no effect"
	balancersClosed = "its last good version stays in force, except at its load balancer addresses, which are closed"
	pathsClosed     = "its paths answer 503"
	hostsClosed     = "its hosts answer 503"
	usersClosed     = "the Ingresses that use its passwords answer 503"
	classClosed     = "the Ingresses that it may protect answer 503"
)

var errSetAside = errors.New("it is set aside, because minato cannot read it")

// fallbackForUnread returns the fallback for an object that could not be read; ok is false if there is none. last is
// the version in force, if one is known.
func fallbackForUnread[T any](o metav1.Object, last T, known bool) (v T, ok bool, instead string) {
	var special any
	// A panic in here leaves the last good version.
	guard.Run(func() { special, instead = specialFallback(o, last, known) })
	if v, ok = special.(T); ok {
		return v, true, instead
	}
	return last, known, lastOrNothing(known)
}

func lastOrNothing(known bool) string {
	if known {
		return lastGoodStays
	}
	return withoutEffect
}

// specialFallback returns a value of the same type as last, or nil if the last good version, or else nothing, is right.
func specialFallback(o metav1.Object, last any, known bool) (fallback any, instead string) {
	name, instead := NameOf(o), lastOrNothing(known)
	switch last := last.(type) {
	case *ServiceObject:
		api := o.(*corev1.Service)
		newest, w := &model.Service{Name: name}, new(warnings)
		loadBalancers(newest, api.Status.LoadBalancer.Ingress, w)
		if !known {
			return &ServiceObject{*bareService(newest)}, instead
		}
		read := func() { newest.SourceRanges = sourceRanges(api.Spec.LoadBalancerSourceRanges, w) }
		if guard.Run(read) != nil || mayExclude(newest, &last.Service) {
			return &ServiceObject{*withoutBalancers(&last.Service)}, balancersClosed
		}
	case *model.Ingress:
		if api := o.(*networkingv1.Ingress); mayProtect(api) {
			return closedUnread(api)
		}
	case *PasswordObject: // a user may have been removed
		return NoPasswords(name, errSetAside), usersClosed
	case *ControllerMap: // it may ask for protection
		g := nginx.ReadConfigMap(name, nil)
		g.Protecting = []string{"all of them (the ConfigMap is set aside)"}
		g.Closed.All = g.Protecting
		return &ControllerMap{Name: name, labels: o.GetLabels(), global: g}, classClosed
	case *PoolConfig: // for an error, the last valid version stays
		return &PoolConfig{name: name, uid: string(o.GetUID()), Err: errSetAside}, instead
	case *PoolObject:
		return &PoolObject{pool: model.Pool{Name: name.Name, Object: objectOf(o)}, err: errSetAside}, instead
	case *AdvertisementObject:
		return &AdvertisementObject{object: objectOf(o), err: errSetAside}, instead
	case *BGPObject:
		return &BGPObject{object: objectOf(o), err: errSetAside}, instead
	case *SecretObject:
		if !known {
			return NoSecret(name, errSetAside), instead
		}
	case *HeadersObject:
		if !known {
			return NoHeaders(name, errSetAside), instead
		}
	case *model.Node:
		if !known {
			conditions := corev1.NodeStatus{Conditions: o.(*corev1.Node).Status.Conditions}
			return bareNode(Node(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name.Name}, Status: conditions})), instead
		}
	}
	return nil, ""
}

// bareService only keeps other Services from the load balancer addresses of s.
func bareService(s *model.Service) *model.Service {
	return &model.Service{Name: s.Name, LoadBalancerAddrs: s.LoadBalancerAddrs}
}

// bareNode only says whether n is ready, because the start of a cluster waits for that.
func bareNode(n *model.Node) *model.Node {
	return &model.Node{Name: n.Name, Ready: n.Ready, NoLoadBalancers: true}
}

// mayExclude reports whether the newest version of a Service may keep out clients that the last good one lets in.
func mayExclude(newest, good *model.Service) bool {
	return len(newest.SourceRanges) > 0 && !slices.Equal(newest.SourceRanges, good.SourceRanges)
}

// withoutBalancers returns s without the frontends to which source ranges apply.
func withoutBalancers(s *model.Service) *model.Service {
	out := *s
	out.Frontends = slices.DeleteFunc(slices.Clone(s.Frontends), func(f model.Frontend) bool {
		return f.Kind == model.LoadBalancer
	})
	return &out
}

// mayProtect reports whether an Ingress may ask to keep requests out. It judges by the names of the annotations,
// because their values may be the cause of the panic.
func mayProtect(o *networkingv1.Ingress) bool {
	return asksFor(o, demandPaths) || asksFor(o, demandHosts)
}

func asksFor(o *networkingv1.Ingress, want demandKind) bool {
	for key := range o.Annotations {
		if kind, _ := demanded(key, "unreadable"); kind == want {
			return true
		}
	}
	return false
}

// matching are the annotations that decide which requests an Ingress gets.
const matching = "ingress.class use-regex rewrite-target server-alias canary ssl-passthrough"

// closedUnread closes the paths of an Ingress that could not be read, or else its hosts.
func closedUnread(o *networkingv1.Ingress) (closed *model.Ingress, instead string) {
	plain := *o
	plain.Annotations = maps.Clone(o.Annotations)
	maps.DeleteFunc(plain.Annotations, func(key, _ string) bool {
		return !matchesAny(matching, key[strings.LastIndexByte(key, '/')+1:])
	})
	var i *model.Ingress
	guard.Run(func() { // after a panic, i is nil
		if CheckSize(&plain) == nil {
			i = Ingress(&plain)
		}
	})
	if i != nil && !asksFor(o, demandHosts) {
		return closedPaths(i), pathsClosed
	}
	if i == nil {
		i = &model.Ingress{Name: NameOf(o), UID: string(o.UID), Created: o.CreationTimestamp.Time, Class: ClassOf(o)}
		for _, r := range o.Spec.Rules[:min(maxHosts, len(o.Spec.Rules))] {
			i.Rules = append(i.Rules, model.IngressRule{Host: strings.ToLower(r.Host)})
		}
		if o.Spec.DefaultBackend != nil {
			i.Default = &model.IngressBackend{}
		}
	}
	return closedHosts(i), hostsClosed
}

// closedPaths returns an Ingress that gets the same requests as i, and refuses them all.
func closedPaths(i *model.Ingress) *model.Ingress {
	out := *i
	out.Policy, out.HeaderMap, out.Findings = model.RoutePolicy{}, model.ObjectName{}, nil
	out.Written = nil
	out.Protection.Hosts = i.Protection.Hosts || i.Policy.TLS.ChecksClients()
	out.Policy.Rewrite = i.Policy.Rewrite // it makes the paths regular expressions
	out.Protection.Annotations = []string{"all of them (the Ingress is set aside)"}
	if i.Canary != nil {
		out.Canary = &model.Canary{} // it gets no share
	}
	return &out
}

// closedHosts returns an Ingress that refuses all requests for the hosts of i. It is for an Ingress whose paths are not
// usable, so that any request may be one that it protects.
func closedHosts(i *model.Ingress) *model.Ingress {
	out := closedPaths(i)
	out.Regex, out.Policy.Rewrite, out.Passthrough, out.Rules, out.Protection.Hosts = false, nil, false, nil, true
	for _, r := range i.Rules {
		if r.Paths = nil; !r.Alias {
			r.Paths = []model.IngressPath{{Path: "/"}}
		}
		out.Rules = append(out.Rules, r)
	}
	return out
}

// fallback is a version of a part that may take the place of one whose plan panics.
type fallback struct {
	set     func(*model.Edit)
	instead string
}

// fallbacksForUnplanned returns the fallbacks for a part, the best one first. good has its last good version, if any.
func fallbacksForUnplanned(p model.Part, newest, good *model.Snapshot) []fallback {
	service := func(s *model.Service, instead string) []fallback {
		return []fallback{{func(e *model.Edit) { e.SetService(s) }, instead}}
	}
	ingress := func(i *model.Ingress, instead string) fallback {
		return fallback{func(e *model.Edit) { e.SetIngress(i) }, instead}
	}
	switch p.Kind {
	case model.ServicePart:
		switch s, last := newest.Service(p.Name), good.Service(p.Name); {
		case s != nil && last == nil:
			return service(bareService(s), withoutEffect)
		case s != nil && mayExclude(s, last):
			return service(withoutBalancers(last), balancersClosed)
		}
	case model.IngressPart:
		i, last := newest.Ingress(p.Name), good.Ingress(p.Name)
		if i == nil || !i.Restricts() && i.Policy.Answer == nil {
			break
		}
		all := []fallback{ingress(closedPaths(i), pathsClosed), ingress(closedHosts(i), hostsClosed)}
		if last != nil {
			all = append(all, ingress(closedPaths(last), pathsClosed))
		}
		return all
	case model.GatewayPart: // its last good version may rest on a grant that is gone
		return []fallback{{func(e *model.Edit) { e.Copy(model.Empty(), p) }, withoutEffect}}
	case model.NodePart:
		if n := newest.NodeNamed(p.Name.Name); n != nil && good.NodeNamed(n.Name) == nil {
			return []fallback{{func(e *model.Edit) { e.SetNode(bareNode(n)) }, withoutEffect}}
		}
	}
	return nil
}
