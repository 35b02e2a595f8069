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

// listenerList holds the listeners of one Gateway or ListenerSet.
type listenerList struct {
	owner         *vertex
	items         []*listener
	refusedReason string // why the Gateway does not allow the ListenerSet
	restrictions  restrictions

	dependencyGroups []model.ObjectRef // groups that the Gateway must be added to in the Graph
}

// listener is a model.Listener together with the problems that its validation has found so far.
type listener struct {
	*model.Listener
	routeNamespaces namespaceFilter

	refusal                     *problem // why the listener is not accepted
	conflict                    *problem
	unresolvedRefs              problems
	lacksCertificateOrRouteKind bool
	overlappingHost             string // hostname of another TLS listener that matches some of the same names
}

// readListeners converts and validates the listeners of a Gateway or ListenerSet. It does not check for conflicts.
func (j *resolveJob) readListeners(owner *vertex, api []v1.Listener) *listenerList {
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
		if entry.Filters != nil {
			j.readListenerAuth(list, l, entry.Filters.Requests)
		}

		if !j.isForOtherController {
			l.refusal = cmp.Or(l.refusal, owner.prunedFiltersProblem(l.Ref.Name))
		}
		l.refusal = cmp.Or(l.refusal, list.restrictions.failClosedProblem(l.Ref.Name))
		list.items = append(list.items, l)
	}
	return list
}

func (l *listener) readAllowedRoutes(api v1.AllowedRoutes) {
	l.routeNamespaces = namespaceFilter{from: v1.NamespacesFromSame, ownNamespace: l.Ref.Owner.Namespace}
	if api.Namespaces != nil {
		l.routeNamespaces.from = ptr.Deref(api.Namespaces.From, v1.NamespacesFromSame)
		l.routeNamespaces.selector = api.Namespaces.Selector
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
			l.unresolvedRefs.add(problemf(v1.ListenerReasonInvalidRouteKinds, "protocol %s cannot take routes of the kind %s",
				l.Protocol, qualifiedKind(group, kind)))
		case !slices.Contains(l.RouteKinds, kind):
			l.RouteKinds = append(l.RouteKinds, kind)
		}
	}
	l.lacksCertificateOrRouteKind = len(l.RouteKinds) == 0
}

// readTLS validates the TLS mode and options of a listener, and looks up its certificates.
func (j *resolveJob) readTLS(l *listener, api v1.ListenerTLSConfig) {
	const invalidReason = string(v1.ListenerReasonInvalidCertificateRef)

	mode := ptr.Deref(api.Mode, v1.TLSModeTerminate)
	l.Passthrough = mode == v1.TLSModePassthrough && l.Protocol == model.ListenTLS
	switch {
	case len(api.Options) > 0 && !j.isForOtherController:
		// Options cannot be ignored, because they may restrict access, for example by requiring client certificates.
		options := slices.Sorted(maps.Keys(api.Options))
		l.refusal = problemf(v1.ListenerReasonUnsupportedValue, "minato does not know the tls.options %s; remove them",
			joinWithCommas(options))
	case !l.Passthrough && mode != v1.TLSModeTerminate:
		l.refusal = problemf(v1.ListenerReasonUnsupportedValue, "protocol %s cannot have tls.mode %s", l.Protocol, mode)
	}
	if l.Passthrough {
		return
	}

	// usable becomes true if the listener has a valid certificate. Another controller may get its certificates from
	// elsewhere, so its Gateways need no certificateRefs.
	usable := j.isForOtherController && len(api.CertificateRefs) == 0
	if len(api.CertificateRefs) == 0 && !usable {
		l.unresolvedRefs.add(problemf(invalidReason, "it needs a certificate; name a Secret in tls.certificateRefs"))
	}

	for _, ref := range api.CertificateRefs {
		cert, p := j.lookupCertificate(l.Ref.Owner, ref, invalidReason)
		l.unresolvedRefs.add(p)
		usable = usable || p == nil
		if cert != nil {
			l.Certificates = append(l.Certificates, cert)
		}
	}
	l.lacksCertificateOrRouteKind = l.lacksCertificateOrRouteKind || !usable
}

// frontendTLSForPort returns the Gateway's client certificate settings for a port: the per-port entry, or the default.
func (j *resolveJob) frontendTLSForPort(port uint16) v1.TLSConfig {
	tlsConfig := ptr.Deref(j.gateway.TLS, v1.GatewayTLSConfig{})
	frontend := ptr.Deref(tlsConfig.Frontend, v1.FrontendTLSConfig{})
	for _, p := range frontend.PerPort {
		if p.Port == int32(port) {
			return p.TLS
		}
	}
	return frontend.Default
}

