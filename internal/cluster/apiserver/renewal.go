package apiserver

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	kubeletclient "k8s.io/kubernetes/pkg/kubelet/client"

	"minato/internal/cluster/apiserver/pki"
)

// runCertRenewal keeps all certificates valid until ctx ends. It polls, because a timer would miss a suspend or a jump
// of the clock.
func (s *Server) runCertRenewal(ctx context.Context) {
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}

		renewed, err := s.pki.Renew()
		if renewed {
			s.servingCert.notify()
			s.cfg.Log.Info("renewed certificates")
		}

		// The proxy certificate needs no notification, because the aggregator watches its file.
		_, proxyErr := s.proxyPKI.Renew()
		err = errors.Join(err, proxyErr)
		// Log only the first of a series of failures.
		if err != nil && !failing {
			s.cfg.Log.Error("cannot renew certificates", "error", err)
		}
		failing = err != nil
	}
}

// CheckCertificates returns an error if a certificate is unusable now, and a warning if an authority expires soon.
func (c *Credentials) CheckCertificates() (warning string, err error) {
	if warning, err = c.pki.Check(); warning != "" || err != nil {
		return warning, err
	}
	return c.proxyPKI.Check()
}

// servingCertificate gives upstream's servers the newest certificate of the API.
type servingCertificate struct {
	pki       *pki.Authority
	mu        sync.Mutex
	listeners []dynamiccertificates.Listener
}

func (*servingCertificate) Name() string { return "apiserver" }

func (c *servingCertificate) CurrentCertKeyContent() (cert, key []byte) {
	pair, _ := c.pki.CurrentCert(c.Name())
	return pair.CertPEM, pair.KeyPEM
}

func (c *servingCertificate) AddListener(l dynamiccertificates.Listener) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.listeners = append(c.listeners, l)
}

func (c *servingCertificate) notify() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.listeners {
		l.Enqueue()
	}
}

// renewingTransport sends requests with the newest client certificate. After a renewal, it opens new connections,
// because the API rejects requests on a connection whose certificate has expired. Unlike client-go's own rotation, it
// lets running requests finish.
type renewingTransport struct {
	pki      *pki.Authority
	certName string
	dial     utilnet.DialFunc
	tls      *tls.Config

	mu        sync.Mutex
	cert      *tls.Certificate
	transport *http.Transport
}

func (t *renewingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	return t.WrappedRoundTripper().RoundTrip(r)
}

// WrappedRoundTripper returns the transport for the newest certificate, and creates a new transport after a renewal.
// Upstream's proxies also call this method, to get the dialer and the TLS settings for exec and port-forward.
func (t *renewingTransport) WrappedRoundTripper() http.RoundTripper {
	t.mu.Lock()
	defer t.mu.Unlock()

	if _, cert := t.pki.CurrentCert(t.certName); cert != t.cert {
		if t.transport != nil {
			t.transport.CloseIdleConnections()
		}

		config := t.tls.Clone()
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }
		t.cert = cert
		t.transport = utilnet.SetTransportDefaults(&http.Transport{
			DialContext:         t.dial,
			TLSClientConfig:     config,
			Proxy:               http.ProxyURL(nil),
			MaxIdleConnsPerHost: 25,
			DisableCompression:  true,
		})
	}
	return t.transport
}

func verifyingTLSConfig(roots *x509.CertPool, serverName string) *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: serverName}
}

// kubeletConnections connects the API to kubelets. It replaces upstream's transports, which would cut all log streams
// and exec sessions when the client certificate is renewed.
type kubeletConnections struct {
	kubeletclient.ConnectionInfoGetter
	secure, insecure http.RoundTripper
}

func (c *Credentials) kubeletConnections(dial utilnet.DialFunc) kubeletConnections {
	return kubeletConnections{
		secure: &renewingTransport{
			pki:      c.pki,
			certName: "client-kubelet",
			dial:     dial,
			tls:      verifyingTLSConfig(c.pki.CertPool(), ""),
		},
		insecure: &renewingTransport{pki: c.pki, certName: "client-kubelet", dial: dial, tls: insecureTLS()},
	}
}

func (k kubeletConnections) GetConnectionInfo(ctx context.Context,
	node types.NodeName) (*kubeletclient.ConnectionInfo, error) {
	info, err := k.ConnectionInfoGetter.GetConnectionInfo(ctx, node)
	if err == nil {
		info.Transport = k.secure
		info.InsecureSkipTLSVerifyTransport = k.insecure
	}
	return info, err
}
