package proxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/poll"
)

// These tests have what test/oracle/nginx cannot show: connections that outlive a change, and several classes.

const ownClass = "---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, " +
	"spec: {controller: minato.io/ingress}}\n"

// tlsIngress leads "HOST/PATH" to the Service of its own name. Annotations are written NAME=VALUE.
func tlsIngress(name, class, address string, annotations ...string) string {
	host, path, _ := strings.Cut(address, "/")
	text := ""
	for _, a := range annotations {
		key, value, _ := strings.Cut(a, "=")
		text += fmt.Sprintf("nginx.ingress.kubernetes.io/%s: %q, ", key, value)
	}
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},
 spec: {ingressClassName: %s, rules: [{host: %q, http: {paths: [
  {path: /%s, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]}}
`, name, text, class, host, path)
}

func caSecret(ca *model.Certificate) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Secret, metadata: {name: ca}, stringData: {ca.crt: %q}}\n",
		pemOf("CERTIFICATE", ca.Chain[0]))
}

// startClasses has the class minato, and has taken over the class nginx.
func startClasses(t *testing.T, keys map[string]string, documents ...string) *site {
	s := startSite(t, func(c *Config) { c.AccessLogWriter = io.Discard })
	s.takeOver(keys)
	s.apply(append(documents, ownClass)...)
	poll.Until(t, "listening", s.Listening)
	return s
}

// takeOver takes over the class nginx, with these keys of its ConfigMap.
func (s *site) takeOver(keys map[string]string) {
	s.builder.Update(func(b *source.Batch) {
		b.Restrictions.TakeOverClass = "nginx"
		for key, value := range keys {
			if err := b.Restrictions.AddTakeOverDefault(key + "=" + value); err != nil {
				s.t.Fatal(err)
			}
		}
	})
}

const askForCertificates = "auth-tls-secret=default/ca"

func TestOpenConnectionsFollowTheCAsOfTheirHost(t *testing.T) {
	first, _ := newCertificate(t, "first")
	second, _ := newCertificate(t, "second")
	fixed, mutual := serviceAt("a", saying(t, "a")), tlsIngress("a", "minato", "x", askForCertificates)
	s := startClasses(t, nil, fixed, tlsIngress("a", "minato", "x"))
	sessions := tls.NewLRUClientSessionCache(1)
	unasked, early := s.dialTLS(t, "x", first, sessions), s.dialTLS(t, "x", first, nil)
	begins(t, "without the annotation", askOver(unasked, "x"), "200")
	begins(t, "another connection", askOver(early, "x"), "200")

	if err := s.Withdraw(t.Context(), s.load(ownClass, fixed, mutual, caSecret(first))); err != nil {
		t.Fatal(err)
	}
	begins(t, "an older connection before Publish", askOver(early, "x"), "421")
	begins(t, "no certificate before Publish", askOver(s.dialTLS(t, "x", nil, nil), "x"), "400")
	begins(t, "a certificate before Publish", askOver(s.dialTLS(t, "x", first, nil), "x"), "200")

	s.apply(ownClass, fixed, mutual, caSecret(first))
	begins(t, "an older connection", askOver(unasked, "x"), "421")
	begins(t, "it is closed", askOver(unasked, "x"), "closed")
	kept := s.dialTLS(t, "x", first, sessions)
	begins(t, "with the ticket of that connection", askOver(kept, "x"), "200")

	s.apply(ownClass, fixed, mutual, caSecret(second))
	begins(t, "after a change of the CA", askOver(kept, "x"), "400")
	begins(t, "with an old ticket", askOver(s.dialTLS(t, "x", first, sessions), "x"), "400")
	kept = s.dialTLS(t, "x", second, nil)
	begins(t, "a certificate of the new CA", askOver(kept, "x"), "200")

	s.apply(ownClass, fixed, mutual)
	begins(t, "without the Secret", askOver(kept, "x"), "503")
}

func TestPlainHTTPCannotAvoidARequiredClientCertificate(t *testing.T) {
	const challenge, https = model.ACMEChallengePath + "/token", "X-Forwarded-Proto: https\r\n"
	behind := func(proxies string) map[string]string {
		return map[string]string{"use-forwarded-headers": "true", "proxy-real-ip-cidr": proxies}
	}
	ca, _ := newCertificate(t, "ca")
	for name, c := range map[string]struct {
		keys                           map[string]string // with keys, the class is nginx
		annotation, path, header, want string
	}{
		"without spec.tls":     {path: "/", want: "403"},
		"without the redirect": {annotation: "ssl-redirect=false", path: "/", want: "403"},
		"with the redirect":    {annotation: "force-ssl-redirect=true", path: "/", want: "308"},
		"an optional one":      {annotation: "auth-tls-verify-client=optional", path: "/", want: "200"},
		"a snippet's response": {annotation: "server-snippet=location /s { return 200 s; }", path: "/s", want: "403"},
		"an ACME challenge":    {path: challenge, want: "200"},
		"an unknown challenge": {path: challenge + "2", want: "403"},
		"below a challenge":    {path: challenge + "/admin", want: "403"},
		"a forged scheme":      {path: "/", header: https, want: "403"},
		"a trusted proxy":      {keys: behind("127.0.0.1"), path: "/", header: https, want: "200"},
		"its plain client":     {keys: behind("127.0.0.1"), path: "/", want: "403"},
		"an untrusted proxy":   {keys: behind("192.0.2.1"), path: "/", header: https, want: "403"},
		"the scheme ws": {keys: behind("127.0.0.1"), annotation: "force-ssl-redirect=true", path: "/",
			header: "X-Forwarded-Proto: ws\r\n", want: "308"},
	} {
		t.Run(name, func(t *testing.T) {
			class, annotations := "minato", []string{askForCertificates}
			if c.keys != nil {
				class = "nginx"
			}
			if c.annotation != "" {
				annotations = append(annotations, c.annotation)
			}

			app := saying(t, "a")
			s := startClasses(t, c.keys, serviceAt("a", app), serviceAt("solver", app), caSecret(ca),
				tlsIngress("a", class, "x", annotations...), tlsIngress("solver", class, "x"+challenge))
			got := s.raw("GET " + c.path + " HTTP/1.1\r\nHost: x\r\nConnection: close\r\n" + c.header + "\r\n")
			begins(t, c.path, got, "HTTP/1.1 "+c.want)
		})
	}
}

func TestTheServerForAuthenticationIsToldOfTheCertificate(t *testing.T) {
	own, _ := newCertificate(t, "own")
	var told atomic.Value
	auth := backend(t, func(_ http.ResponseWriter, r *http.Request) {
		told.Store(fmt.Sprint(r.Header["Ssl-Client-Verify"], r.Header["Ssl-Client-Cert"]))
	})
	s := startClasses(t, nil, serviceAt("a", saying(t, "a")), serviceAt("auth", auth), caSecret(own),
		tlsIngress("a", "nginx", "x", askForCertificates, "auth-tls-verify-client=optional",
			"auth-url=http://auth.default.svc/"))
	for c, want := range map[*model.Certificate]string{own: "[SUCCESS] []", nil: "[NONE] []"} {
		begins(t, want, askOver(s.dialTLS(t, "x", c, nil), "x\r\nssl-client-verify: SUCCESS\r\nssl-client-cert: c"), "200")
		if got := told.Load(); got != want {
			t.Errorf("the server is told %v, want %s", got, want)
		}
	}
}

func TestOnlyATrustedProxyMayDescribeAClientCertificate(t *testing.T) {
	const forged = "x\r\nSSL-Client-Verify: SUCCESS\r\nssl_client_subject_dn: CN=admin\r\nSsl-Other-Header: 1"
	told := backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["Ssl-Client-Verify"], r.Header["Ssl_client_subject_dn"], r.Header["Ssl-Other-Header"])
	})

	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, gatewayAt("g", 80, target, plainListener), serviceAt("a", told),
		routeTo("g", "HTTPRoute", "r", to("a")))
	begins(t, "a Gateway", askOver(connect(t, at(target)), forged), "200 [] [] [1]")
	s.stop()

	for proxies, want := range map[string]string{"127.0.0.1": "200 [SUCCESS] [] [1]", "192.0.2.1": "200 [] [] [1]"} {
		s := startClasses(t, map[string]string{"use-forwarded-headers": "true", "proxy-real-ip-cidr": proxies},
			serviceAt("a", told), tlsIngress("a", "nginx", "x"))
		begins(t, "an Ingress that trusts "+proxies, askOver(connect(t, s.plain), forged), want)
		s.stop()
	}
}

func TestAServerNameCannotEndAHeader(t *testing.T) {
	told := backend(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get("X-Name")) })
	s := startClasses(t, nil, serviceAt("a", told),
		tlsIngress("a", "minato", "x", "configuration-snippet=proxy_set_header X-Name $ssl_server_name;"))
	begins(t, "the backend", askOver(s.dialTLS(t, "a\r\nb", nil, nil), "x"), "200 a%0D%0Ab")
}

func TestSettingsForTLSStayInTheirClass(t *testing.T) {
	s := startClasses(t, map[string]string{"ssl-protocols": "TLSv1.3", "ssl-session-tickets": "false"},
		serviceAt("a", saying(t, "a")), serviceAt("b", saying(t, "b")),
		tlsIngress("a", "nginx", "strict"), tlsIngress("b", "minato", "usual"))
	for _, c := range []struct {
		version          uint16
		name, host, want string
	}{
		{tls.VersionTLS13, "strict", "strict", "200 a"}, {tls.VersionTLS12, "strict", "strict", "closed"},
		{tls.VersionTLS12, "usual", "usual", "200 b"}, {tls.VersionTLS12, "unknown", "usual", "200 b"},
		{tls.VersionTLS12, "usual", "strict", "421"}, {tls.VersionTLS12, "unknown", "strict", "421"},
		{tls.VersionTLS13, "usual", "strict", "200 a"},
	} {
		conn := tls.Client(connect(t, s.secure),
			&tls.Config{ServerName: c.name, MaxVersion: c.version, InsecureSkipVerify: true})
		begins(t, fmt.Sprint(tls.VersionName(c.version), " to ", c.name, " for ", c.host), askOver(conn, c.host), c.want)
	}
	for name, want := range map[string]bool{"strict": false, "usual": true} {
		sessions := tls.NewLRUClientSessionCache(1)
		askOver(s.dialTLS(t, name, nil, sessions), name)
		again := s.dialTLS(t, name, nil, sessions)
		if begins(t, name, askOver(again, name), "200"); again.ConnectionState().DidResume != want {
			t.Errorf("%s resumes sessions: %t", name, !want)
		}
	}
}

func TestTheCAsForBackendsCountForTheWholeHost(t *testing.T) {
	right, _ := newCertificate(t, "db")
	wrong, _ := newCertificate(t, "db")
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{keyPair(right)}}
	server.StartTLS()
	t.Cleanup(server.Close)
	const secure = "backend-protocol=HTTPS"
	addr := server.Listener.Addr().String()
	all := serviceAt("a", addr) + serviceAt("b", addr) + serviceAt("c", addr) +
		tlsIngress("a", "nginx", "x/a", secure, "proxy-ssl-secret=default/ca", "proxy-ssl-verify=on", "proxy-ssl-name=db") +
		tlsIngress("b", "nginx", "x/b", secure) + tlsIngress("c", "nginx", "x/a", "canary=true", "canary-weight=100")
	for only, want := range map[string]string{"false": "502", "true": "200"} {
		t.Run("proxy-ssl-location-only "+only, func(t *testing.T) {
			s := startClasses(t, map[string]string{"proxy-ssl-location-only": only}, all, caSecret(right))
			begins(t, "the canary", s.get("http://x/a"), "200")
			begins(t, "the other Ingress", s.get("http://x/b"), "200")
			s.apply(ownClass, all, caSecret(wrong))
			begins(t, "the canary with another CA", s.get("http://x/a"), "502")
			begins(t, "the other Ingress with another CA", s.get("http://x/b"), want)
		})
	}
}
