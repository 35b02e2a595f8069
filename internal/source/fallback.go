package source

import (
	"errors"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
	"minato/internal/source/metallb"
	"minato/internal/source/nginx"
	"minato/internal/sys/guard"
)

// An object that minato cannot process is quarantined, and a fallback is used in its place. The fallback is usually the
// object's last good version, with two exceptions. If the new version may block some clients, the fallback blocks them
// too. If there is no good version, the fallback serves nothing, but keeps other objects from taking its addresses and
// paths.

// These texts tell users what happens while an object is quarantined (see model.QuarantinedObject.Fallback).
const (
	fallbackLastGood   = "its last good version stays in force"
	fallbackNoEffect   = "it has no effect"
	fallbackCloseVIPs  = "its last good version stays in force, except at its external addresses, which are closed"
	fallbackClosePaths = "its paths answer 503"
	fallbackCloseHosts = "its hosts answer 503"
	fallbackCloseAuth  = "the Ingresses that use its passwords answer 503, and the routes 500"
	fallbackCloseRules = "its last good version stays in force, but the rules that it protects answer 500"
	fallbackCloseRoute = "its rules answer 500"
	fallbackClosePorts = "its listeners do not serve"
	fallbackCloseAll   = "the Gateways and routes of its namespace fail closed"
	fallbackCloseClass = "the Ingresses that it may protect answer 503"
)

var errQuarantined = errors.New("it is set aside, because minato cannot read it")

// conversionFallback returns the fallback for an object that could not be converted, and its description. ok is false
// if there is no fallback. last is the version in use, and is valid only if hasLast is true.
func conversionFallback[T any](obj metav1.Object, last T, hasLast bool) (value T, ok bool, description string) {
	// kindSpecificFallback reads the broken object, so it can panic too. The last good version is then used.
	var specific any
	guard.Run(func() { specific, description = kindSpecificFallback(obj, last, hasLast) })

	if value, ok := specific.(T); ok {
		return value, true, description
	}
	return last, hasLast, describeDefaultFallback(hasLast)
}

// describeDefaultFallback describes the usual fallback: the last good version if there is one, or else nothing.
func describeDefaultFallback(hasLast bool) string {
	if hasLast {
		return fallbackLastGood
	}
	return fallbackNoEffect
}

// kindSpecificFallback returns the fallback for an object whose kind needs special handling. The result has the same
// type as last. It is nil if the default applies, which is to keep the last good version, if any.
func kindSpecificFallback(obj metav1.Object, last any, hasLast bool) (fallback any, description string) {
	name := model.NameOf(obj)
	description = describeDefaultFallback(hasLast)

	switch last := last.(type) {
	case *ServiceObject:
		return serviceFallback(obj.(*corev1.Service), last, hasLast)
	case *model.Ingress:
		if ing := obj.(*networkingv1.Ingress); ingress.MayRestrictAccess(ing) {
			return failClosedIngress(ing)
		}
	case *PasswordSecret: // the old version could admit a user who has been removed
		return MissingPasswordSecret(name, errQuarantined), fallbackCloseAuth
	case *gateway.Object: // the old version could lack a new filter
		return gatewayObjectFallback(obj.(*unstructured.Unstructured), last)
	case *GatewayConfigMap:
		if !hasLast {
			return MissingGatewayConfigMap(name, errQuarantined), description
		}
		closed := *last // the old version could admit a client that the new one denies
		closed.protection = nginx.Protection{Problem: errQuarantined.Error()}
		return &closed, fallbackCloseRules
	case *NginxConfigMap: // the old version could lack a new access restriction
		global := nginx.ParseConfigMap(name, nil)
		global.AccessControlKeys = []string{"all of them (the ConfigMap is set aside)"}
		global.FailClosed.All = global.AccessControlKeys
		return &NginxConfigMap{Name: name, labels: obj.GetLabels(), parsed: global}, fallbackCloseClass
	case *metallb.PoolConfig: // given an object with an error, package metallb keeps the last valid version
		return &metallb.PoolConfig{Name: name, UID: string(obj.GetUID()), Err: errQuarantined}, description
	case *metallb.PoolObject:
		return metallb.InvalidPool(eventObjectRef(obj), errQuarantined), description
	case *metallb.AdvertisementObject:
		return metallb.InvalidAdvertisement(eventObjectRef(obj), errQuarantined), description
	case *metallb.BGPObject:
		return metallb.InvalidBGPObject(eventObjectRef(obj), errQuarantined), description
	case *SecretObject:
		if !hasLast {
			return MissingSecret(name, errQuarantined), description
		}
	case *IngressConfigMap:
		if !hasLast {
			return MissingHeadersConfigMap(name, errQuarantined), description
		}
	case *model.Node:
		if !hasLast {
			node := ConvertNode(&corev1.Node{
				ObjectMeta: metav1.ObjectMeta{Name: name.Name},
				Status:     corev1.NodeStatus{Conditions: obj.(*corev1.Node).Status.Conditions},
			})
			return placeholderNode(node), description
		}
	}
	return nil, ""
}

