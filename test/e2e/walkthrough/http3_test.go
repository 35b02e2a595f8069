//go:build linux

package walkthrough

import (
	"crypto/tls"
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

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

const http3Manifests = `---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s,
 metadata: {name: web, labels: {kubernetes.io/service-name: web}},
 ports: [{port: 8088}], endpoints: [{addresses: ["%s"]}]}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress,
 parameters: {kind: ConfigMap, scope: Namespace, namespace: default, name: p}}}
` + world.HTTP3Site

func TestChromiumUsesHTTP3AndLosesNoRequestInAnUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}})
	get := func(args ...string) (value string) {
		poll.OKWithin(t, netTime, func() error {
			if value = strings.TrimSpace(w.Kubectl(t, append([]string{"get"}, args...)...)); value == "" {
				return fmt.Errorf("%v is empty", args)
			}
			return nil
		})
		return value
	}
	node, finish := get("node", "node1", "-o", "jsonpath={.status.addresses[0].address}"), make(chan struct{})
	servePages(t, w, world.At(node, 8088), finish)
	certificate := applyHTTP3Site(t, w, node)
	gateway := get("gateway", "site", "-o", "jsonpath={.status.addresses[0].value}")
	ingress := get("ingress", "site", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
	handshakes := func() error {
		return errors.Join(handshakeQUIC(t, w, world.At(gateway, 443)), handshakeQUIC(t, w, world.At(ingress, 443)))
	}
	poll.OKWithin(t, netTime, handshakes)
	for _, addr := range []string{gateway, ingress} {
		wantText(t, mustVerb(t, w, "explain", world.At(addr, 443), "--protocol", "udp", "--from", "lan"), "delivered")
	}
	target := get("service", "-l", "gateway.networking.k8s.io/gateway-name=site", "-o",
		`jsonpath={.items[0].spec.ports[?(@.protocol=="UDP")].targetPort}`)
	if refusal, _ := errors.AsType[*quic.TransportError](handshakeQUIC(t, w, world.At(node, target))); refusal == nil ||
		refusal.ErrorCode != quic.ConnectionRefused {
		t.Errorf("a client of the LAN that goes past the Service of the Gateway gets %v", refusal)
	}

	b := world.BrowseOverHTTP3(t, w.Host, certificate, map[string]string{"gateway.test": gateway, "ingress.test": ingress})
	b.Until(t, `document.body?.innerText == 'page'`)
	b.Eval(t, `fetch('/slow').then(r => { window.slow = r.text().catch(e => 'failed: ' + e) })`)
	b.ExpectNoLoss(t, func() {
		mustVerb(t, w, "up", "--detach", "--replace")
		close(finish)
		wantText(t, b.Eval(t, "slow"), "begun, ended")
		poll.OKWithin(t, netTime, handshakes)
	})

	w.Kubectl(t, "patch", "configmap", "p", "-p", `{"data": {"use-http3": "false"}}`)
	poll.OKWithin(t, netTime, func() error {
		if all := w.Kubectl(t, "get", "service", "-A"); strings.Contains(all, "443/UDP") {
			return fmt.Errorf("a Service still has the port:\n%s", all)
		}
		return nil
	})
	for _, host := range []string{"gateway.test", "ingress.test"} {
		wantText(t, b.Protocol(t, host), "h2")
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

// applyHTTP3Site creates the objects. It returns the folder of the certificate.
func applyHTTP3Site(t *testing.T, w *world.World, backend string) (dir string) {
	dir = world.Certificate(t, "gateway.test", "ingress.test")
	crt, key, file := filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key"), filepath.Join(dir, "site.yaml")
	family := map[bool]string{false: "IPv4", true: "IPv6"}[world.OverIPv6()]
	if err := os.WriteFile(file, fmt.Appendf(nil, http3Manifests, family, backend), 0o644); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "create", "secret", "tls", "site", "--cert", crt, "--key", key)
	w.Kubectl(t, "apply", "-f", file)
	return dir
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
