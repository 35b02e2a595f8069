package message

import (
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"
	"time"

	"minato/internal/model"
)

// Session is the result of the TLS handshake with a client.
type Session struct {
	Version, Suite uint16
	Curve          tls.CurveID
	Resumed        bool
	Asked          bool                // the client was asked for a certificate
	Certificates   []*x509.Certificate // that it has sent, its own first; the handshake has not verified them
	// Verdict is the last one about Certificates. The requests of a connection with HTTP/2 share it.
	Verdict atomic.Pointer[Verdict]
}

// Verdict is the result of verifying a client's certificate. It is immutable.
type Verdict struct {
	By              *model.ClientAuth
	At              time.Time
	Failure         string // empty: the certificate is valid
	Subject, Issuer string
}
