package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// listenerList are those of one Gateway or ListenerSet.
type listenerList struct {
	owner         *vertex
	items         []*listener
	refusedReason string // why the Gateway does not allow the ListenerSet
	restrictions  restrictions
}

// listener is a listener while it is judged.
type listener struct {
	*model.Listener
	routeNamespaces namespaceFilter

	refusal         *problem // why it is not accepted
	conflict        *problem
	unresolved      problems
	incomplete      bool   // it lacks a certificate, or takes no kind of route
	overlappingHost string // the hostname of another listener with TLS that matches some of its names
}

func (j *join) readListeners(owner *vertex, api []v1.Listener) *listenerList {
	list := &listenerList{owner: owner, restrictions: j.findRestrictions(owner.spec)}
	for _, entry := range api {
		l := &listener{Listener: &model.Listener{
			Ref:      model.ListenerRef{Owner: owner.Ref, Name: string(entry.Name)},
			Port:     uint16(entry.Port),
			Protocol: model.ListenerProtocol(entry.Protocol),
			Hostname: stringOr(entry.Hostname, ""),
		}}
		if entry.Port < 1 || entry.Port > 65535 {
			l.refusal = problemf(v1.ListenerReasonPortUnavailable, "there is no port %d", entry.Port)
		}

		l.readAllowedRoutes(ptr.Deref(entry.AllowedRoutes, v1.AllowedRoutes{}))
		if l.Protocol == model.ListenHTTPS || l.Protocol == model.ListenTLS {
			j.readTLS(l, ptr.Deref(entry.TLS, v1.ListenerTLSConfig{}))
		}
		if l.Protocol == model.ListenHTTPS {
			j.readClientValidation(l)
		}

		l.refusal = cmp.Or(l.refusal, list.restrictions.failClosedProblem(l.Ref.Name))
		list.items = append(list.items, l)
	}
	return list
}

func (l *listener) readAllowedRoutes(api v1.AllowedRoutes) {
	l.routeNamespaces = namespaceFilter{from: v1.NamespacesFromSame, ownNamespace: l.Ref.Owner.Namespace}
	if n := api.Namespaces; n != nil {
		l.routeNamespaces.from, l.routeNamespaces.selector = ptr.Deref(n.From, v1.NamespacesFromSame), n.Selector
	}

	supportedKinds := l.Protocol.RouteKinds()
	if supportedKinds == nil {
		l.refusal = problemf(v1.ListenerReasonUnsupportedProtocol,
			"protocol %s is not supported; choose HTTP, HTTPS, TLS, TCP or UDP", l.Protocol)
	}
	if len(api.Kinds) == 0 {
		l.RouteKinds = supportedKinds
	}

	for _, k := range api.Kinds {
		group := stringOr(k.Group, model.GatewayGroup)
		kind := string(k.Kind)
		switch {
		case group != model.GatewayGroup || !slices.Contains(supportedKinds, kind):
			l.unresolved.add(problemf(v1.ListenerReasonInvalidRouteKinds, "protocol %s cannot take routes of the kind %s",
				l.Protocol, qualifiedKind(group, kind)))
		case !slices.Contains(l.RouteKinds, kind):
			l.RouteKinds = append(l.RouteKinds, kind)
		}
	}
	l.incomplete = len(l.RouteKinds) == 0
}

func (j *join) readTLS(l *listener, api v1.ListenerTLSConfig) {
	const invalid = string(v1.ListenerReasonInvalidCertificateRef)
	mode := ptr.Deref(api.Mode, v1.TLSModeTerminate)
	l.Passthrough = mode == v1.TLSModePassthrough && l.Protocol == model.ListenTLS
	switch {
	case len(api.Options) > 0 && !j.forOtherController: // they may ask for protection, such as client certificates
		l.refusal = problemf(v1.ListenerReasonUnsupportedValue, "minato does not know the tls.options %s; remove them",
			joinWithCommas(slices.Sorted(maps.Keys(api.Options))))
	case !l.Passthrough && mode != v1.TLSModeTerminate:
		l.refusal = problemf(v1.ListenerReasonUnsupportedValue, "protocol %s cannot have tls.mode %s", l.Protocol, mode)
	}

	if l.Passthrough {
		return
	}

	usable := j.forOtherController && len(api.CertificateRefs) == 0 // another controller may get certificates elsewhere
	if len(api.CertificateRefs) == 0 && !usable {
		l.unresolved.add(problemf(invalid, "it needs a certificate; name a Secret in tls.certificateRefs"))
	}

	for _, ref := range api.CertificateRefs {
		c, p := j.lookupCertificate(l.Ref.Owner, ref, invalid)
		l.unresolved.add(p)
		usable = usable || p == nil
		if c != nil {
			l.Certificates = append(l.Certificates, c)
		}
	}
	l.incomplete = l.incomplete || !usable
}