// readClientValidation sets up client certificate validation for a listener, if the Gateway asks for it. The listener
// is refused if none of the CAs is usable.
func (j *resolveJob) readClientValidation(l *listener) {
	api := j.frontendTLSForPort(l.Port)
	if api.Validation == nil {
		return
	}

	unreadBefore := j.unreadRefs
	der, usable, unresolved := j.lookupCAs(api.Validation.CACertificateRefs,
		string(v1.ListenerReasonInvalidCACertificateKind))
	if j.unreadRefs > unreadBefore {
		if last := j.lastClientCAs(l.Ref); len(last) > 0 {
			der, usable, unresolved = last, true, nil
		}
	}

	l.ClientValidation = &model.ClientValidation{CAs: der, Optional: allowsInsecureFallback(api)}
	l.unresolvedRefs = append(l.unresolvedRefs, unresolved...)
	if !usable {
		l.refusal = problemf(v1.ListenerReasonNoValidCACertificate, "no CA for client certificates is valid: %s", unresolved)
	}
}

// invalidReason explains why the listener cannot serve traffic. It returns "" for a valid listener.
func (l *listener) invalidReason() string {
	if p := cmp.Or(l.conflict, l.refusal); p != nil {
		return p.message
	}
	if l.lacksCertificateOrRouteKind {
		return l.unresolvedRefs.String()
	}
	return ""
}

// setConditions sets the conditions and the validity of each listener. gatewayRefusal is the reason why the whole
// Gateway is not accepted, or nil.
func (ls *listenerList) setConditions(gatewayRefusal *problem) {
	owner := ls.owner.spec
	for _, l := range ls.items {
		refusal := cmp.Or(l.conflict, l.refusal)
		accepted := owner.newCondition(model.Accepted, true, model.Accepted, "accepted by minato")
		if refusal != nil {
			accepted = owner.newCondition(model.Accepted, false, refusal.reason, refusal.message)
		}

		conflicted := owner.newCondition(string(v1.ListenerConditionConflicted), false,
			string(v1.ListenerReasonNoConflicts), "no other listener has its port and hostname")
		reason := string(v1.ListenerReasonInvalid) // the reason for Programmed=False, if the listener is invalid
		if l.conflict != nil {
			conflicted = owner.newCondition(conflicted.Type, true, l.conflict.reason, l.conflict.message)
			reason = l.conflict.reason
		}

		l.Conditions = model.Conditions{accepted, owner.resolvedRefsCondition(l.unresolvedRefs), conflicted}
		lacksCertificate := l.lacksCertificateOrRouteKind && len(l.RouteKinds) > 0
		l.MissingCertificate = lacksCertificate && gatewayRefusal == nil && refusal == nil

		message := l.invalidReason()
		if message == "" && gatewayRefusal != nil {
			message = "its Gateway is not accepted"
		}
		l.Valid = message == ""
		if !l.Valid {
			l.Conditions = append(l.Conditions, owner.newCondition(model.Programmed, false, reason, message))
		}

		if l.overlappingHost != "" {
			warning := fmt.Sprintf("its hostname overlaps with %s of another "+
				"listener; a client that reuses a connection for the other one gets error 421", l.overlappingHost)
			l.Conditions = append(l.Conditions, owner.newCondition(string(v1.ListenerConditionOverlappingTLSConfig), true,
				string(v1.ListenerReasonOverlappingHostnames), warning))
		}
	}
}

// describeInvalid returns a message that lists the invalid listeners with their reasons, or "" if all are valid. A
// list without listeners is invalid too.
func (ls *listenerList) describeInvalid() string {
	if len(ls.items) == 0 {
		return "it has no listeners"
	}

	var messages []string
	for _, l := range ls.items {
		if reason := l.invalidReason(); reason != "" {
			messages = append(messages, fmt.Sprintf("listener %s: %s", l.Ref.Name, reason))
		}
	}
	return strings.Join(messages, "; ")
}

func (ls *listenerList) toModel() []*model.Listener {
	var listeners []*model.Listener
	for _, l := range ls.items {
		listeners = append(listeners, l.Listener)
	}
	return listeners
}

// listenerSummary holds the fields of a listener that decide which routes attach, and how their backends are reached.
type listenerSummary struct {
	ref             model.ListenerRef
	port            uint16
	protocol        model.ListenerProtocol
	hostname        string
	routeKinds      []string
	routeNamespaces namespaceFilter
	passthrough     bool
}

func (ls *listenerList) toSummaries() []listenerSummary {
	var summaries []listenerSummary
	for _, l := range ls.items {
		summaries = append(summaries, listenerSummary{
			ref:             l.Ref,
			port:            l.Port,
			protocol:        l.Protocol,
			hostname:        l.Hostname,
			routeKinds:      l.RouteKinds,
			routeNamespaces: l.routeNamespaces,
			passthrough:     l.Passthrough,
		})
	}
	return summaries
}
