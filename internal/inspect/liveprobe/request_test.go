package liveprobe

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// server starts one on the loopback, and returns its address. It has TLS if it gets a certificate.
func server(t *testing.T, c *x509.Certificate, h http.HandlerFunc) string {
	s := httptest.NewUnstartedServer(h)
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(s.Close)
	if c == nil {
		s.Start()
		return s.Listener.Addr().String()
	}
	public, key, _ := ed25519.GenerateKey(nil)
	leaf, err := x509.CreateCertificate(rand.Reader, c, c, public, key)
	if err != nil {
		t.Fatal(err)
	}
	s.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{leaf}, PrivateKey: key}}}
	s.StartTLS()
	return s.Listener.Addr().String()
}

func status(code int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
}

func refuse(code int, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, text, code) }
}

func redirect(to string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, to, http.StatusFound) }
}

// chain redirects so many times.
func chain(n int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if len(r.URL.Path) <= n {
			redirect(r.URL.Path+"x")(w, r)
		}
	}
}

// login sets one cookie after the other, each with a redirect to the same page, until the client sends the last one.
func login(cookies ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		got := r.Header.Get("Cookie")
		next := 1 + slices.IndexFunc(cookies, func(c string) bool { return got != "" && strings.HasPrefix(c, got) })
		if next < len(cookies) {
			w.Header().Set("Set-Cookie", cookies[next])
			redirect("/")(w, r)
		}
	}
}