// gatewayObjectFallback returns the *gateway.Object that replaces a Gateway API object which could not be converted, or
// nil if the last good version is safe to keep.
func gatewayObjectFallback(u *unstructured.Unstructured, last *gateway.Object) (fallback any, description string) {
	if policy := gateway.UnreadablePolicy(u); policy != nil {
		return policy, fallbackCloseAll
	}

	closed := last.FailClosed()
	switch kind := u.GetKind(); {
	case closed == nil || !gateway.MayHaveProtection(u):
		return nil, ""
	case kind == model.KindGateway || kind == model.KindListenerSet:
		return closed, fallbackClosePorts
	}
	return closed, fallbackCloseRoute
}

// serviceFallback returns the *ServiceObject that replaces a Service which could not be converted, or nil if the last
// good version is safe to keep.
func serviceFallback(svc *corev1.Service, last *ServiceObject, hasLast bool) (fallback any, description string) {
	// Parse only the load balancer addresses and the source ranges, which are all that the choice depends on.
	newest := &model.Service{Name: model.NameOf(svc)}
	warnings := new(model.Warnings)
	parseLoadBalancerStatus(newest, svc.Status.LoadBalancer.Ingress, warnings)
	if !hasLast {
		return &ServiceObject{*placeholderService(newest)}, fallbackNoEffect
	}

	panicErr := guard.Run(func() { setSourceRanges(newest, svc, warnings) })
	// If the new source ranges are unreadable or may be stricter, the last good version could admit too many clients.
	if panicErr != nil || mayRestrictClients(newest, &last.Service) {
		return &ServiceObject{*withoutExternalFrontends(&last.Service)}, fallbackCloseVIPs
	}
	return nil, ""
}

// placeholderService returns a Service that serves nothing, but keeps the load balancer addresses of svc from being
// allocated to other Services.
func placeholderService(svc *model.Service) *model.Service {
	return &model.Service{Name: svc.Name, LoadBalancerAddrs: svc.LoadBalancerAddrs}
}

// placeholderNode returns a Node that keeps only the name and readiness of node, because cluster startup waits for
// nodes to be ready.
func placeholderNode(node *model.Node) *model.Node {
	return &model.Node{Name: node.Name, Ready: node.Ready, ExcludedFromLoadBalancers: true}
}

// mayRestrictClients reports whether the newest version of a Service may block clients that the last good one admits.
func mayRestrictClients(newest, lastGood *model.Service) bool {
	isUnchanged := slices.Equal(newest.SourceRanges, lastGood.SourceRanges) &&
		newest.SourceRangesFromAnnotation == lastGood.SourceRangesFromAnnotation
	return len(newest.SourceRanges) > 0 && !isUnchanged
}

// withoutExternalFrontends returns a copy of svc without the frontends to which source ranges can apply.
func withoutExternalFrontends(svc *model.Service) *model.Service {
	out := *svc
	out.Frontends = slices.DeleteFunc(slices.Clone(svc.Frontends), func(f model.Frontend) bool {
		return f.Kind.IsExternal()
	})
	return &out
}

// failClosedIngress returns a replacement that answers 503, for an Ingress that could not be converted. Normally only
// the paths of the Ingress answer 503. Its entire hosts do if the paths are unreadable, or if the Ingress may restrict
// access to whole hosts.
func failClosedIngress(ing *networkingv1.Ingress) (closed *model.Ingress, description string) {
	routingOnly := ingress.KeepRoutingAnnotations(ing)
	var converted *model.Ingress
	guard.Run(func() { // after a panic, converted stays nil
		if CheckSize(routingOnly) == nil {
			converted = ingress.Convert(routingOnly)
		}
	})

	if converted == nil {
		return ingress.FailClosedHosts(hostsOnlyIngress(ing)), fallbackCloseHosts
	}
	if ingress.MayRestrictHosts(ing) {
		return ingress.FailClosedHosts(converted), fallbackCloseHosts
	}
	return ingress.FailClosedPaths(converted), fallbackClosePaths
}

