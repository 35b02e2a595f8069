//go:build linux

package traefik

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/route"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

const protectionFile = "testdata/protection.txt"

// protectionDifferences has minato's answers to the requests that Traefik answers differently. None of these requests
// reaches a backend in either proxy.
var protectionDifferences = map[string]string{
	// Traefik answers a preflight request with 200.
	"127.0.0.1 OPTIONS /cors preflight": "204",
	// Traefik drops a route with a broken Middleware, so it answers 404 unless another route matches.
	"127.0.1.1 GET /missing login=ada:secret":   "500",
	"127.0.1.1 GET /no-secret login=ada:secret": "500",
	"127.0.1.1 GET /invalid login=ada:secret":   "500",
}

func TestRecordProtection(t *testing.T) {
	requireTraefik(t)

	resources := loadCluster(t, readProtection(t, "traefik"))
	resources["endpointslices"] = []string{startProtectedBackend(t)}
	version := startTraefik(t, serveAPI(t, resources))
	waitForRoutes(t, entryPointClient(), "http://site.test/open")

	var text strings.Builder
	fmt.Fprintf(&text, "# Recorded from Traefik %s with protection-traefik.yaml, in this order. A request for /hold stays "+
		"open.\n# CLIENT METHOD PATH OPTIONS => STATUS, and the challenge or what the backend has received.\n", version)
	for _, line := range readProtectionRecording(t) {
		fmt.Fprintf(&text, "%s => %s\n", line.request, sendProtected(t, webAddr, line.request))
	}
	failOn(t, "write the recording", os.WriteFile(protectionFile, []byte(text.String()), 0o644))
}

func TestProtectionAgreesWithTraefik(t *testing.T) {
	addr := startMinato(t)

	var agreed, differed int
	for _, line := range readProtectionRecording(t) {
		want, differs := protectionDifferences[line.request]
		if differs && want != line.answer {
			differed++
		} else {
			want = line.answer
			agreed++
		}
		if got := sendProtected(t, addr, line.request); got != want {
			t.Errorf("%s: minato answers %q, want %q", line.request, got, want)
		}
	}

	if agreed < 100 || differed != len(protectionDifferences) {
		t.Errorf("%d requests are compared, and %d of the listed differences exist", agreed, differed)
	}
}

type recordedRequest struct{ request, answer string }

func readProtectionRecording(t *testing.T) (lines []recordedRequest) {
	recording, err := os.ReadFile(protectionFile)
	failOn(t, "read the recording", err)
	for line := range strings.Lines(string(recording)) {
		if !strings.HasPrefix(line, "#") {
			request, answer, _ := strings.Cut(line, "=>")
			lines = append(lines, recordedRequest{strings.TrimSpace(request), strings.TrimSpace(answer)})
		}
	}
	return lines
}

// readProtection returns the manifests for "traefik" or "minato".
func readProtection(t *testing.T, controller string) string {
	shared, err := os.ReadFile("testdata/protection-shared.yaml")
	failOn(t, "read the manifests", err)
	own, err := os.ReadFile("testdata/protection-" + controller + ".yaml")
	failOn(t, "read the manifests", err)
	return string(shared) + "---\n" + string(own)
}

// startProtectedBackend returns the EndpointSlice of a backend that describes each request in a header. It does not
// finish its responses for the path /hold.
func startProtectedBackend(t *testing.T) string {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		w.Header().Set("X-Received", fmt.Sprintf("bytes=%d password=%t", size, r.Header.Get("Authorization") != ""))
		if strings.HasSuffix(r.URL.Path, "/hold") {
			fmt.Fprintln(w, "more will follow")
			w.(http.Flusher).Flush()
			<-t.Context().Done()
		}
	}))
	t.Cleanup(backend.Close)

	return fmt.Sprintf(`{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
 "metadata": {"namespace": "default", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
 "ports": [{"name": "http", "port": %d}],
 "endpoints": [{"addresses": ["127.0.0.1"], "conditions": {"ready": true, "serving": true}}]}`,
		backend.Listener.Addr().(*net.TCPAddr).Port)
}