func h2cServer(t *testing.T) string {
	s := httptest.NewUnstartedServer(status(200))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func TestARequestIsJudgedAsItsClientWould(t *testing.T) {
	future, past := time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC), time.Date(2020, 1, 2, 0, 0, 0, 0, time.UTC)
	good := &x509.Certificate{DNSNames: []string{"web"}, NotAfter: future}
	const web, secure, backend, proxy = "10.96.0.7:80", "10.96.0.7:443", "10.244.1.2:8080", "192.0.2.9:3128"
	ingress := func(sends explain.AppProtocol) func(*explain.Result) {
		return func(r *explain.Result) {
			r.HTTP, r.Backends = &explain.Request{Backends: r.Backends}, nil
			r.Target.LastHop = explain.Hop{Sender: explain.SenderIngress, Protocol: sends, Object: "Ingress shop/web"}
		}
	}
	proxied := func(r *explain.Result) { r.Target.HTTPProxy = &url.URL{Scheme: "http", Host: proxy} }
	calculated := func(f explain.Fault) func(*explain.Result) {
		return func(r *explain.Result) {
			r.FailRequest(f, "calculated", model.Finding{Text: "the Secret", Fix: "fix it"})
		}
	}
	type servers map[string]string
	for _, c := range []struct {
		name, url string
		servers   servers
		change    func(*explain.Result)
		fault     explain.Fault // empty: delivered
		want      string        // in the reason, the cause or the cure
	}{
		{"a program's own 401", "http://web/", servers{web: server(t, nil, status(401))}, nil, "", "status 401"},
		{"a program's own 404", "https://web/", servers{secure: server(t, good, status(404))}, nil, "", "status 404"},
		{"a program's own 400", "http://web/", servers{web: server(t, nil, status(400))}, nil, "", "status 400"},
		{"a program's own 500", "http://web/", servers{web: server(t, nil, status(500))}, nil, "", "read the log of pod"},
		{"a list of hosts", "http://web/", servers{web: server(t, nil, refuse(403, `This host ("web") is not allowed.`))},
			nil, "", "add web to the allowed hosts"},
		{"a wrong header Host", "http://web/", servers{web: server(t, nil, refuse(400, "Invalid HTTP_HOST header"))}, nil,
			"", "does not accept the host web"},
		{"TLS ends before the proxy", "https://web/", servers{secure: server(t, good, redirect("https://web/"))},
			func(r *explain.Result) { r.Target.TLSRedirectIngress = func() string { return "Ingress shop/web" } },
			explain.FaultRedirect, "so Ingress shop/web redirects to HTTPS"},
		{"HTTP to TLS", "http://web/", servers{web: server(t, good, status(200))}, nil, explain.FaultProtocol,
			"use https://"},
		{"TLS to HTTP", "https://web/", servers{secure: server(t, nil, status(200))}, nil, explain.FaultProtocol,
			"set that targetPort to a port that serves TLS, or use http://"},
		{"a proxy sends HTTP to TLS", "http://web/",
			servers{web: server(t, nil, status(502)), backend: server(t, good, status(200))}, ingress(explain.PlainHTTP),
			explain.FaultProtocol, "backend-protocol: HTTPS to Ingress shop/web"},
		{"a proxy sends TLS to HTTP", "http://web/", servers{web: server(t, nil, status(502))}, ingress(explain.TLS),
			explain.FaultProtocol, "remove the annotation"},
		{"another name", "https://web/",
			servers{secure: server(t, &x509.Certificate{DNSNames: []string{"db"}, NotAfter: future}, status(200))}, nil,
			explain.FaultCertificate, "for db, not for web"},
		{"a name with control characters", "https://web/",
			servers{secure: server(t, &x509.Certificate{Subject: pkix.Name{CommonName: "a\x1bb"}}, status(200))}, nil,
			explain.FaultCertificate, "for a b, not"},
		{"expired", "https://web/",
			servers{secure: server(t, &x509.Certificate{DNSNames: []string{"web"}, NotAfter: past}, status(200))}, nil,
			explain.FaultCertificate, "expired on 2020-01-02"},
		{"only a common name", "https://web/", servers{secure: server(t,
			&x509.Certificate{Subject: pkix.Name{CommonName: "web"}, NotAfter: future}, status(200))}, nil, "", "common name"},
		{"a host that is made up", "https://web/", servers{secure: server(t, &x509.Certificate{}, status(200))},
			func(r *explain.Result) { r.Target.Name = "" }, "", "status 200"},
		{"the calculation knows the Secret", "https://web/", servers{secure: server(t, &x509.Certificate{}, status(200))},
			calculated(explain.FaultCertificate), explain.FaultCertificate, "the Secret"},
		{"the calculation is refuted", "https://web/", servers{secure: server(t, good, status(200))},
			calculated(explain.FaultCertificate), "", "although the calculation says refused"},
		{"a redirect that ends", "http://web/",
			servers{web: server(t, nil, redirect("https://web/")), secure: server(t, good, status(200))}, nil, "",
			"after the redirect to https://web/: the probe got HTTP status 200"},
		{"a redirect to a closed port", "http://web/", servers{web: server(t, nil, redirect("http://web:81/"))}, nil,
			explain.FaultRedirect, "10.96.0.7:81 refuses"},
		{"a redirect to the backend's own port", "http://web/",
			servers{web: server(t, nil, redirect("http://web:8080/"))}, nil, explain.FaultRedirect, "its own port 8080"},
		{"a redirect to a wrong certificate", "http://web/", servers{web: server(t, nil, redirect("https://web/")),
			secure: server(t, &x509.Certificate{}, status(200))}, nil, explain.FaultRedirect, "not for web"},
		{"a redirect out of the cluster", "http://web/", servers{web: server(t, nil, redirect("https://login.invalid/"))},
			nil, "", "status 302"},
		{"a loop behind a proxy", "https://web/", servers{secure: server(t, good, redirect("https://web:443/"))},
			ingress(explain.PlainHTTP), explain.FaultRedirect, "the Ingress proxy terminates TLS"},
		{"redirects without an end", "http://web/", servers{web: server(t, nil, redirect("more/"))}, nil,
			explain.FaultRedirect, "give up after 20"},
		{"a redirect for a cookie", "http://web/", servers{web: server(t, nil, func(w http.ResponseWriter, r *http.Request) {
			if _, err := r.Cookie("seen"); err != nil {
				http.SetCookie(w, &http.Cookie{Name: "seen", Value: "1"})
				redirect("/")(w, r)
			}
		})}, nil, "", "status 200"},
		{"a chain of 20", "http://web/", servers{web: server(t, nil, chain(20))}, nil, "", "status 200"},
		{"a chain of 21", "http://web/", servers{web: server(t, nil, chain(21))}, nil, explain.FaultRedirect,
			"a new URL each time"},
		{"a loop behind early hints", "http://web/",
			servers{web: server(t, nil, func(w http.ResponseWriter, r *http.Request) {
				w.WriteHeader(http.StatusEarlyHints)
				redirect("/")(w, r)
			})}, nil, explain.FaultRedirect, "was asked for before"},
		{"a cookie that changes", "http://web/", servers{web: server(t, nil, login("s=new", "s=in"))}, nil, "",
			"status 200"},
		{"a secure cookie", "http://web/", servers{web: server(t, nil, login("s=1; Secure"))}, nil,
			explain.FaultRedirect, "attribute Secure"},
		{"a cookie for another path", "http://web/", servers{web: server(t, nil, login("s=1; Path=/a"))}, nil,
			explain.FaultRedirect, "loop"},
		{"an expired cookie", "http://web/", servers{web: server(t, nil, login("s=1; Max-Age=0"))}, nil,
			explain.FaultRedirect, "loop"},
		{"a protected page for signing in", "http://web/", servers{web: server(t, nil, redirect("/login?rd=1"))},
			func(r *explain.Result) { r.Target.SignInLoop.Text = "auth-signin" }, explain.FaultRedirect, "auth-signin"},
		{"declared HTTP/2", "http://web/", servers{web: h2cServer(t)}, func(r *explain.Result) {
			r.Target.ExpectsH2C = true
		}, "",
			"the probe reached"},
		{"undeclared HTTP/2", "http://web/", servers{web: h2cServer(t)}, nil, explain.FaultProtocol, "expects HTTP/2"},
		{"an HTTP proxy that does not know the name", "http://web/", servers{web: server(t, nil, status(200)),
			proxy: server(t, nil, func(w http.ResponseWriter, r *http.Request) {
				if r.RequestURI == "http://web/" {
					w.WriteHeader(http.StatusServiceUnavailable)
				}
			})}, proxied, explain.FaultHTTPProxy, "add web to no_proxy"},
		{"an HTTP proxy that works", "http://web/",
			servers{web: server(t, nil, status(200)), proxy: server(t, nil, status(200))}, proxied, "", "status 200"},
		{"an HTTP proxy that wants a password", "http://web/",
			servers{web: server(t, nil, status(200)), proxy: server(t, nil, status(407))}, proxied, "", "no_proxy"},
	} {
		t.Run(c.name, func(t *testing.T) {
			ways := map[string]string{"tcp " + backend: server(t, nil, status(200))}
			for at, s := range c.servers {
				ways["tcp "+at] = s
			}
			d := redirected(ways, &ResolverFiles{Hosts: "10.96.0.7 web"})
			d.ReadSocketTables = func(context.Context, string, string) (string, error) { return atAll8080, nil }
			calculate := func(to string) (explain.Result, error) {
				r := delivered("node1")
				u, err := url.Parse(to)
				if u.Hostname() != "web" {
					return explain.Result{}, err
				}
				port := map[string]uint16{"http": 80, "https": 443}[u.Scheme]
				r.Target.URL, r.Addr = u, netip.AddrPortFrom(clusterIP, cmp.Or(explain.ParsePort(u.Port()), port))
				r.Target.IsInCluster = func() bool { return true }
				if c.change != nil {
					c.change(&r)
				}
				return r, err
			}
			r, _ := calculate(c.url)
			err := Probe(t.Context(), &r, d, calculate)
			if said := fmt.Sprintln(r.Reason, r.Cause, r.Fix); err != nil || r.Fault != c.fault ||
				r.Fails() != (c.fault != "") || !strings.Contains(said, c.want) {
				t.Errorf("%s (%s): %s%v", r.Verdict, r.Fault, said, err)
			}
		})
	}
}

func TestAProxyThatGivesNoAnswerWaitsForItsBackend(t *testing.T) {
	r := delivered("node1")
	r.HTTP, r.Backends = &explain.Request{Backends: r.Backends}, nil
	j := evaluator{result: &r, steps: Steps{URL: &url.URL{Scheme: "http", Host: "web"}},
		observed: Observations{Tries: []Observation{{Outcome: Connected}}, HTTP: Observation{Outcome: NoAnswer}},
		backends: []backend{{Backend: r.HTTP.Backends[0]}}}
	if f := j.overallFinding(); f.verdict != explain.Dropped || !strings.Contains(f.cause, "waits for its backend, pod ") {
		t.Errorf("%+v", f)
	}
}
