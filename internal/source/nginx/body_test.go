package nginx

import (
	"fmt"
	"strings"
	"testing"
)

func TestProxying(t *testing.T) {
	type values = map[string]string
	class := func(keys values, flags ...string) *GlobalConfig {
		return ParseInstallation(Installation{Class: "nginx", Data: keys, Flags: flags})
	}
	const from, to, buffering = "proxy-redirect-from", "proxy-redirect-to", "proxy-request-buffering"
	for name, c := range map[string]struct {
		class         *GlobalConfig
		annotations   values
		want, problem string
	}{
		"minato streams": {annotations: values{"client-body-buffer-size": "1m"}},
		"minato buffers on request": {annotations: values{buffering: "on", "client-body-buffer-size": "1k"},
			want: "buffer=1024"},
		"a class buffers without a limit": {class: class(nil), want: "buffer=0"},
		"an Ingress of a class streams":   {class: class(nil), annotations: values{buffering: "off"}},
		"a whole class streams":           {class: class(values{buffering: "off"})},
		"a class has a size":              {class: class(values{"client-body-buffer-size": "2k"}), want: "buffer=2048"},

		"variables": {annotations: values{from: "http://a/", to: "$scheme://b/"},
			want: "proxyRedirect=http://a/->${scheme}://b/"},
		"off":     {annotations: values{from: "off", to: "/"}},
		"default": {annotations: values{from: "default"}, want: "proxyRedirect=http://upstream_balancer/->/"},
		"no new value": {annotations: values{from: "http://a/"}, want: "proxyRedirect=http://upstream_balancer/->/",
			problem: "without proxy-redirect-to"},
		"an unknown variable": {annotations: values{from: "a", to: "$nothing"}, problem: "$nothing is not known"},
		"a bad expression":    {annotations: values{from: "~(", to: "b"}, problem: "missing closing )"},
		"one word":            {annotations: values{"proxy-cookie-path": "/"}, problem: "the old and the new value"},
		"another directive":   {annotations: values{"proxy-cookie-path": "/ /a; deny all"}, problem: "each as one word"},
		"quotes":              {annotations: values{"proxy-cookie-path": `/ "/; Secure"`}, want: "cookiePath=/->/; Secure"},

		"ingress-nginx has ignored it": {class: class(values{"proxy-cookie-path": "/ /$host"}),
			annotations: values{"proxy-cookie-path": "/ /$uri"}, want: "buffer=0 cookiePath=/->/${host}",
			problem: "--enable-annotation-validation=false"},
		"ingress-nginx has not validated it": {class: class(nil, "--enable-annotation-validation=false"),
			annotations: values{"proxy-cookie-path": "/ /$uri"}, want: "buffer=0 cookiePath=/->/${uri}"},
	} {
		annotations := values{}
		for name, value := range c.annotations {
			annotations[AnnotationPrefix+name] = value
		}
		s := ParseAnnotations(c.class, "default", annotations)
		got, problems := strings.Join(s.Policy.Attributes(), " "), strings.Join(s.Findings.Texts(), "\n")
		if p := s.Policy.ProxyOptions; p.BufferRequest {
			got = strings.TrimSpace(fmt.Sprint("buffer=", p.BufferMemory, " ", got))
		}
		if got != c.want || !strings.Contains(problems, c.problem) || c.problem == "" && problems != "" {
			t.Errorf("%s: %q with problems %q, want %q with %q", name, got, problems, c.want, c.problem)
		}
	}
}

func TestInvalidKeysForCompressionAndRedirectsAreReported(t *testing.T) {
	g := ParseInstallation(Installation{Data: map[string]string{"use-gzip": "true", "gzip-level": "12",
		"gzip-disable": `MSIE(?!.*SV1)`, "http-redirect-code": "303"}})
	if c := g.Compression; len(g.Findings) != 3 || c.Gzip.Level != 1 || c.NoGzipUserAgents != nil ||
		g.RedirectCode() != 308 {
		t.Errorf("%+v, status %d, problems %q", c, g.RedirectCode(), g.Findings)
	}
}
