package proxy

import (
	"bufio"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/filesource"
	"minato/test/kit/poll"
)

// site is a world whose snapshots come from YAML.
type site struct {
	*world
	builder *source.Builder
}

func startSite(t testing.TB, change func(*Config)) *site {
	t.Helper()
	return &site{start(t, change), source.NewBuilder()}
}

// load returns the snapshot of some documents, and of the class for their Gateways.
func (s *site) load(documents ...string) *model.Snapshot {
	s.t.Helper()
	all := object("GatewayClass", "minato", "controllerName: "+model.GatewayController) + strings.Join(documents, "")
	var objects filesource.Objects
	if err := objects.Parse("test", []byte(all)); err != nil {
		s.t.Fatal(err)
	}
	objects.Populate(s.builder)
	return s.builder.Current()
}

// apply replaces all objects, and takes the server through both phases.
func (s *site) apply(documents ...string) {
	s.t.Helper()
	s.snapshot = s.load(documents...)
	s.edit(func(*model.Editor) {})
}

// open is apply, and waits until the server listens at a target port. The world's clients then connect to that port.
func (s *site) open(target uint16, documents ...string) {
	s.t.Helper()
	s.apply(documents...)
	s.await(target, true)
	s.plain, s.secure = at(target), at(target)
}

func (s *site) await(target uint16, want bool) {
	s.t.Helper()
	poll.Until(s.t, fmt.Sprintf("listening at %d: %t", target, want), func() bool {
		listening, known := s.ListensOnTargetPort(target)
		return known && listening == want
	})
}

// startRoutes serves an HTTPRoute "r" with these rules at port 8080 of a Gateway.
func startRoutes(t *testing.T, rules string, others ...string) *site {
	t.Helper()
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, append(others, gatewayAt("g", 8080, target, plainListener), routeTo("g", "HTTPRoute", "r", rules))...)
	return s
}

func at(port uint16) string { return netip.AddrPortFrom(loopback, port).String() }

// takeTarget listens at a free target port.
func takeTarget(t testing.TB) (net.Listener, uint16) {
	t.Helper()
	for range 100 {
		port := uint16(model.FirstGatewayTargetPort + rand.IntN(model.LastGatewayTargetPort-model.FirstGatewayTargetPort))
		if l, err := net.Listen("tcp", at(port)); err == nil {
			t.Cleanup(func() { l.Close() })
			return l, port
		}
	}
	t.Fatal("no target port is free")
	return nil, 0
}

func freeTarget(t testing.TB) uint16 {
	t.Helper()
	l, port := takeTarget(t)
	l.Close()
	return port
}

func object(kind, name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: %s/v1, kind: %s, metadata: {name: %s, uid: %[3]s}, spec: {%s}}\n",
		model.GatewayGroup, kind, name, spec)
}

const plainListener = "protocol: HTTP"

// gatewayAt is a Gateway whose listeners have one port, and the Service in front of it.
func gatewayAt(name string, port, target uint16, listeners ...string) string {
	return gatewayWith("", name, port, target, listeners...)
}

// gatewayWith is gatewayAt with spec.tls.
func gatewayWith(tls, name string, port, target uint16, listeners ...string) string {
	spec := "gatewayClassName: minato, listeners: ["
	for i, l := range listeners {
		spec += fmt.Sprintf("{name: l%d, port: %d, %s},", i, port, l)
	}
	if spec += "]"; tls != "" {
		spec += ", tls: {" + tls + "}"
	}
	return object("Gateway", name, spec) + fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: %s, ownerReferences: [
  {apiVersion: %s/v1, kind: Gateway, name: %s, uid: %[3]s, controller: true}]},
 spec: {type: LoadBalancer, ports: [{name: %s, port: %d, targetPort: %d}]}}
`, model.GatewayService(model.ObjectName{Namespace: "default", Name: name}).Name, model.GatewayGroup, name,
		model.GatewayPort{Number: port, Protocol: model.TCP}.Name(), port, target)
}

func routeTo(gateway, kind, name, rules string, hostnames ...string) string {
	return object(kind, name, fmt.Sprintf("parentRefs: [{name: %s}], hostnames: [%s], rules: [%s]", gateway,
		strings.Join(hostnames, ","), rules))
}

// to is a rule with one backend.
func to(service string) string { return "{" + refs(service) + "}" }

func refs(service string) string { return "backendRefs: [{name: " + service + ", port: 80}]" }

// serviceAt is a Service with port 80 and ready endpoints.
func serviceAt(name string, backends ...string) string {
	text := fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: %s}, "+
		"spec: {clusterIP: None, ports: [{port: 80}]}}\n", name)
	for i, b := range backends {
		addr := netip.MustParseAddrPort(b)
		text += fmt.Sprintf(`---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
 metadata: {name: %s-%d, labels: {kubernetes.io/service-name: %[1]s}},
 ports: [{port: %[3]d}], endpoints: [{addresses: [%s]}]}
`, name, i, addr.Port(), addr.Addr())
	}
	return text
}

// speaking gives the port of a Service an appProtocol.
func speaking(protocol, service string) string {
	return strings.Replace(service, "{port: 80}", "{port: 80, appProtocol: "+protocol+"}", 1)
}

func pemOf(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

func secretOf(t *testing.T, name string, c *model.Certificate) string {
	t.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(c.Key.Reveal())
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Secret, metadata: {name: %s}, type: kubernetes.io/tls, "+
		"stringData: {tls.crt: %q, tls.key: %q}}\n", name, pemOf("CERTIFICATE", c.Chain[0]), pemOf("PRIVATE KEY", key))
}

// trusting is a ConfigMap "ca" with certificates.
func trusting(all ...*model.Certificate) string {
	text := ""
	for _, c := range all {
		text += pemOf("CERTIFICATE", c.Chain[0])
	}
	return fmt.Sprintf("---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: ca}, data: {ca.crt: %q}}\n", text)
}

const caRefs = `caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]`

// askOver sends a request over a connection, and returns the status and the body, or "closed".
func askOver(c net.Conn, host string) string {
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: "+host+"\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return "closed"
	}
	body, _ := io.ReadAll(res.Body)
	return fmt.Sprintf("%d %s", res.StatusCode, body)
}

// begins fails the test unless a text begins with one of some others.
func begins(t testing.TB, what, got string, want ...string) {
	t.Helper()
	for _, w := range want {
		if strings.HasPrefix(got, w) {
			return
		}
	}
	t.Errorf("%s: got %q, want %q", what, got, want)
}
