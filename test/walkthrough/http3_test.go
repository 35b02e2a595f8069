//go:build linux

package walkthrough

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quic-go/quic-go"

	"minato/test/world"
)

const http3Manifests = `---
{apiVersion: v1, kind: Service, metadata: {name: mock}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s,
 metadata: {name: mock, labels: {kubernetes.io/service-name: mock}},
 ports: [{port: 8088}], endpoints: [{addresses: ["%s"]}]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: p}, data: {use-http3: "true", proxy-read-timeout: "600"}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress,
 parameters: {kind: ConfigMap, scope: Namespace, namespace: default, name: p}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: site}, spec: {ingressClassName: minato,
 tls: [{hosts: [ingress.test], secretName: site}], rules: [{host: ingress.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: mock, port: {number: 80}}}}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: site}, spec: {gatewayClassName: minato,
 infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: p}},
 listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: site},
 spec: {parentRefs: [{name: site}], rules: [{backendRefs: [{name: mock, port: 80}]}]}}
`

// protocolOf defines a function of the page that fetches a URL, and returns the protocol or the failure.
const protocolOf = `window.protocolOf = async url => {
	url += '?' + Math.random()
	try { await (await fetch(url, {signal: AbortSignal.timeout(20000)})).text() } catch (e) { return 'failed: ' + e }
	return performance.getEntriesByName(url)[0]?.nextHopProtocol ?? 'untimed'
}; performance.setResourceTimingBufferSize(1e6)`

func TestChromiumUsesHTTP3AndLosesNoRequestInAnUpgrade(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}})
	get := func(args ...string) (value string) {
		world.Eventually(t, netTime, func() error {
			if value = strings.TrimSpace(w.Kubectl(t, append([]string{"get"}, args...)...)); value == "" {
				return fmt.Errorf("%v is empty", args)
			}
			return nil
		})
		return value
	}
	node, finish := get("node", "node1", "-o", "jsonpath={.status.addresses[0].address}"), make(chan struct{})
	servePages(t, w, world.At(node, 8088), finish)
	pin := applyHTTP3Site(t, w, node)
	gateway := get("gateway", "site", "-o", "jsonpath={.status.addresses[0].value}")
	ingress := get("ingress", "site", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
	handshakes := func() error {
		return errors.Join(handshakeQUIC(t, w, world.At(gateway, 443)), handshakeQUIC(t, w, world.At(ingress, 443)))
	}
	world.Eventually(t, netTime, handshakes)
	for _, addr := range []string{gateway, ingress} {
		wantText(t, mustVerb(t, w, "explain", world.At(addr, 443), "--protocol", "udp", "--from", "lan"), "delivered")
	}
	target := get("service", "-l", "gateway.networking.k8s.io/gateway-name=site", "-o",
		`jsonpath={.items[0].spec.ports[?(@.protocol=="UDP")].targetPort}`)
	if refusal, _ := errors.AsType[*quic.TransportError](handshakeQUIC(t, w, world.At(node, target))); refusal == nil ||
		refusal.ErrorCode != quic.ConnectionRefused {
		t.Errorf("a client of the LAN that goes past the Service of the Gateway gets %v", refusal)
	}

	// Chromium takes a private CA for QUIC only from hosts where it is forced. With another port, Alt-Svc still decides.
	b := w.Browse(t, "https://gateway.test/", "--enable-quic", "--no-proxy-server",
		"--origin-to-force-quic-on=gateway.test:1,ingress.test:1",
		"--ignore-certificate-errors-spki-list="+pin, "--host-resolver-rules=MAP gateway.test "+world.InURL(gateway)+
			", MAP ingress.test "+world.InURL(ingress)+", MAP * ~NOTFOUND")
	b.Until(t, `document.body?.innerText == 'page'`)
	b.Eval(t, protocolOf)
	b.Until(t, `protocolOf('https://gateway.test/').then(p => p == 'h3')`)
	b.Until(t, `protocolOf('https://ingress.test/').then(p => p == 'h3')`)
	b.Eval(t, `fetch('/slow').then(r => { window.slow = r.text().catch(e => 'failed: ' + e) })`)
	b.Eval(t, `window.seen = {}; window.asking = Promise.all(['gateway', 'ingress'].map(async host => {
		for (; !window.enough; await new Promise(done => setTimeout(done, 20))) {
			const result = await protocolOf('https://' + host + '.test/')
			seen[result] = (seen[result] ?? 0) + 1
		}
	})); 0`)
	mustVerb(t, w, "up", "--detach", "--replace")
	close(finish)
	wantText(t, b.Eval(t, "slow"), "begun, ended")
	world.Eventually(t, netTime, handshakes)
	seen := b.Eval(t, "window.enough = true; asking.then(() => JSON.stringify(seen))")
	if t.Log(seen); strings.Contains(seen, "failed") {
		t.Error("requests have failed")
	}

	w.Kubectl(t, "patch", "configmap", "p", "-p", `{"data": {"use-http3": "false"}}`)
	world.Eventually(t, netTime, func() error {
		if all := w.Kubectl(t, "get", "service", "-A"); strings.Contains(all, "443/UDP") {
			return fmt.Errorf("a Service still has the port:\n%s", all)
		}
		return nil
	})
	for _, host := range []string{"gateway", "ingress"} {
		wantText(t, b.Eval(t, "protocolOf('https://"+host+".test/')"), "h2")
	}
}

// servePages runs a backend on node1. The response for /slow lasts until finish is closed.
func servePages(t *testing.T, w *world.World, addr string, finish <-chan struct{}) {
	l, err := w.NodeNetns("node1").Listen(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		w.Header().Set("Access-Control-Allow-Origin", "*")
		if w.Header().Set("Timing-Allow-Origin", "*"); r.URL.Path != "/slow" {
			io.WriteString(w, "page")
			return
		}
		io.WriteString(w, "begun, ")
		w.(http.Flusher).Flush()
		select {
		case <-finish:
			io.WriteString(w, "ended")
		case <-r.Context().Done():
		}
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
}

// applyHTTP3Site creates the objects. It returns the hash of the certificate's key, which Chromium is told to trust.
func applyHTTP3Site(t *testing.T, w *world.World, backend string) (pin string) {
	dir := certificate(t, "gateway.test", "ingress.test")
	crt, key, file := filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key"), filepath.Join(dir, "site.yaml")
	family := map[bool]string{false: "IPv4", true: "IPv6"}[world.OverIPv6()]
	cert, err := tls.LoadX509KeyPair(crt, key)
	if err = errors.Join(err, os.WriteFile(file, fmt.Appendf(nil, http3Manifests, family, backend), 0o644)); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "create", "secret", "tls", "site", "--cert", crt, "--key", key)
	w.Kubectl(t, "apply", "-f", file)
	hash := sha256.Sum256(cert.Leaf.RawSubjectPublicKeyInfo)
	return base64.StdEncoding.EncodeToString(hash[:])
}

// handshakeQUIC connects from the LAN.
func handshakeQUIC(t *testing.T, w *world.World, addr string) error {
	socket, err := w.Host.ListenPacket(t.Context(), "udp", ":0")
	if err != nil {
		return err
	}
	defer socket.Close()
	c, err := quic.Dial(t.Context(), socket, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(addr)),
		&tls.Config{ServerName: "ingress.test", InsecureSkipVerify: true, NextProtos: []string{"h3"}}, nil)
	if err != nil {
		return fmt.Errorf("connect to %s: %w", addr, err)
	}
	return c.CloseWithError(0, "")
}
