//go:build linux

package ingress_test

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/util/cert"
)

// The tests of this file are the 25 scenarios of the conformance suite of the Ingress API,
// https://github.com/kubernetes-sigs/ingress-controller-conformance: 22 in this table, and one for each other test. One of
// the suite's is there twice, so its second place has a prefix beside longer ones.
func TestRulesLeadToTheirServices(t *testing.T) {
	for feature, c := range map[string]struct {
		rules     []string
		scenarios [][3]string // what is tested, the address, and the answer: error 404, or the Service
	}{
		"hosts": {[]string{"*.foo.com Prefix / wildcard", "foo.bar.com Prefix / exact"}, [][3]string{
			{"a host gets requests over HTTPS", "https://foo.bar.com", "exact"},
			{"a host gets requests over HTTP", "http://foo.bar.com", "exact"},
			{"another host of its domain does not", "http://subdomain.bar.com", "404"},
			{"a wildcard stands for a label", "http://bar.foo.com", "wildcard"},
			{"a wildcard does not stand for two labels", "http://baz.bar.foo.com", "404"},
			{"a wildcard does not stand for no label", "http://foo.com", "404"},
		}},
		"paths": {[]string{
			"exact Exact /foo foo-exact",
			"prefix Prefix /foo foo", "prefix Prefix /aaa/bbb aaa-bbb", "prefix Prefix /aaa aaa",
			"mixed Prefix /foo foo", "mixed Exact /foo foo-exact",
			"slash Prefix /aaa/bbb/ aaa-bbb-slash", "slash Exact /foo/ foo-slash",
		}, [][3]string{
			{"an exact path gets its requests", "http://exact/foo", "foo-exact"},
			{"an exact path does not match with a slash behind it", "http://exact/foo/", "404"},
			{"an exact path does not match in upper case", "http://exact/FOO", "404"},
			{"an exact path does not match another one", "http://exact/bar", "404"},
			{"a prefix gets requests for itself", "http://prefix/foo", "foo"},
			{"a prefix matches with a slash behind it", "http://prefix/foo/", "foo"},
			{"a prefix does not match in upper case", "http://prefix/FOO", "404"},
			{"the longest prefix gets requests for itself", "http://prefix/aaa/bbb", "aaa-bbb"},
			{"the longest prefix gets requests for what is below it", "http://prefix/aaa/bbb/ccc", "aaa-bbb"},
			{"a shorter prefix gets the other requests", "http://prefix/aaa/ccc", "aaa"},
			{"a prefix matches whole elements only", "http://prefix/aaaccc", "404"},
			{"a prefix matches with a slash behind it, beside longer ones", "http://prefix/aaa/", "aaa"},
			{"an exact path comes before the same prefix", "http://mixed/foo", "foo-exact"},
			{"a prefix with a slash at its end matches without it", "http://slash/aaa/bbb", "aaa-bbb-slash"},
			{"a prefix with a slash at its end matches with it", "http://slash/aaa/bbb/", "aaa-bbb-slash"},
			{"an exact path with a slash at its end does not match without it", "http://slash/foo", "404"},
		}},
	} {
		t.Run(feature, func(t *testing.T) {
			w := newWorld(t)
			served := map[string]bool{}
			for _, r := range c.rules {
				if service := strings.Fields(r)[3]; !served[service] {
					served[service] = true
					w.serve(service, 1)
				}
			}
			i := newIngress("rules", "minato", c.rules...)
			if feature == "hosts" {
				chain, key, err := cert.GenerateSelfSignedCertKey("foo.bar.com", nil, nil)
				if err != nil {
					t.Fatal(err)
				}
				w.add(&corev1.Secret{ObjectMeta: object("certificate"), Type: corev1.SecretTypeTLS,
					Data: map[string][]byte{corev1.TLSCertKey: chain, corev1.TLSPrivateKeyKey: key}})
				i.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{"foo.bar.com"}, SecretName: "certificate"}}
				i.Spec.Rules[1].HTTP.Paths[0].Backend.Service.Port = networkingv1.ServiceBackendPort{Name: "http"}
			}
			w.add(i)
			w.exposed("rules")
			for _, s := range c.scenarios {
				t.Run(s[0], func(t *testing.T) {
					response, body := w.send("GET", s[1])
					got := strings.Fields(body)[0]
					if got != s[2] || got != "404" && response.StatusCode != 200 {
						t.Errorf("%s is answered by %d %s, want %s", s[1], response.StatusCode, body, s[2])
					}
					host := response.Request.URL.Hostname()
					if got != "404" && !strings.Contains(body, " "+host+"/") {
						t.Errorf("the backend does not see host %s: %s", host, body)
					}
					if response.TLS != nil {
						if err := response.TLS.PeerCertificates[0].VerifyHostname(host); err != nil {
							t.Error(err)
						}
					}
				})
			}
		})
	}
}

func TestWithoutRulesTheDefaultBackendGetsAllRequests(t *testing.T) {
	w := newWorld(t)
	w.serve("echo", 1)
	i := newIngress("default", "minato")
	i.Spec.DefaultBackend = backend("echo")
	w.add(i)
	w.exposed("default")
	for _, c := range [][3]string{{"GET", "my-host", "/"}, {"GET", "my-host", "/sub-path"}, {"POST", "some-host", "/"},
		{"PUT", nodeAddr, "/resource"}, {"DELETE", "some-host", "/resource"}, {"PATCH", "my-host", "/resource"}} {
		response, body := w.send(c[0], "http://"+c[1]+c[2])
		want := fmt.Sprintf("echo 10.244.1.1: %s %s%s HTTP/1.1 Go-http-client/1.1", c[0], c[1], c[2])
		if response.StatusCode != 200 || response.Proto != "HTTP/1.1" || body != want {
			t.Errorf("%v: %s %d %q, want %q", c, response.Proto, response.StatusCode, body, want)
		}
		for _, name := range []string{"Content-Length", "Content-Type", "Date", "Server"} {
			if response.Header.Get(name) == "" {
				t.Errorf("%v: the response has no header %s: %v", c, name, response.Header)
			}
		}
	}
}

func TestAllPodsOfAServiceGetRequests(t *testing.T) {
	w := newWorld(t)
	w.serve("echo", 10)
	i := newIngress("balanced", "minato")
	i.Spec.DefaultBackend = backend("echo")
	w.add(i)
	w.exposed("balanced")
	pods := map[string]bool{}
	for n := 0; n < 1000 && len(pods) < 10; n++ { // of the suite's 100 requests, a pod gets none once in 4,000 runs
		response, body := w.send("GET", "http://load-balancing")
		if response.StatusCode != 200 {
			t.Fatalf("%d %s", response.StatusCode, body)
		}
		pods[strings.Fields(body)[1]] = true
	}
	if len(pods) != 10 {
		t.Errorf("only %d of 10 pods get requests", len(pods))
	}
}

func TestAnIngressOfAnUnknownClassGetsNoAddressAndNoRequests(t *testing.T) {
	w := newWorld(t)
	w.serve("echo", 1)
	w.add(newIngress("foreign", "unknown", "ingress-class Prefix / echo"))
	w.add(newIngress("ours", "minato", "other Prefix / echo"))
	w.exposed("ours") // the status of all Ingresses is written together
	if got := w.addresses("foreign"); len(got) > 0 {
		t.Errorf("its status has addresses %v", got)
	}
	if response, body := w.send("GET", "http://ingress-class"); response.StatusCode != 404 {
		t.Errorf("%d %s", response.StatusCode, body)
	}
}
