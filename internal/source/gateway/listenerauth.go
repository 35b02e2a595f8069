package gateway

import (
	"cmp"
	"slices"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// readListenerAuth adds the ExternalAuth filters to a listener, and resolves their servers. A filter that minato cannot
// apply refuses the listener. newerfields.go handles the other types of filters.
func (j *resolveJob) readListenerAuth(list *listenerList, l *listener, filters []v1.ListenerFilter) {
	for _, f := range filters {
		if f.Type != v1.ListenerFilterExternalAuth {
			continue
		}

		auth, refusal := convertListenerAuth(l, f.ExternalAuth)
		resolver := backendResolver{resolveJob: j, owner: list.owner.spec, proxyDialsBackends: true}
		resolver.resolveBackend(&auth.Server, model.Upstream{})
		list.dependencyGroups = append(list.dependencyGroups, resolver.dependencyGroups...)
		l.unresolvedRefs = append(l.unresolvedRefs, resolver.unresolvedRefs...)

		if j.isForOtherController { // that controller has its own requirements
			auth.IdentityHeader = ""
		} else {
			l.refusal = cmp.Or(l.refusal, refusal)
		}
		l.Auth = append(l.Auth, auth)
	}
}

// convertListenerAuth converts an ExternalAuth filter, which may be nil. It also returns why the listener cannot apply
// the filter, or nil.
func convertListenerAuth(l *listener, api *v1.HTTPExternalAuthFilter) (model.ListenerAuth, *problem) {
	r := &ruleReader{route: l.Ref.Owner}
	if l.Protocol != model.ListenHTTP && l.Protocol != model.ListenHTTPS {
		r.failUnsupported("the filter ExternalAuth needs a listener with the protocol HTTP or HTTPS")
	}

	access := r.readExternalAuth(cmp.Or(api, new(v1.HTTPExternalAuthFilter)), false)
	auth := model.ListenerAuth{Server: *r.authBackend, Settings: access.External}
	names := auth.Settings.ResponseHeaders
	if i := slices.IndexFunc(names, model.IsControlHeader); i >= 0 {
		r.failUnsupported("the filter ExternalAuth cannot have %s in allowedResponseHeaders", names[i])
	}

	if len(names) == 0 || isOrdinaryResponseHeader(names[0]) {
		r.failUnsupported("on a listener, the first of the allowedResponseHeaders of ExternalAuth must be a header that " +
			"the server sets only for a logged-in user, such as X-Auth-Request-User; otherwise the server's public " +
			"pages, such as /robots.txt, would open their paths on all routes")
	} else {
		auth.IdentityHeader = names[0]
	}
	return auth, r.failure
}

// isOrdinaryResponseHeader reports whether servers commonly send a header with their public pages too.
func isOrdinaryResponseHeader(name string) bool {
	name = strings.ToLower(name)
	switch name {
	case "accept-ranges", "cache-control", "date", "etag", "expires", "last-modified", "location", "pragma",
		"referrer-policy", "server", "set-cookie", "strict-transport-security", "vary", "x-content-type-options",
		"x-frame-options", "x-request-id":
		return true
	}
	return strings.HasPrefix(name, "content-") || strings.HasPrefix(name, "access-control-")
}
