package apiserver

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/warning"
)

const (
	minLifetimeForWarning = 90 * 24 * time.Hour // short-lived certificates are meant to expire
	expiringClientTTL     = 24 * time.Hour      // how long a client is remembered after its last request
	maxExpiringClients    = 20
)

// expiringClients tracks the client certificates that are in use and expire soon, such as those in copies of the
// kubeconfig, which minato cannot renew. minato cannot tell when a user has replaced such a certificate, so it forgets
// certificates that are no longer used.
type expiringClients struct {
	warnBefore time.Duration // how long before the expiry the warnings start

	mu       sync.Mutex
	bySerial map[string]expiringClient
}

type expiringClient struct {
	warning  string
	lastSeen time.Time
}

// wrapAuthenticator wraps the authenticator of client certificates. If a certificate expires soon, the wrapper
// remembers it, and adds a warning to the response, which kubectl prints.
func (e *expiringClients) wrapAuthenticator(certificates authenticator.Request) authenticator.Request {
	return authenticator.RequestFunc(func(r *http.Request) (*authenticator.Response, bool, error) {
		response, ok, err := certificates.AuthenticateRequest(r)
		if !ok {
			return response, ok, err
		}

		// Warn only about long-lived certificates, and at the earliest in the last quarter of their lifetime.
		cert := r.TLS.PeerCertificates[0]
		lifetime := cert.NotAfter.Sub(cert.NotBefore)
		if lifetime >= minLifetimeForWarning && time.Until(cert.NotAfter) < min(e.warnBefore, lifetime/4) {
			advice := "request a new certificate"
			if cert.Subject.CommonName == adminUser {
				advice = "copy the cluster's kubeconfig again"
			}

			text := fmt.Sprintf("the client certificate of %q expires on %s; %s", cert.Subject.CommonName,
				cert.NotAfter.UTC().Format(time.DateOnly), advice)
			warning.AddWarning(r.Context(), "", text)

			from, _, _ := net.SplitHostPort(r.RemoteAddr)
			e.remember(cert.SerialNumber.String(), text+" (last used from "+from+")")
		}
		return response, ok, err
	})
}

func (e *expiringClients) remember(serial, text string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.bySerial == nil {
		e.bySerial = map[string]expiringClient{}
	}
	if _, known := e.bySerial[serial]; known || len(e.bySerial) < maxExpiringClients {
		e.bySerial[serial] = expiringClient{text, time.Now()}
	}
}

// ClientExpiryWarnings returns a warning for each client certificate that was used during the last day and expires
// soon.
func (c *Credentials) ClientExpiryWarnings() (warnings []string) {
	e := c.expiringClients
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.bySerial, func(_ string, c expiringClient) bool {
		return time.Since(c.lastSeen) > expiringClientTTL
	})
	for _, client := range e.bySerial {
		warnings = append(warnings, client.warning)
	}
	slices.Sort(warnings)
	return slices.Compact(warnings)
}
