//go:build linux

package nginxoracle

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/route"
)

// moments matches what differs between two runs: dates, durations and random request ids.
var moments = regexp.MustCompile(`\d\d/\w{3}/\d{4}(:\d\d){3} [+-]\d{4}|\d{4}-\d\d-\d\dT(\d\d:){2}\d\d[+-]\d\d:\d\d|` +
	`\b(\d{10}|\d\d?)\.\d{3}([^.\d]|$)|\b[0-9a-f]{32}\b`)

func logLines(text string) (all []string) {
	for line := range strings.Lines(text) {
		all = append(all, moments.ReplaceAllString(strings.TrimSuffix(line, "\n"), "_$4"))
	}
	slices.Sort(all) // a line is written after its response, so the next request may overtake it
	return all
}

// logged returns minato's access log when all requests have ended.
func (s *side) logged(t *testing.T) []string {
	t.Helper()
	s.awaitIdle(t)
	return logLines(s.accessLog.String())
}

// ingressVariables are those that the template of ingress-nginx sets for the Ingress default/app.
const ingressVariables = `set $namespace default; set $ingress_name app; set $service_name web; set $service_port 80;
	set $location_path /; set $proxy_upstream_name default-web-80; set $proxy_alternative_upstream_name "";`

func TestAccessLog(t *testing.T) {
	const usual = `$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent "$http_referer" ` +
		`"$http_user_agent" $request_length $request_time [$proxy_upstream_name] [$proxy_alternative_upstream_name] ` +
		`$upstream_addr $upstream_response_length $upstream_response_time $upstream_status $req_id`
	const many = `{"t": "$time_iso8601 $msec", "in": "$request_method $scheme $host $request_uri $uri $is_args $args ` +
		`$server_protocol $server_name $server_port $https $content_type $content_length $arg_q $cookie_c $remote_user ` +
		`$http_user_agent $http_x_none $realip_remote_addr $proxy_protocol_addr $proxy_add_x_forwarded_for",' '` +
		`"at": "$namespace/$ingress_name $service_name:$service_port $location_path", "backend": "$upstream_connect_time ` +
		`$upstream_header_time $upstream_http_x_trace $upstream_cache_status", ` +
		`"out": "$sent_http_content_type $sent_http_content_length $sent_http_x_trace"}`
	requests := []request{
		{url: "http://app.test/a%20b?q=1", header: []string{"User-Agent: \"ä\\\tb", "Cookie: c=2",
			"Referer: http://r.test/"}},
		{url: "https://app.test/healthz", method: "POST", body: "text", header: []string{"Content-Type: text/plain",
			"Authorization: Basic YWRhOnNlY3JldA==", "X-Request-ID: mine"},
			answers: answers{"web": {status: 404, header: []string{"X-Trace: 7"}, body: "nothing"}}},
		{url: "http://app.test/static/a.css", method: "HEAD"},
		{url: "http://unknown.test/"},
	}
	for name, c := range map[string]struct {
		keys        map[string]string
		annotations map[string]string
		nginx       directives // with the log that ingress-nginx would have
		requests    []request
		lines       int
	}{
		"by default": {nginx: directives{http: `log_format f '` + usual + `';`, server: "access_log log f;"}, lines: 3},
		"a format": {keys: map[string]string{"log-format-upstream": many},
			nginx: directives{http: `log_format f '` + many + `';`, server: "access_log log f;"}, lines: 3},
		"JSON": {keys: map[string]string{"log-format-upstream": many, "log-format-escape-json": "true"},
			nginx: directives{http: `log_format f escape=json '` + many + `';`, server: "access_log log f;"}, lines: 3},
		"no escapes": {keys: map[string]string{"log-format-upstream": "$http_user_agent", "log-format-escape-none": "true"},
			nginx:    directives{http: `log_format f escape=none $http_user_agent;`, server: "access_log log f;"},
			requests: requests[:1], lines: 1},
		"skipped": {keys: map[string]string{"log-format-upstream": "$uri", "skip-access-log-urls": "/healthz, ~^/static/"},
			nginx: directives{server: "access_log log f if=$wanted;",
				http: `log_format f $uri; map $request_uri $wanted { /healthz 0; ~^/static/ 0; default 1; }`}, lines: 1},
		"unknown hosts": {keys: map[string]string{"log-format-upstream": "$host $status $server_name $upstream_addr",
			"enable-access-log-for-default-backend": "true"}, lines: 4,
			nginx: directives{http: `log_format f '$host $status $server_name $upstream_addr'; access_log log f;`}},
		"a backend that refuses": {keys: map[string]string{"log-format-upstream": failures},
			annotations: map[string]string{}, requests: []request{{url: "http://app.test/down"}}, lines: 1,
			nginx: directives{http: `log_format f '` + failures + `';`, server: "access_log log f;",
				locations: []location{{"/down", "down", ""}}}},
		"the PROXY protocol": {keys: map[string]string{"log-format-upstream": balanced, "use-proxy-protocol": "true"},
			requests: []request{{url: "https://app.test/", proxyHeader: "PROXY TCP4 192.0.2.1 192.0.2.2 4711 443\r\n"}},
			lines:    1, nginx: directives{listen: "proxy_protocol", server: "access_log log f;",
				http: `log_format f '` + balanced + `'; real_ip_header proxy_protocol; set_real_ip_from 0.0.0.0/0;`}},
		"two attempts": {keys: map[string]string{"log-format-upstream": attempts},
			requests: []request{{url: "http://app.test/twice"}}, lines: 1,
			nginx: directives{server: "access_log log f;", locations: []location{{"/twice", "twice", ""}},
				http: `log_format f '` + attempts + `'; upstream twice { server 10.9.0.1:1; server 10.9.0.2:1; }`}},
		"a timeout": {keys: map[string]string{"log-format-upstream": failures, "proxy-read-timeout": "1"},
			requests: []request{{url: "http://app.test/", answers: answers{"web": {delay: time.Hour}}}}, lines: 1,
			nginx: directives{http: `log_format f '` + failures + `';`, server: "access_log log f;",
				location: "proxy_read_timeout 1s;"}},
		"an error page": {keys: map[string]string{"log-format-upstream": failures},
			annotations: map[string]string{"custom-http-errors": "404", "default-backend": "pages"},
			requests:    requests[1:2], lines: 1,
			nginx: directives{http: `log_format f '` + failures + `';`,
				server:   "access_log log f; location @page { rewrite (.*) / break; proxy_pass http://pages; }",
				location: "proxy_intercept_errors on; error_page 404 = @page;"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.nginx.location += ingressVariables
			both := installation{keys: c.keys, annotations: map[string]string{}, nginx: c.nginx, services: []string{"pages"},
				manifests: ingress("broken", nil, "app.test Prefix /down down", "app.test Prefix /twice twice") + twoRefusing}
			both.ownPods = true // so that the class decides about the PROXY protocol
			if c.annotations != nil {
				both.annotations = c.annotations
			}
			objects := both.cluster(t)
			nginx, minato := startNginx(t, both, objects), startMinato(t, both, objects)
			if c.requests == nil {
				c.requests = requests
			}
			for _, r := range c.requests {
				nginx.send(t, r)
				minato.send(t, r)
			}
			var want []string
			await(t, "nginx has written its log", func() bool {
				text, err := os.ReadFile(filepath.Join(nginx.dir, "log"))
				check(t, err)
				want = logLines(string(text))
				return len(want) >= c.lines
			})
			if got := minato.logged(t); !slices.Equal(got, want) {
				t.Errorf("minato:\n%s\nnginx:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
			} else if *show {
				t.Log("both: " + strings.Join(got, "\nboth: "))
			}
		})
	}
}

const (
	balanced = "$remote_addr $remote_port $proxy_protocol_addr $ssl_protocol"
	attempts = "$status|$upstream_status|$upstream_response_length|$upstream_connect_time|$upstream_header_time|" +
		"$upstream_response_time"
	failures    = attempts + "|$upstream_addr" // the order of several addresses is random
	twoRefusing = `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: twice, labels: {kubernetes.io/service-name: twice}}
addressType: IPv4
endpoints: [{addresses: [10.9.0.1]}, {addresses: [10.9.0.2]}]
ports: [{name: http, port: 1}]
`
)

func TestWhichRequestsAreLogged(t *testing.T) {
	format := map[string]string{"log-format-upstream": "$uri $status [$ingress_name] $proxy_upstream_name " +
		"[$proxy_alternative_upstream_name] $geoip2_city"}
	const own = `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: minato}
spec: {controller: minato.io/ingress}
`
	for name, c := range map[string]struct {
		installation
		want []string
	}{
		"a path without a rule": {installation{keys: format, manifests: ingress("a", nil, "app.test Prefix /a web")},
			[]string{"/ 404 [] upstream-default-backend [] -"}},
		"a canary": {installation{keys: format, annotations: map[string]string{}, manifests: ingress("new",
			map[string]string{"canary": "true", "canary-weight": "100"}, "app.test Prefix / next")},
			[]string{"/ 200 [app] default-web-80 [default-next-80] -"}},
		"disable-access-log": {installation{keys: map[string]string{"disable-access-log": "true"}}, nil},
		"enable-access-log":  {installation{annotations: map[string]string{"enable-access-log": "false"}}, nil},
		"the class minato": {installation{manifests: own + strings.Replace(ingress("a", nil, "app.test Prefix / web"),
			"ingressClassName: nginx", "ingressClassName: minato", 1)}, nil},
		"--access-log decides": {installation{keys: format, settings: route.Settings{AccessLog: route.LogCombined}},
			[]string{clientAddr + ` - - [_] "GET / HTTP/1.1" 200 3 "-" "-"`}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			minato := startMinato(t, c.installation, c.cluster(t))
			minato.send(t, request{url: "http://app.test/"})
			if got := minato.logged(t); !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// nginx cannot be the judge here, because its responses have other headers.
func TestLoggedSizesAreThoseOnTheWire(t *testing.T) {
	t.Parallel()
	c := installation{keys: map[string]string{"log-format-upstream": "$request_length $bytes_sent"}}
	minato := startMinato(t, c, c.cluster(t))
	conn, err := minato.ns.DialContext(t.Context(), "tcp4", proxyAddr+":80")
	check(t, err)
	defer conn.Close()
	sent, err := io.WriteString(conn, "PUT /a?b HTTP/1.1\r\nHost: app.test\r\nContent-Length: 4\r\n\r\ntext")
	check(t, err)
	var received bytes.Buffer
	response, err := http.ReadResponse(bufio.NewReader(io.TeeReader(conn, &received)), nil)
	check(t, err)
	_, err = io.ReadAll(response.Body)
	check(t, err)
	if got, want := minato.logged(t), []string{fmt.Sprint(sent, received.Len())}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
