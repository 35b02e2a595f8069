package source

import (
	"errors"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/source/metallb"
	"minato/internal/source/nginx"
	"minato/internal/sys/guard"
)

// A fallback is in force while an object is set aside. Usually it is the last good version. But that version must not
// let in clients whom the newest one may keep out, and without it, the object's addresses and paths must not go to
// others.

// The values of model.QuarantinedObject.Instead.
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
	name := model.NameOf(o)
	instead = lastOrNothing(known)
	switch last := last.(type) {
	case *ServiceObject:
		api := o.(*corev1.Service)
		newest := &model.Service{Name: name}
		w := new(model.Warnings)
		loadBalancers(newest, api.Status.LoadBalancer.Ingress, w)
		if !known {
			return &ServiceObject{*bareService(newest)}, instead
		}
		read := func() { newest.SourceRanges = sourceRanges(api.Spec.LoadBalancerSourceRanges, w) }
		if guard.Run(read) != nil || mayExclude(newest, &last.Service) {
			return &ServiceObject{*withoutBalancers(&last.Service)}, balancersClosed
		}
	case *model.Ingress:
		if api := o.(*networkingv1.Ingress); ingress.MayRestrictAccess(api) {
			return closedUnread(api)
		}
	case *PasswordObject: // a user may have been removed
		return MissingPasswordSecret(name, errSetAside), usersClosed
	case *NginxConfigMap: // it may ask for protection
		g := nginx.ParseConfigMap(name, nil)
		g.AccessControlKeys = []string{"all of them (the ConfigMap is set aside)"}
		g.FailClosed.All = g.AccessControlKeys
		return &NginxConfigMap{Name: name, labels: o.GetLabels(), global: g}, classClosed
	case *metallb.PoolConfig: // for an error, the last valid version stays
		return &metallb.PoolConfig{Name: name, UID: string(o.GetUID()), Err: errSetAside}, instead
	case *metallb.PoolObject:
		return metallb.InvalidPool(objectOf(o), errSetAside), instead
	case *metallb.AdvertisementObject:
		return metallb.InvalidAdvertisement(objectOf(o), errSetAside), instead
	case *metallb.BGPObject:
		return metallb.InvalidBGPObject(objectOf(o), errSetAside), instead
	case *SecretObject:
		if !known {
			return MissingSecret(name, errSetAside), instead
		}
	case *HeadersObject:
		if !known {
			return MissingHeadersConfigMap(name, errSetAside), instead
		}
	case *model.Node:
		if !known {
			conditions := corev1.NodeStatus{Conditions: o.(*corev1.Node).Status.Conditions}
			return bareNode(ConvertNode(&corev1.Node{
				ObjectMeta: metav1.ObjectMeta{Name: name.Name},
				Status:     conditions,
			})), instead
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

// closedUnread closes the paths of an Ingress that could not be read, or else its hosts.
func closedUnread(o *networkingv1.Ingress) (closed *model.Ingress, instead string) {
	plain := ingress.KeepRoutingAnnotations(o)
	var i *model.Ingress
	guard.Run(func() { // after a panic, i is nil
		if CheckSize(plain) == nil {
			i = ingress.Convert(plain)
		}
	})

	if i != nil && !ingress.MayRestrictHosts(o) {
		return ingress.FailClosedPaths(i), pathsClosed
	}

	if i == nil {
		i = &model.Ingress{
			Name:    model.NameOf(o),
			UID:     string(o.UID),
			Created: o.CreationTimestamp.Time,
			Class:   ingress.ClassName(o),
		}
		for _, r := range o.Spec.Rules[:min(maxHosts, len(o.Spec.Rules))] {
			i.Rules = append(i.Rules, model.IngressRule{Host: strings.ToLower(r.Host)})
		}
		if o.Spec.DefaultBackend != nil {
			i.DefaultBackend = &model.IngressBackend{}
		}
	}
	return ingress.FailClosedHosts(i), hostsClosed
}

// fallback is a version of a part that may take the place of one whose plan panics.
type fallback struct {
	set     func(*model.Editor)
	instead string
}

// fallbacksForUnplanned returns the fallbacks for a part, the best one first. good has its last good version, if any.
func fallbacksForUnplanned(p model.SnapshotPart, newest, good *model.Snapshot) []fallback {
	service := func(s *model.Service, instead string) []fallback {
		return []fallback{{func(e *model.Editor) { e.SetService(s) }, instead}}
	}

	closed := func(i *model.Ingress, instead string) fallback {
		return fallback{func(e *model.Editor) { e.SetIngress(i) }, instead}
	}

	switch p.Kind {
	case model.ServicePart:
		s, last := newest.Service(p.Name), good.Service(p.Name)
		switch {
		case s != nil && last == nil:
			return service(bareService(s), withoutEffect)
		case s != nil && mayExclude(s, last):
			return service(withoutBalancers(last), balancersClosed)
		}
	case model.IngressPart:
		i, last := newest.Ingress(p.Name), good.Ingress(p.Name)
		if i == nil || (!i.RestrictsAccess() && i.Policy().StaticResponse == nil) {
			break
		}
		all := []fallback{closed(ingress.FailClosedPaths(i), pathsClosed), closed(ingress.FailClosedHosts(i), hostsClosed)}
		if last != nil {
			all = append(all, closed(ingress.FailClosedPaths(last), pathsClosed))
		}
		return all
	case model.GatewayPart: // its last good version may rest on a grant that is gone
		return []fallback{{func(e *model.Editor) { e.CopyParts(model.EmptySnapshot(), p) }, withoutEffect}}
	case model.NodePart:
		if n := newest.NodeByName(p.Name.Name); n != nil && good.NodeByName(n.Name) == nil {
			return []fallback{{func(e *model.Editor) { e.SetNode(bareNode(n)) }, withoutEffect}}
		}
	}
	return nil
}
