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
	PeerCertificates     []*x509.Certificate // leaf first; not verified by the handshake
	// Verdict caches the latest verification of PeerCertificates. All requests on an HTTP/2 connection share it.
	Verdict atomic.Pointer[CertVerdict]
}

// CertVerdict is the result of verifying a client's certificate. It is immutable.
type CertVerdict struct {
	ClientAuth      *model.ClientAuth
	VerifiedAt      time.Time
	Failure         string // empty: the certificate is valid
	Subject, Issuer string
}
