//go:build linux

package nginx

import "testing"

// balanced sends a request from a peer, which names a client and the port that the client has connected to.
func (r request) balanced(peer, client, port string) request {
	r.from, r.proxyHeader = peer, "PROXY TCP4 "+client+" 192.0.2.200 4711 "+port+"\r\n"
	return r
}

func TestTheProxyProtocol(t *testing.T) {
	const app, secure, realIP = "http://app.test/", "https://app.test/", "web header X-Real-Ip"
	const balancer, client, cdn, claim = "10.0.0.1", "192.0.2.1", "10.9.9.9", "X-Forwarded-For: 198.51.100.1"
	with := func(more ...string) map[string]string {
		keys := map[string]string{"use-proxy-protocol": "true", "proxy-real-ip-cidr": "10.0.0.0/8"}
		for _, key := range more {
			keys[key] = "true"
		}
		return keys
	}
	helper := differences{"web header X-Forwarded-For-Proxy-Protocol": proxyProtocol}
	compareAll(t, map[string]installation{
		"proxy-real-ip-cidr": {ownPods: true, keys: with(),
			requests: []request{get(app, claim).balanced(balancer, client, "80").expecting(realIP, client),
				get(secure).balanced(balancer, client, "443").expecting(realIP, client),
				request{url: secure, http2: true}.balanced(balancer, client, "443").expecting(realIP, client),
				get(app, claim).balanced(balancer, cdn, "80").expecting(realIP, cdn),
				get(app).balanced(clientAddr, client, "80").expecting(realIP, clientAddr),
				get(app).balanced(balancer, client, "443").expecting("web header X-Forwarded-Proto", "https"),
				get(app).balanced(balancer, client, "8080").expecting("web header X-Forwarded-Port", "8080"),
				get(app).balanced(clientAddr, client, "443").expecting("web header X-Forwarded-Proto", "https").differing(
					differences{"web header X-Forwarded-P*": proxyProtocol, "web header X-*Scheme": proxyProtocol}),
				{url: app, from: balancer, proxyHeader: "PROXY TCP6 2001:db8::1 2001:db8::2 4711 80\r\n",
					expect: outcome{realIP: "2001:db8::1"}},
				{url: app, from: balancer, proxyHeader: "PROXY UNKNOWN\r\n", expect: outcome{realIP: balancer},
					differs: differences{"web header X-Forwarded-Port": proxyProtocol}},
				{url: app, from: balancer, expect: outcome{realIP: client},
					proxyHeader: "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc0\x00\x02\x01\xc0\x00\x02\xc8\x12\x67\x00\x50"},
				get(secure).expecting("error", noHandshake),
				get(app).expecting("error", noResponse).differing(differences{"error": proxyProtocol, "status": proxyProtocol, "body": proxyProtocol})}},
		"use-forwarded-headers": {ownPods: true, keys: with("use-forwarded-headers", "compute-full-forwarded-for"),
			differs: helper,
			requests: []request{get(app).balanced(balancer, client, "80").expecting(realIP, client),
				get(app, claim).balanced(balancer, client, "80").expecting(realIP, client),
				get(app, claim, "X-Forwarded-Proto: https").balanced(balancer, cdn, "80").expecting(realIP, "198.51.100.1"),
				get(app, claim+", 10.1.1.1").balanced(balancer, cdn, "80").expecting(realIP, "198.51.100.1"),
				get(app).balanced(balancer, cdn, "80").expecting(realIP, balancer).differing(
					differences{realIP: proxyProtocol}),
				get(app, claim).balanced(clientAddr, cdn, "80").expecting(realIP, clientAddr).differing(
					differences{"web header X-Forwarded-For": proxyProtocol})}},
	})
}

func TestUseHTTP2(t *testing.T) {
	const secure = "https://app.test/"
	older, newer := get(secure).expecting("status", "200"), request{url: secure, http2: true}
	compareAll(t, map[string]installation{
		"true": {ownPods: true, keys: map[string]string{"use-http2": "true"},
			requests: []request{older, newer.expecting("status", "200")}},
		"false": {ownPods: true, keys: map[string]string{"use-http2": "false"},
			requests: []request{older, newer.expecting("error", noHandshake)}},
	})
}
