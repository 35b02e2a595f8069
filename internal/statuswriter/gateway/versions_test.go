package gateway

import (
	"testing"

	"minato/internal/cluster/gatewayapi/bundle"
)

func TestWriterWithTheCRDsOfThePreviousVersion(t *testing.T) {
	w := newWorldWith(t, must(bundle.Pack(must(bundle.PreviousChannelDir("experimental")))))
	w.create("{apiVersion: v1, kind: Node, metadata: {name: node1}, status: {addresses: " +
		"[{type: InternalIP, address: 172.30.0.11}], conditions: [{type: Ready, status: 'True'}]}}")
	w.setProxy("node1", "listens")
	w.create(webService, gatewayYAML("shop", http80), "{kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: "+
		"[{name: shop}], rules: [{sessionPersistence: {sessionName: 'not a cookie'}}]}}")
	w.startWriter(w.server.PrivilegedConfig(), Config{})

	w.expect(w.status("GatewayClass/minato"), "own[Accepted=True/Accepted]", "{HTTPRouteRetry}", "{HTTPRouteRetryCodes}",
		"!Routability", "!ClusterTrustBundle")
	w.expect(w.status("Gateway/shop"), "own["+working, "IPAddress=192.0.2.99;")

	w.expect(w.status("HTTPRoute/shop"), "Accepted=False/UnsupportedValue") // so minato has read sessionName
	w.patch("HTTPRoute/shop", "{spec: {rules: [{sessionPersistence: {sessionName: s}}]}}")
	w.expect(w.status("HTTPRoute/shop"), attached)
}
