//go:build linux

package compare

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/proxy"
)

// httpProxy is a program that forwards every host to the backend, over connections that it keeps. It has no access log.
type httpProxy struct {
	name          string
	plain, secure uint16                                            // ports at the node's address
	args          func(routes int, kubeconfig, dir string) []string // program first
}

// peer returns the program with a number of routes.
func (p httpProxy) peer(routes int) peer {
	return peer{name: p.name, args: func(kubeconfig, dir string) []string { return p.args(routes, kubeconfig, dir) }}
}

func (p httpProxy) address(over protocol) string {
	if over.tls {
		return fmt.Sprintf("%s:%d", nodeAddr, p.secure)
	}
	return fmt.Sprintf("%s:%d", nodeAddr, p.plain)
}

// httpProxies returns the proxies that -peers selects, and prints the versions of all programs in use.
func httpProxies(t *testing.T) []httpProxy {
	cert := filepath.Join(t.TempDir(), "certificate.pem") // with its key
	if _, err := proxy.LoadOrCreateCertificate(cert); err != nil {
		t.Fatal(err)
	}
	nginxVersion := findProgram(t, "nginx", "-V", "the package nginx of conda-forge, or Debian's older one")
	all := []httpProxy{minatoProxy(t, cert), nginx(t, cert, nginxVersion), haproxy(cert), traefik(cert)}
	all = slices.DeleteFunc(all, func(p httpProxy) bool { return !peer{name: p.name}.wanted() })
	if len(all) == 0 {
		t.Fatal("-peers matches none of minato, nginx, haproxy and traefik")
	}
	for _, p := range all {
		switch p.name {
		case "haproxy":
			findProgram(t, p.name, "-vv", "Debian's package haproxy")
		case "traefik":
			findProgram(t, p.name, "version", "the package traefik of conda-forge, or a release from traefik.io")
		}
	}
	return all
}

// tlsLibrary matches several times in the output of nginx and haproxy; the last match is the library in use.
var tlsLibrary = regexp.MustCompile(`OpenSSL [0-9.]+|go1[0-9.]+`)

// findProgram prints and returns the version of a program on PATH, with the version of its TLS library.
func findProgram(t *testing.T, name, versionArg, source string) string {
	t.Helper()
	file, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%s is not on PATH; install %s", name, source)
	}
	out, err := exec.Command(file, versionArg).CombinedOutput()
	if err != nil {
		t.Fatalf("read the version of %s: %v: %s", file, err, out)
	}
	version, _, _ := strings.Cut(string(out), "\n")
	version = strings.Join(strings.Fields(version), " ")
	if found := tlsLibrary.FindAllString(string(out), -1); found != nil {
		version += ", " + found[len(found)-1]
	}
	fmt.Printf("%s: %s\n", file, version)
	return version
}

var backendAddr = netip.AddrPortFrom(serverAddr, connectionPort)

// forHosts formats text for each route, with the host and the route's number from 1.
func forHosts(routes int, text string) string {
	var b strings.Builder
	for i := range routes {
		fmt.Fprintf(&b, text, host(i), i+1)
	}
	return b.String()
}

func minatoProxy(t *testing.T, cert string) httpProxy {
	pem, err := os.ReadFile(cert)
	if err != nil {
		t.Fatal(err)
	}
	return httpProxy{"minato", 10080, 10443, func(_ int, kubeconfig, dir string) []string {
		write(dir, "ingress-default.pem", string(pem))
		return append(minato("ingress", 0).args(kubeconfig, dir), "--http-engine", *httpEngine)
	}}
}

// nginxArgs runs nginx with one worker. All its files are in dir, whatever paths it was built with.
func nginxArgs(dir, http string) []string {
	return []string{"nginx", "-p", dir, "-e", "stderr", "-c", write(dir, "nginx.conf", `daemon off;
user root;
pid nginx.pid;
error_log stderr;
worker_processes 1;
events { worker_connections 16384; }
http {
	access_log off;
	keepalive_requests 1000000;
	client_body_buffer_size 128k;
	client_body_temp_path temp;
	proxy_temp_path temp;
	fastcgi_temp_path temp;
	scgi_temp_path temp;
	uwsgi_temp_path temp;
`+http+"}\n")}
}