// frontendTLSForPort returns what the Gateway asks of the clients of a port.
func (j *join) frontendTLSForPort(port uint16) v1.TLSConfig {
	frontend := ptr.Deref(ptr.Deref(j.gateway.TLS, v1.GatewayTLSConfig{}).Frontend, v1.FrontendTLSConfig{})
	for _, p := range frontend.PerPort {
		if p.Port == int32(port) {
			return p.TLS
		}
	}
	return frontend.Default
}

// readClientValidation gives a listener the validation of client certificates.
func (j *join) readClientValidation(l *listener) {
	api := j.frontendTLSForPort(l.Port)
	if api.Validation == nil {
		return
	}
	der, usable, unresolved := j.lookupCAs(api.Validation.CACertificateRefs,
		string(v1.ListenerReasonInvalidCACertificateKind))
	l.ClientValidation = &model.ClientValidation{CAs: der, Optional: allowsInsecureFallback(api)}
	l.unresolved = append(l.unresolved, unresolved...)
	if !usable {
		l.refusal = problemf(v1.ListenerReasonNoValidCACertificate, "no CA for client certificates is valid: %s", unresolved)
	}
}

// invalidReason says why the listener does not serve; empty if it does.
func (l *listener) invalidReason() string {
	if p := cmp.Or(l.conflict, l.refusal); p != nil {
		return p.message
	}
	if l.incomplete {
		return l.unresolved.String()
	}
	return ""
}

// setConditions gives the listeners their conditions. refusal is that of the whole Gateway, and may be nil.
func (ls *listenerList) setConditions(refusal *problem) {
	s := ls.owner.spec
	for _, l := range ls.items {
		accepted := s.newCondition(model.Accepted, true, model.Accepted, "accepted by minato")
		if p := cmp.Or(l.conflict, l.refusal); p != nil {
			accepted = s.newCondition(model.Accepted, false, p.reason, p.message)
		}

		conflicted := s.newCondition(string(v1.ListenerConditionConflicted), false, string(v1.ListenerReasonNoConflicts),
			"no other listener has its port and hostname")
		reason := string(v1.ListenerReasonInvalid)
		if p := l.conflict; p != nil {
			conflicted = s.newCondition(conflicted.Type, true, p.reason, p.message)
			reason = p.reason
		}

		l.Conditions = model.Conditions{accepted, s.resolvedRefsCondition(l.unresolved), conflicted}
		l.MissingCertificate = l.incomplete && len(l.RouteKinds) > 0 && cmp.Or(refusal, l.conflict, l.refusal) == nil
		why := l.invalidReason()
		if why == "" && refusal != nil {
			why = "its Gateway is not accepted"
		}

		l.Valid = why == ""
		if !l.Valid {
			l.Conditions = append(l.Conditions, s.newCondition(model.Programmed, false, reason, why))
		}

		if l.overlappingHost != "" {
			l.Conditions = append(l.Conditions, s.newCondition(string(v1.ListenerConditionOverlappingTLSConfig), true,
				string(v1.ListenerReasonOverlappingHostnames), fmt.Sprintf("its hostname overlaps with %s of another "+
					"listener; a client that reuses a connection for the other one gets error 421", l.overlappingHost)))
		}
	}
}

// describeInvalid lists the listeners that do not serve, with the reasons; empty if all do.
func (ls *listenerList) describeInvalid() string {
	var all []string
	for _, l := range ls.items {
		if why := l.invalidReason(); why != "" {
			all = append(all, fmt.Sprintf("listener %s: %s", l.Ref.Name, why))
		}
	}
	if len(ls.items) == 0 {
		return "it has no listeners"
	}
	return strings.Join(all, "; ")
}

func (ls *listenerList) toModel() (all []*model.Listener) {
	for _, l := range ls.items {
		all = append(all, l.Listener)
	}
	return all
}

// listenerSummary has the parts of a listener that decide which routes it takes, and how it reaches their backends.
type listenerSummary struct {
	ref             model.ListenerRef
	port            uint16
	protocol        model.ListenerProtocol
	hostname        string
	routeKinds      []string
	routeNamespaces namespaceFilter
	passthrough     bool
}

func (ls *listenerList) toSummaries() (all []listenerSummary) {
	for _, l := range ls.items {
		all = append(all, listenerSummary{l.Ref, l.Port, l.Protocol, l.Hostname, l.RouteKinds, l.routeNamespaces, l.Passthrough})
	}
	return all
}
