//go:build linux

package world

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"minato/internal/sys/netns"
)

// HTTP3Browser is a Browser that has changed to HTTP/3 for some hosts.
type HTTP3Browser struct {
	*Browser
	hosts []string
}

// protocolOf defines a function of the page that fetches from a host, and returns the protocol or the failure.
const protocolOf = `window.protocolOf = async host => {
	const url = 'https://' + host + '/?' + Math.random()
	try {
		const response = await fetch(url, {signal: AbortSignal.timeout(20000)})
		if (await response.text(), !response.ok) throw response.status
	} catch (e) { return 'failed: ' + host + ': ' + e }
	return performance.getEntriesByName(url)[0]?.nextHopProtocol ?? 'untimed'
}; performance.setResourceTimingBufferSize(1e6)`

// BrowseOverHTTP3 opens the first of some hosts, and waits until the browser uses HTTP/3 for all. Their responses need
// Access-Control-Allow-Origin and Timing-Allow-Origin. The folder is that of their Certificate.
func BrowseOverHTTP3(t testing.TB, ns netns.NS, folder string, addresses map[string]string) HTTP3Browser {
	t.Helper()
	cert, err := tls.LoadX509KeyPair(filepath.Join(folder, "tls.crt"), filepath.Join(folder, "tls.key"))
	if err != nil {
		t.Fatal(err)
	}
	pin, hosts, rules := sha256.Sum256(cert.Leaf.RawSubjectPublicKeyInfo), slices.Sorted(maps.Keys(addresses)), ""
	for host, addr := range addresses {
		rules += "MAP " + host + " " + InURL(addr) + ", "
	}
	// Chromium takes a private CA for QUIC only from hosts where it is forced. With another port, Alt-Svc still decides.
	b := HTTP3Browser{BrowseIn(t, ns, "https://"+hosts[0]+"/", "--enable-quic", "--no-proxy-server",
		"--origin-to-force-quic-on="+strings.Join(hosts, ":1,")+":1",
		"--ignore-certificate-errors-spki-list="+base64.StdEncoding.EncodeToString(pin[:]),
		"--host-resolver-rules="+rules+"MAP * ~NOTFOUND"), hosts}
	b.Until(t, "location.host == '"+hosts[0]+"' && document.readyState == 'complete'")
	b.Eval(t, protocolOf)
	for _, host := range hosts {
		b.Until(t, "protocolOf('"+host+"').then(p => p == 'h3')")
	}
	return b
}

// Protocol fetches from a host, and returns h2, h3 or the failure.
func (b HTTP3Browser) Protocol(t testing.TB, host string) string {
	t.Helper()
	return b.Eval(t, "protocolOf('"+host+"')")
}

// ExpectNoLoss fetches from all hosts during a change. No request may fail.
func (b HTTP3Browser) ExpectNoLoss(t testing.TB, change func()) {
	t.Helper()
	b.Eval(t, `window.seen = {}; window.enough = false; window.longest = 0
	window.asking = Promise.all(['`+strings.Join(b.hosts, "', '")+`'].map(async host => {
		for (; !enough; await new Promise(done => setTimeout(done, 20))) {
			const began = Date.now(), result = await protocolOf(host)
			seen[result] = (seen[result] ?? 0) + 1
			longest = Math.max(longest, Date.now() - began)
		}
	})); 0`)
	change()
	seen := b.Eval(t, "enough = true; asking.then(() => JSON.stringify(seen) + ', the longest in ' + longest + ' ms')")
	if t.Log("requests: ", seen); strings.Contains(seen, "failed") {
		t.Error("requests have failed")
	}
}

// HTTP3Site puts an Ingress and a Gateway in front of the Service web, with the certificate of the Secret site. The
// ConfigMap p turns HTTP/3 on for the Gateway; the IngressClass has to name it too.
const HTTP3Site = `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: p}, data: {use-http3: "true", proxy-read-timeout: "600"}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: site}, spec: {ingressClassName: minato,
 tls: [{hosts: [ingress.test], secretName: site}], rules: [{host: ingress.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: site}, spec: {gatewayClassName: minato,
 infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: p}},
 listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: site},
 spec: {parentRefs: [{name: site}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
`