// nginx sends the same headers to the backend as ingress-nginx and minato.
func nginx(t *testing.T, cert, version string) httpProxy {
	v := make([]int, 3)
	if _, err := fmt.Sscanf(version, "nginx version: nginx/%d.%d.%d", &v[0], &v[1], &v[2]); err != nil {
		t.Fatalf("read the version in %q: %v", version, err)
	}
	listen := "listen 8443 ssl; http2 on;"
	if slices.Compare(v, []int{1, 25, 1}) < 0 {
		listen = "listen 8443 ssl http2;"
	}
	return httpProxy{"nginx", 8000, 8443, func(routes int, _, dir string) []string {
		return nginxArgs(dir, fmt.Sprintf(`
	server_names_hash_max_size 65536;
	ssl_certificate %[1]s;
	ssl_certificate_key %[1]s;
	ssl_protocols TLSv1.2 TLSv1.3;
	upstream web { server %[2]s; keepalive 320; keepalive_requests 1000000; }
	map $http_x_request_id $id { "" $request_id; default $http_x_request_id; }
	proxy_http_version 1.1;
	proxy_request_buffering off;
	proxy_max_temp_file_size 0;
	proxy_set_header Connection "";
	proxy_set_header Host $host;
	proxy_set_header X-Request-ID $id;
	proxy_set_header X-Real-IP $remote_addr;
	proxy_set_header X-Forwarded-For $remote_addr;
	proxy_set_header X-Forwarded-Host $host;
	proxy_set_header X-Forwarded-Port $server_port;
	proxy_set_header X-Forwarded-Proto $scheme;
	proxy_set_header X-Forwarded-Scheme $scheme;
	proxy_set_header X-Scheme $scheme;
%[3]s`, cert, backendAddr, forHosts(routes,
			"server { listen 8000; "+listen+" server_name %[1]s; location / { proxy_pass http://web; } }\n")))
	}}
}

// haproxy runs without strict limits, because it would demand two files for each connection. An idle one needs one.
func haproxy(cert string) httpProxy {
	return httpProxy{"haproxy", 9000, 9443, func(routes int, _, dir string) []string {
		return []string{"haproxy", "-f", write(dir, "haproxy.cfg", fmt.Sprintf(`global
	nbthread 1
	maxconn 16384
	no strict-limits
	ssl-default-bind-options prefer-client-ciphers
defaults
	mode http
	timeout connect 5s
	timeout client 75s
	timeout server 60s
	option forwardfor
	http-reuse always
frontend in
	bind :9000
	bind :9443 ssl crt %s alpn h2,http/1.1
	use_backend %%[req.hdr(host),field(1,:),lower,map(%s)]
backend web
	server s %s
`, cert, write(dir, "hosts", forHosts(routes, "%[1]s web\n")), backendAddr))}
	}}
}

// traefik tries its routers one after the other. Their priorities fix the order, so the host in the middle costs what
// an average host costs.
func traefik(cert string) httpProxy {
	return httpProxy{"traefik", 7000, 7443, func(routes int, _, dir string) []string {
		dynamic := write(dir, "routes.yaml", fmt.Sprintf(`tls:
  stores: {default: {defaultCertificate: {certFile: %[1]q, keyFile: %[1]q}}}
http:
  services: {web: {loadBalancer: {servers: [{url: "http://%[2]s"}]}}}
  routers:
%[3]s`, cert, backendAddr, forHosts(routes,
			"    r%[2]d: {rule: \"Host(`%[1]s`) && PathPrefix(`/`)\", priority: %[2]d, service: web}\n")))
		return []string{"traefik", "--configFile", write(dir, "traefik.yaml", fmt.Sprintf(`global:
  checkNewVersion: false
  sendAnonymousUsage: false
log: {level: ERROR}
serversTransport: {maxIdleConnsPerHost: 320}
entryPoints:
  plain: {address: ":7000"}
  secure: {address: ":7443", http: {tls: {}}}
providers:
  file: {filename: %q, watch: false}
`, dynamic))}
	}}
}
