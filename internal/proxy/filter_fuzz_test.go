package proxy

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/net/http/httpguts"

	"minato/internal/source"
	"minato/test/kit/poll"
)

// readingIngresses has the annotations of Ingresses whose filters read the values of headers, by their hosts.
var readingIngresses = map[string]map[string]string{
	"edit": {"enable-cors": "true", "cors-allow-origin": "https://*.a.test", "affinity": "cookie",
		"rewrite-target": "/$1?p=$1", "proxy-cookie-domain": "a.test b.test", "proxy-cookie-path": "/ /b/",
		"proxy-redirect-from": "http://a.test/", "proxy-redirect-to": "/b/"},
	"auth": {"auth-url": "http://web.default.svc/auth?uri=$escaped_request_uri", "auth-response-headers": "X-User,Injected",
		"auth-cache-key": "$request_uri$http_reply"},
	"snippet": {"configuration-snippet": `proxy_set_header X-A "$uri $arg_a $cookie_a $remote_user"; expires 1h;
		add_header X-B "$uri $arg_a $remote_user $sent_http_etag"; sub_filter aa $arg_a; sub_filter_types *;
		if ($arg_to) { return 302 https://$best_http_host$uri?to=$arg_to; }`},
}

// replying is a backend that adds the headers which the request has in Reply, in hexadecimal.
func replying(t testing.TB) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		reply, _ := hex.DecodeString(r.Header.Get("Reply")) // the test has encoded it
		name, value, _ := strings.Cut(string(reply), ": ")
		w.Header().Set("Content-Type", "text/html")
		w.Header().Set(name, value)
		w.Header()["Injected"] = r.Header["Injected"]
		io.WriteString(w, strings.Repeat("a", 300))
	})
}

// startReaders serves readingIngresses and a Gateway, and returns the address for each host.
func startReaders(t testing.TB) map[string]string {
	s, target := startSite(t, func(c *Config) { c.AccessLogWriter = io.Discard }), freeTarget(t)
	s.builder.Update(func(b *source.Batch) { b.Restrictions.TakeOverClass = "nginx" })
	const keys = "use-forwarded-headers: 'true', use-gzip: 'true'" + ofLoopback
	documents := []string{serviceAt("web", replying(t)), withParameters(gatewayAt("g", 80, target, plainListener), keys),
		inNamespace("ingress-nginx", configMap("ingress-nginx-controller", keys+", allow-snippet-annotations: 'true'")),
		routeTo("g", "HTTPRoute", "r", under("/b", filterOf("RequestRedirect", prefixTo("/c")))+
			under("/", "sessionPersistence: {sessionName: a}, "+refs("web")+", "+
				filterOf("CORS", "allowOrigins: ['https://*.a.test'], allowHeaders: ['*']")))}
	addrs := map[string]string{"gateway": at(target)}
	for host, annotations := range readingIngresses {
		text := ""
		for name, value := range annotations {
			text += fmt.Sprintf("nginx.ingress.kubernetes.io/%s: %q, ", name, value)
		}
		addrs[host], documents = s.plain, append(documents, fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {name: %s, annotations: {%s nginx.ingress.kubernetes.io/use-regex: "true"}},
 spec: {ingressClassName: nginx, rules: [{host: %[1]s, http: {paths: [{path: "/(.*)", pathType: ImplementationSpecific,
  backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`, host, text))
	}
	s.open(target, documents...)
	poll.Until(t, "listening", s.Listening)
	for host, addr := range addrs {
		begins(t, host, askOver(connect(t, addr), host), "200")
	}
	return addrs
}

// FuzzFilters: whatever the target and the values of headers say, the client gets a whole response, and no part of them
// becomes a header of its own.
func FuzzFilters(f *testing.F) {
	sent := [][2]string{{"X-Forwarded-For", "192.0.2.1:80, [2001:db8::1]"}, {"X-Forwarded-Host", "a.test:1, b"},
		{"X-Forwarded-Proto", "https"}, {"X-Forwarded-Port", "443"}, {"Accept-Encoding", "br;q=0, *;q=0.5"},
		{"Cookie", `a="b"; INGRESSCOOKIE=1|2`}, {"Origin", "https://b.a.test:443"}, {"Content-Type", "application/grpc"},
		{"Authorization", "Basic YQ0KSW5qZWN0ZWQ6Yg=="}, {"X-Request-ID", "1"}}
	replied := [][2]string{{"Set-Cookie", "a=b; Domain=.a.test; path=/"}, {"Location", "http://a.test/a"},
		{"Refresh", "1; url=http://a.test/"}, {"Cache-Control", "public, max-age=1"}, {"Vary", "Origin, Cookie"},
		{"Expires", "Thu, 01 Jan 2099 00:00:00 GMT"}, {"ETag", `"a"`}, {"Content-Type", "text/html; charset=a"},
		{"X-Accel-Expires", "@1"}, {"X-User", "a"}}
	for i := range sent {
		const breaks = "%0d%0aInjected:1"
		target := []string{"a", "a?a=" + breaks, "b/%20?to=" + breaks, "a" + breaks}[i%4]
		f.Add(target, uint8(i), sent[i][1], uint8(i), replied[i][1])
	}
	addrs := startReaders(f)
	f.Fuzz(func(t *testing.T, target string, name uint8, value string, replyName uint8, reply string) {
		if all := target + value + reply; !httpguts.ValidHeaderFieldValue(all) || len(all) > 2000 {
			return // the fuzzers of http1 have these
		}
		for host, addr := range addrs {
			c := connect(t, addr)
			c.(*net.TCPConn).SetLinger(0) // or the ports would run out
			fmt.Fprintf(c, "GET /%s HTTP/1.1\r\nHost: %s\r\n%s: %s\r\nAccept-Encoding: gzip\r\nReply: %x\r\n\r\n", target, host,
				sent[int(name)%len(sent)][0], value, replied[int(replyName)%len(replied)][0]+": "+reply)
			res, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err == nil {
				_, err = io.Copy(io.Discard, res.Body)
			}
			if err != nil || res.Header["Injected"] != nil {
				t.Errorf("%s: %+v, %v", host, res, err)
			}
		}
	})
}
