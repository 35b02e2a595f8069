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
	fallbackLastGood           = "its last good version stays in force"
	fallbackNoEffect           = "it has no effect"
	fallbackCloseLoadBalancers = "its last good version stays in force, except at its load balancer addresses, which are closed"
	fallbackClosePaths         = "its paths answer 503"
	fallbackCloseHosts         = "its hosts answer 503"
	fallbackCloseBasicAuth     = "the Ingresses that use its passwords answer 503"
	fallbackCloseClass         = "the Ingresses that it may protect answer 503"
)

var errQuarantined = errors.New("it is set aside, because minato cannot read it")

// conversionFallback returns the fallback for an object that could not be read; ok is false if there is none. last is
// the version in force, if one is known.
func conversionFallback[T any](o metav1.Object, last T, known bool) (v T, ok bool, instead string) {
	var special any
	// A panic in here leaves the last good version.
	guard.Run(func() { special, instead = kindSpecificFallback(o, last, known) })
	if v, ok = special.(T); ok {
		return v, true, instead
	}
	return last, known, describeDefaultFallback(known)
}

func describeDefaultFallback(known bool) string {
	if known {
		return fallbackLastGood
	}
	return fallbackNoEffect
}

// kindSpecificFallback returns a value of the same type as last, or nil if the last good version, or else nothing, is right.
func kindSpecificFallback(o metav1.Object, last any, known bool) (fallback any, instead string) {
	name := model.NameOf(o)
	instead = describeDefaultFallback(known)
	switch last := last.(type) {
	case *ServiceObject:
		api := o.(*corev1.Service)
		newest := &model.Service{Name: name}
		w := new(model.Warnings)
		parseLoadBalancerStatus(newest, api.Status.LoadBalancer.Ingress, w)
		if !known {
			return &ServiceObject{*placeholderService(newest)}, instead
		}
		read := func() { newest.SourceRanges = parseSourceRanges(api.Spec.LoadBalancerSourceRanges, w) }
		if guard.Run(read) != nil || mayRestrictClients(newest, &last.Service) {
			return &ServiceObject{*withoutLoadBalancerFrontends(&last.Service)}, fallbackCloseLoadBalancers
		}
	case *model.Ingress:
		if api := o.(*networkingv1.Ingress); ingress.MayRestrictAccess(api) {
			return failClosedIngress(api)
		}
	case *PasswordObject: // a user may have been removed
		return MissingPasswordSecret(name, errQuarantined), fallbackCloseBasicAuth
	case *NginxConfigMap: // it may ask for protection
		g := nginx.ParseConfigMap(name, nil)
		g.AccessControlKeys = []string{"all of them (the ConfigMap is set aside)"}
		g.FailClosed.All = g.AccessControlKeys
		return &NginxConfigMap{Name: name, labels: o.GetLabels(), global: g}, fallbackCloseClass
	case *metallb.PoolConfig: // for an error, the last valid version stays
		return &metallb.PoolConfig{Name: name, UID: string(o.GetUID()), Err: errQuarantined}, instead
	case *metallb.PoolObject:
		return metallb.InvalidPool(eventObject(o), errQuarantined), instead
	case *metallb.AdvertisementObject:
		return metallb.InvalidAdvertisement(eventObject(o), errQuarantined), instead
	case *metallb.BGPObject:
		return metallb.InvalidBGPObject(eventObject(o), errQuarantined), instead
	case *SecretObject:
		if !known {
			return MissingSecret(name, errQuarantined), instead
		}
	case *HeadersObject:
		if !known {
			return MissingHeadersConfigMap(name, errQuarantined), instead
		}
	case *model.Node:
		if !known {
			conditions := corev1.NodeStatus{Conditions: o.(*corev1.Node).Status.Conditions}
			return placeholderNode(ConvertNode(&corev1.Node{
				ObjectMeta: metav1.ObjectMeta{Name: name.Name},
				Status:     conditions,
			})), instead
		}
	}
	return nil, ""
}

// placeholderService only keeps other Services from the load balancer addresses of s.
func placeholderService(svc *model.Service) *model.Service {
	return &model.Service{Name: svc.Name, LoadBalancerAddrs: svc.LoadBalancerAddrs}
}

// placeholderNode only says whether n is ready, because the start of a cluster waits for that.
func placeholderNode(n *model.Node) *model.Node {
	return &model.Node{Name: n.Name, Ready: n.Ready, NoLoadBalancers: true}
}

// mayRestrictClients reports whether the newest version of a Service may keep out clients that the last good one lets in.
func mayRestrictClients(newest, lastGood *model.Service) bool {
	return len(newest.SourceRanges) > 0 && !slices.Equal(newest.SourceRanges, lastGood.SourceRanges)
}

// withoutLoadBalancerFrontends returns s without the frontends to which source ranges apply.
func withoutLoadBalancerFrontends(svc *model.Service) *model.Service {
	out := *svc
	out.Frontends = slices.DeleteFunc(slices.Clone(svc.Frontends), func(f model.Frontend) bool {
		return f.Kind == model.LoadBalancer
	})
	return &out
}

// failClosedIngress closes the paths of an Ingress that could not be read, or else its hosts.
func failClosedIngress(o *networkingv1.Ingress) (closed *model.Ingress, instead string) {
	plain := ingress.KeepRoutingAnnotations(o)
	var i *model.Ingress
	guard.Run(func() { // after a panic, i is nil
		if CheckSize(plain) == nil {
			i = ingress.Convert(plain)
		}
	})

	if i != nil && !ingress.MayRestrictHosts(o) {
		return ingress.FailClosedPaths(i), fallbackClosePaths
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
	return ingress.FailClosedHosts(i), fallbackCloseHosts
}

// fallback is a version of a part that may take the place of one whose plan panics.
type fallback struct {
	apply       func(*model.Editor)
	description string
}

// planFallbacks returns the fallbacks for a part, the best one first. good has its last good version, if any.
func planFallbacks(p model.SnapshotPart, newest, good *model.Snapshot) []fallback {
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
			return service(placeholderService(s), fallbackNoEffect)
		case s != nil && mayRestrictClients(s, last):
			return service(withoutLoadBalancerFrontends(last), fallbackCloseLoadBalancers)
		}
	case model.IngressPart:
		i, last := newest.Ingress(p.Name), good.Ingress(p.Name)
		if i == nil || (!i.RestrictsAccess() && i.Policy().StaticResponse == nil) {
			break
		}
		all := []fallback{closed(ingress.FailClosedPaths(i), fallbackClosePaths), closed(ingress.FailClosedHosts(i), fallbackCloseHosts)}
		if last != nil {
			all = append(all, closed(ingress.FailClosedPaths(last), fallbackClosePaths))
		}
		return all
	case model.GatewayPart: // its last good version may rest on a grant that is gone
		return []fallback{{func(e *model.Editor) { e.CopyParts(model.EmptySnapshot(), p) }, fallbackNoEffect}}
	case model.NodePart:
		if n := newest.NodeByName(p.Name.Name); n != nil && good.NodeByName(n.Name) == nil {
			return []fallback{{func(e *model.Editor) { e.SetNode(placeholderNode(n)) }, fallbackNoEffect}}
		}
	}
	return nil
}
