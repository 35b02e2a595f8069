//go:build linux

package ingress_test

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// annotated takes names and values in turns.
func annotated(i *networkingv1.Ingress, annotations ...string) *networkingv1.Ingress {
	i.Annotations = map[string]string{}
	for n := 0; n < len(annotations); n += 2 {
		i.Annotations[nginx.AnnotationPrefix+annotations[n]] = annotations[n+1]
	}
	return i
}

// status sends one request over plain HTTP, and follows no redirect.
func (w *world) status(url, userAgent string) int {
	w.t.Helper()
	request, err := http.NewRequestWithContext(w.t.Context(), http.MethodGet, url, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	request.Header.Set("User-Agent", userAgent)
	transport := http.Transport{DisableKeepAlives: true, ResponseHeaderTimeout: wait,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return w.node.DialContext(ctx, network, nodeAddr+":80")
		}}
	response, err := transport.RoundTrip(request)
	if err != nil {
		w.t.Fatal(err)
	}
	response.Body.Close()
	return response.StatusCode
}

func TestWhatIngressNginxProtectsStaysProtected(t *testing.T) {
	const acme, everybody = "/.well-known/acme-challenge/", "0.0.0.0/0"
	w := newWorldWith(t, model.IngressPolicy{TakeOverClass: "nginx,inner"},
		&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"},
			Data: map[string]string{"whitelist-source-range": "192.0.2.0/24", "block-user-agents": `~*bot\b, "Bad Client"`}},
		&corev1.Secret{ObjectMeta: object("users"), Data: map[string][]byte{"auth": []byte("ada:{PLAIN}secret")}},
		newIngress("office", "inner", "office.test Prefix / web"),
		annotated(newIngress("site", "nginx", "site.test Prefix / web"), "server-alias", "alias.test",
			"allowlist-source-range", everybody),
		annotated(newIngress("admin", "nginx", "site.test Prefix /admin web", "site.test Prefix "+acme+" web"),
			"auth-type", "basic", "auth-secret", "users", "allowlist-source-range", everybody, "app-root", "/start"),
		annotated(newIngress("metrics", "nginx", "site.test Prefix /metrics web"), "configuration-snippet", "return 403;"))
	w.exposed("site")
	w.serve("web", 1)
	for deadline := time.Now().Add(wait); w.status("http://site.test/page", "curl") != 200; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the backend gets no requests")
		}
	}
	for _, c := range []struct {
		url, userAgent string
		want           int
	}{
		{"office.test/", "curl", 404}, {"alias.test/page", "curl", 200}, {"alias.test/admin/x", "curl", 401},
		{"alias.test/", "curl", 302}, {"alias.test/metrics%2Fx", "curl", 403}, {"site.test" + acme + "token", "curl", 200},
		{"site.test" + acme + "../../admin", "curl", 401}, {"site.test/page", "SomeBot/1", 403},
		{"site.test/page", "bad client", 403}, {"site.test/page", "bad client 2", 200},
	} {
		if got := w.status("http://"+c.url, c.userAgent); got != c.want {
			t.Errorf("%s for %s: %d, want %d", c.url, c.userAgent, got, c.want)
		}
	}
}
