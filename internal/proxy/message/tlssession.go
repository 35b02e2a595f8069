package message

import (
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"
	"time"

	"minato/internal/model"
)

// TLSSession is the result of the TLS handshake with a client.
type TLSSession struct {
	Version, CipherSuite uint16
	Curve                tls.CurveID
	Resumed              bool
	CertRequested        bool                // the client was asked for a certificate
	PeerCertificates     []*x509.Certificate // that it has sent, its own first; the handshake has not verified them
	// Verdict is the last one about Certificates. The requests of a connection with HTTP/2 share it.
	Verdict atomic.Pointer[CertVerdict]
}

// CertVerdict is the result of verifying a client's certificate. It is immutable.
type CertVerdict struct {
	ClientAuth      *model.ClientAuth
	VerifiedAt      time.Time
	Failure         string // empty: the certificate is valid
	Subject, Issuer string
}
