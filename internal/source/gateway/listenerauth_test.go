package gateway_test

import (
	"strings"
	"testing"

	"minato/internal/source"
)

func withAuth(listener, backend, responseHeaders string) string {
	return strings.TrimSuffix(listener, "}") + ", filters: {requests: [{type: ExternalAuth, externalAuth: {protocol: HTTP, " +
		"backendRef: {port: 80, " + backend + "}, http: {allowedResponseHeaders: [" + responseHeaders + "]}}}]}}"
}

func authPolicy(ca string) string {
	return object("BackendTLSPolicy", "p", "targetRefs: [{group: '', kind: Service, name: auth}], "+
		"validation: {hostname: a.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: "+ca+"}]}")
}

func TestExternalAuthOnListeners(t *testing.T) {
	const refused = "routes=0 Accepted=False(UnsupportedValue)"
	protected := withAuth(http, "name: auth", "X-User")
	edgeWith := func(responseHeaders string) []string {
		return docs(gateway("edge", withAuth(http, "name: auth", responseHeaders)))
	}
	set := object("ListenerSet", "team/s", "parentRef: {name: edge, namespace: default}, listeners: ["+
		withAuth("{name: s, port: 81, protocol: HTTP}", "name: auth, namespace: default", "X-User")+"]")

	check(t, docs(service("auth", "{port: 80}"), authority(t, "ca")), []example{
		{"valid", edgeWith("X-User, Set-Cookie"), docs("routes=0 Accepted ResolvedRefs\n    auth default/auth:80 protocol=HTTP\n")},
		{"without a header that identifies the user", edgeWith(""), docs(refused)},
		{"with a header that any page has", edgeWith("content-type, X-User"), docs(refused)},
		{"with a control header", edgeWith("X-User, Content-Length"), docs(refused)},
		{"over gRPC", docs(gateway("edge", strings.Replace(protected, "{protocol: HTTP", "{protocol: GRPC", 1))), docs(refused)},
		{"on a TCP listener", docs(gateway("edge", strings.Replace(protected, "HTTP", "TCP", 1))), docs(refused)},
		{"without settings", docs(gateway("edge", "{name: a, port: 80, protocol: HTTP, filters: {requests: "+
			"[{type: ExternalAuth}]}}")), docs(refused)},
		{"serve-unprotected does not waive it", docs(withMetadata(gateway("edge", protected),
			"annotations: {minato.io/serve-unprotected: 'true'}")), docs("auth default/auth:80")},
		{"a missing server", docs(gateway("edge", withAuth(http, "name: none", "X-User"))),
			docs("Accepted ResolvedRefs=False(BackendNotFound)", "invalid: there is no Service default/none")},
		{"a ListenerSet cannot use the Gateway's permissions", docs(gateway("edge", http, anySets), set,
			grant("g", "Gateway", "team", "kind: Service")), docs("ResolvedRefs=False(RefNotPermitted)", "invalid: no Ref")},
		{"but its own grant", docs(gateway("edge", http, anySets), set, grant("g", "ListenerSet", "team", "kind: Service")),
			docs("Accepted ResolvedRefs\n    auth default/auth:80 protocol=HTTP\n")},
		{"a BackendTLSPolicy", docs(gateway("edge", protected), authPolicy("ca")),
			docs("auth default/auth:80 protocol=HTTPS\n", "default/p ancestors=[default/edge] Accepted")},
		{"an invalid one", docs(gateway("edge", protected), authPolicy("none")), docs("invalid: BackendTLSPolicy default/p")},
	})
}

func TestAListenerFollowsItsAuthServer(t *testing.T) {
	base := docs(class, authority(t, "ca"), gateway("edge", withAuth(http, "name: auth", "X-User")))
	auth := service("auth", "{port: 80}")
	b := source.NewBuilder()
	for _, step := range []struct {
		documents []string
		want      string
	}{
		{nil, "invalid: there is no Service"},
		{docs(auth), "protocol=HTTP\n"},
		{docs(auth, authPolicy("ca")), "protocol=HTTPS\n"},
		{docs(auth), "protocol=HTTP\n"},
		{nil, "invalid: there is no Service"},
	} {
		if got := textOf(fill(t, b, append(step.documents, base...)...)); !strings.Contains(got, step.want) {
			t.Errorf("with %q: missing %q in\n%s", step.documents, step.want, got)
		}
	}
}
