//go:build linux

package nginx

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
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

func TestAccessLog(t *testing.T) {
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
	for name, c := range map[string]installation{
		"by default": {},
		"a format":   {keys: map[string]string{"log-format-upstream": many}},
		"JSON":       {keys: map[string]string{"log-format-upstream": many, "log-format-escape-json": "true"}},
		"no escapes": {keys: map[string]string{"log-format-upstream": "$http_user_agent", "log-format-escape-none": "true"},
			requests: requests[:1]},
		"skipped": {keys: map[string]string{"log-format-upstream": "$uri", "skip-access-log-urls": "/healthz, ~^/static/"}},
		"unknown hosts": {keys: map[string]string{"log-format-upstream": "$host $status $server_name $upstream_addr",
			"enable-access-log-for-default-backend": "true"},
			requests: append(requests[:3:3], requests[3].expecting("log", "unknown.test 404 _ -").unlikeNginx(loggedUpstream))},
		"a path without a rule": {keys: pairs("log-format-upstream=$status [$namespace/$ingress_name] [$service_name] " +
			"$proxy_upstream_name"), requests: []request{get("http://other.test/")}},
		"a backend that refuses": {keys: map[string]string{"log-format-upstream": failures},
			requests: []request{get("http://app.test/down").expecting("log", "502|502|0|-|-|_|10.244.1.1:18002").
				unlikeNginx(attemptsAtOne)}},
		"the PROXY protocol": {keys: map[string]string{"log-format-upstream": balanced, "use-proxy-protocol": "true"},
			requests: []request{{url: "https://app.test/", proxyHeader: "PROXY TCP4 192.0.2.1 192.0.2.2 4711 443\r\n"}}},
		"two attempts": {keys: map[string]string{"log-format-upstream": attempts, "proxy-next-upstream-tries": "2"},
			requests: []request{{url: "http://app.test/twice"}}},
		"a timeout": {keys: map[string]string{"log-format-upstream": failures, "proxy-read-timeout": "1",
			"proxy-next-upstream": "error"},
			requests: []request{{url: "http://app.test/", answers: answers{"web": {delay: time.Hour}}}}},
		"an error page": {keys: map[string]string{"log-format-upstream": failures},
			annotations: map[string]string{"custom-http-errors": "404", "default-backend": "pages"},
			requests:    requests[1:2]},
	} {
		t.Run(name, func(t *testing.T) {
			c.manifests = ingress("app", c.annotations, "app.test Prefix / web", "other.test Prefix /a web") +
				ingress("broken", nil, "app.test Prefix /down down", "app.test Prefix /twice twice") + twoRefusing
			c.annotations, c.services, c.logs = nil, []string{"pages"}, true
			c.ownPods = true // so that the class decides about the PROXY protocol
			if c.requests == nil {
				c.requests = requests
			}
			compare(t, c)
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
endpoints: [{addresses: [192.0.2.8]}, {addresses: [192.0.2.9]}]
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