// sendProtected sends one request of the recording from its client's loopback address, and describes the response.
func sendProtected(t *testing.T, addr, request string) string {
	fields := strings.Fields(request)
	req, err := http.NewRequest(fields[1], "http://site.test"+fields[2], nil)
	failOn(t, "parse "+request, err)
	req.Close = true
	for _, option := range fields[3:] {
		applyOption(t, req, option)
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(fields[0])}}
	conn, err := dialer.DialContext(t.Context(), "tcp", addr)
	failOn(t, "connect for "+request, err)
	t.Cleanup(func() { conn.Close() })
	failOn(t, "set a deadline", conn.SetDeadline(time.Now().Add(time.Minute)))

	// Send the request in one piece, so that an early rejection cannot interrupt it.
	var wire bytes.Buffer
	failOn(t, "format "+request, req.Write(&wire))
	_, err = wire.WriteTo(conn)
	failOn(t, "send "+request, err)
	res, err := http.ReadResponse(bufio.NewReader(conn), req)
	failOn(t, "read the response to "+request, err)

	// Wait until the proxy closes the connection. The request then no longer counts against a limit.
	if !strings.HasSuffix(req.URL.Path, "/hold") {
		_, _ = io.Copy(io.Discard, conn)
	}
	details := cmp.Or(res.Header.Get("X-Received"), res.Header.Get("WWW-Authenticate"), res.Header.Get("Location"))
	return strings.TrimSpace(fmt.Sprint(res.StatusCode, " ", details))
}

func applyOption(t *testing.T, req *http.Request, option string) {
	switch name, value, _ := strings.Cut(option, "="); name {
	case "login":
		user, password, _ := strings.Cut(value, ":")
		req.SetBasicAuth(user, password)
	case "forwarded":
		req.Header.Set("X-Forwarded-For", value)
	case "preflight":
		req.Header.Set("Origin", "https://a.test")
		req.Header.Set("Access-Control-Request-Method", "PUT")
	case "body", "chunked":
		size, err := strconv.Atoi(value)
		failOn(t, "parse "+option, err)
		req.Body = io.NopCloser(strings.NewReader(strings.Repeat("x", size)))
		if name == "body" {
			req.ContentLength = int64(size)
		}
	default:
		t.Fatalf("%s is no option", option)
	}
}

// gatewayManifests has a Gateway and its Service. The arguments are the name of the Service and its target port. The
// Node turns the clients into pods, which may connect to that port directly.
const gatewayManifests = `
---
{apiVersion: v1, kind: Node, metadata: {name: node}, spec: {podCIDRs: [127.0.0.0/16]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
 spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, uid: edge},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: %s, ownerReferences: [
  {apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: edge, uid: edge, controller: true}]},
 spec: {type: LoadBalancer, ports: [{name: tcp-80, port: 80, targetPort: %d}]}}
---
`

// startMinato runs minato's proxy until the test ends, and returns the address of the Gateway.
func startMinato(t *testing.T) string {
	// Other tests listen at the same ports of 127.0.0.1, so use an address that depends on the process.
	pid := os.Getpid()
	ip := netip.AddrFrom4([4]byte{127, 128 + byte(pid>>16), byte(pid >> 8), byte(pid)})
	addr := netip.AddrPortFrom(ip, model.FirstGatewayTargetPort)

	service := model.GatewayService(model.ObjectName{Namespace: "default", Name: "edge"})
	manifests := readProtection(t, "minato") + fmt.Sprintf(gatewayManifests, service.Name, addr.Port()) +
		startProtectedBackend(t)
	var objects filesource.Objects
	failOn(t, "parse the manifests", objects.Parse("manifests", []byte(manifests)))
	builder := source.NewBuilder()
	objects.Populate(builder)

	certificate, err := proxy.LoadOrCreateCertificate(filepath.Join(t.TempDir(), "default.pem"))
	failOn(t, "create a certificate", err)
	server, err := proxy.New(proxy.Config{
		Addrs:              []netip.Addr{ip},
		Ports:              route.Ports{HTTP: 8000, HTTPS: 8443},
		DefaultCertificate: certificate,
		Log:                slog.New(slog.DiscardHandler),
	})
	failOn(t, "create the proxy", err)

	var running sync.WaitGroup
	running.Go(func() {
		if err := server.Run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(running.Wait)
	failOn(t, "publish the routes", server.Publish(t.Context(), builder.Current(), nil))

	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if listening, _ := server.ListensOnTargetPort(addr.Port()); listening {
			return addr.String()
		}
	}
	t.Fatalf("the proxy does not listen at %s", addr)
	return ""
}