// hostsOnlyIngress converts only the identity, class and hosts of an Ingress, and whether it has a default backend.
func hostsOnlyIngress(ing *networkingv1.Ingress) *model.Ingress {
	out := &model.Ingress{
		Name:    model.NameOf(ing),
		UID:     string(ing.UID),
		Created: ing.CreationTimestamp.Time,
		Class:   ingress.ClassName(ing),
	}

	numRules := min(maxHosts, len(ing.Spec.Rules))
	for _, rule := range ing.Spec.Rules[:numRules] {
		out.Rules = append(out.Rules, model.IngressRule{Host: strings.ToLower(rule.Host)})
	}
	if ing.Spec.DefaultBackend != nil {
		out.DefaultBackend = &model.IngressBackend{}
	}
	return out
}

// fallback is one possible replacement for an object that makes planning panic.
type fallback struct {
	apply       func(*model.Editor)
	description string
}

// fallbacksForPart returns the possible replacements for an object that makes planning panic, best first. It returns
// nil if the object's version in lastGood should simply stay in use.
func fallbacksForPart(part model.SnapshotPart, newest, lastGood *model.Snapshot) []fallback {
	useService := func(svc *model.Service, description string) fallback {
		return fallback{apply: func(e *model.Editor) { e.SetService(svc) }, description: description}
	}
	useIngress := func(ing *model.Ingress, description string) fallback {
		return fallback{apply: func(e *model.Editor) { e.SetIngress(ing) }, description: description}
	}

	switch part.Kind {
	case model.ServicePart:
		svc := newest.Service(part.Name)
		last := lastGood.Service(part.Name)
		switch {
		case svc != nil && last == nil:
			// There is no good version, so only keep the load balancer addresses reserved.
			return []fallback{useService(placeholderService(svc), fallbackNoEffect)}
		case svc != nil && mayRestrictClients(svc, last):
			return []fallback{useService(withoutExternalFrontends(last), fallbackCloseVIPs)}
		}

	case model.IngressPart:
		ing := newest.Ingress(part.Name)
		if ing == nil || (!ing.RestrictsAccess() && ing.Policy().StaticResponse == nil) {
			// The Ingress is deleted or blocks no requests, so it is safe to keep its last good version.
			return nil
		}
		candidates := []fallback{
			useIngress(ingress.FailClosedPaths(ing), fallbackClosePaths),
			useIngress(ingress.FailClosedHosts(ing), fallbackCloseHosts),
		}
		if last := lastGood.Ingress(part.Name); last != nil {
			candidates = append(candidates, useIngress(ingress.FailClosedPaths(last), fallbackClosePaths))
		}
		return candidates

	case model.GatewayPart:
		return gatewayFallbacks(part, newest)

	case model.NodePart:
		if node := newest.NodeByName(part.Name.Name); node != nil && lastGood.NodeByName(node.Name) == nil {
			usePlaceholder := func(e *model.Editor) { e.SetNode(placeholderNode(node)) }
			return []fallback{{apply: usePlaceholder, description: fallbackNoEffect}}
		}
	}
	return nil
}

// gatewayFallbacks is fallbacksForPart for a Gateway or route. A protected route fails closed. Any other object is
// removed, because its last good version may rely on a deleted ReferenceGrant.
func gatewayFallbacks(part model.SnapshotPart, newest *model.Snapshot) []fallback {
	removePart := func(e *model.Editor) { e.CopyParts(model.EmptySnapshot(), part) }
	remove := fallback{apply: removePart, description: fallbackNoEffect}

	route := newest.GatewayAPI.Route(model.ObjectRef{Kind: part.ObjectKind, ObjectName: part.Name})
	if route == nil || !slices.ContainsFunc(route.Rules, model.RouteRule.IsProtected) {
		return []fallback{remove}
	}

	closed := *route
	closed.Rules = model.QuarantinedRules(route.Rules)
	closeRoute := func(e *model.Editor) {
		api := e.GatewayAPI()
		api.Routes = api.Routes.Set(closed.Ref, &closed)
	}
	return []fallback{{apply: closeRoute, description: fallbackCloseRoute}, remove}
}
