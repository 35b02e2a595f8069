package proxy

import (
	"crypto/tls"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy/proxytest"
)

// device is a backend for HTTPS.
func device(t *testing.T, c *model.Certificate) string {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.TLS = &tls.Config{Certificates: []tls.Certificate{keyPair(c)}}
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func policyForA(options string) string {
	return object("BackendTLSPolicy", "p", `targetRefs: [{group: "", kind: Service, name: a}], options: {`+options+
		"}, validation: {hostname: nas.test, "+caRefs+"}")
}

func TestAPolicyPinsTheCertificateOfADevice(t *testing.T) {
	own, _ := newCertificate(t)
	other, _ := newCertificate(t)
	posing := &model.Certificate{Chain: [][]byte{other.Chain[0], own.Chain[0]}, Key: other.Key}
	for _, c := range []struct {
		shown     *model.Certificate
		pin, want string
	}{{own, "true", "404"}, {other, "true", "502"}, {posing, "true", "502"}, {own, "false", "502"}, {own, "yes", "500"}} {
		s := startRoutes(t, to("a"), serviceAt("a", device(t, c.shown)), trusting(own),
			policyForA("minato.io/pin-certificate: '"+c.pin+"'"))
		client := s.client(false, nil)
		begins(t, c.pin, do(t, client, http.MethodGet, "http://x/", nil), c.want)
		s.stop()
	}
}

func TestOnlyTheOperatorLearnsTheCauseOfError502(t *testing.T) {
	nameless, _ := newCertificate(t)
	stranger, _ := newCertificate(t, "nas.test")
	verified, banner := trusting(nameless)+policyForA(""), []string{"SSH-2.0-secret\r\n\r\n"}
	for want, objects := range map[string]string{
		"port of the backend is closed.*127.0.0.1": serviceAt("a", nobody(t)),
		"handshake.*unknown authority":             serviceAt("a", device(t, stranger)) + verified,
		"common name.*minato.io/pin-certificate":   serviceAt("a", device(t, nameless)) + verified,
		"does not speak TLS":                       serviceAt("a", saying(t, "plain")) + verified,
		"no valid response":                        serviceAt("a", proxytest.StartScriptedBackend(t, banner, banner, banner)),
	} {
		t.Run(want, func(t *testing.T) {
			var log strings.Builder
			reports, target := make(chan model.BackendFailure, 3), freeTarget(t)
			s := startSite(t, func(c *Config) {
				c.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
				c.OnBackendFailure = func(f model.BackendFailure) { reports <- f }
			})
			s.open(target, objects, gatewayAt("g", 80, target, plainListener), routeTo("g", "HTTPRoute", "r", to("a")))
			for range cap(reports) {
				const page = "502 502 Bad Gateway\nThe backend could not be reached, or its answer was not HTTP.\n"
				if got := s.get("http://x/"); got != page {
					t.Errorf("the visitor gets %q", got)
				}
			}
			s.stop()
			cause := regexp.MustCompile(want)
			if len(reports) != 1 || strings.Count(log.String(), "\n") != 1 || !cause.MatchString(log.String()) {
				t.Fatalf("got %d reports, and the log %q", len(reports), &log)
			}
			if f := <-reports; !cause.MatchString(f.Text) || strings.Contains(f.Text, "secret") || f.Route.Name != "r" ||
				!f.Backend.IsValid() {
				t.Errorf("got %+v", f)
			}
		})
	}
}
