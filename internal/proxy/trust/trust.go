// Package trust verifies the certificates of the clients and backends of Ingresses. It decides as OpenSSL does in
// nginx, and has the same words for the result, because backends read them.
package trust

import (
	"bytes"
	"crypto/x509"
	"errors"
	"slices"
	"time"

	"minato/internal/model"
)

// Failure says why a certificate is not valid.
type Failure string

func (f Failure) Error() string { return string(f) }

const (
	selfSigned     Failure = "self-signed certificate"
	unknownRoot    Failure = "self-signed certificate in certificate chain"
	unknownIssuer  Failure = "unable to verify the first certificate"
	incomplete     Failure = "unable to get local issuer certificate"
	expired        Failure = "certificate has expired"
	early          Failure = "certificate is not yet valid"
	wrongPurpose   Failure = "unsuitable certificate purpose"
	revoked        Failure = "certificate revoked"
	noRevocations  Failure = "unable to get certificate CRL"
	oldRevocations Failure = "CRL has expired"
	rejected       Failure = "certificate rejected"
)

// UnknownCA reports whether the only fault of a certificate is that no known CA has signed it.
func (f Failure) UnknownCA() bool {
	return f == selfSigned || f == unknownRoot || f == unknownIssuer || f == incomplete
}

// Client verifies the certificates that a client has sent, its own first. The result is empty if they are valid.
func Client(sent []*x509.Certificate, a *model.ClientAuth, now time.Time) Failure {
	chains, failure := chainsOf(sent, a.Authorities, a.Depth, x509.ExtKeyUsageClientAuth, now)
	for _, chain := range chains {
		if failure = checkRevocations(chain, a.Authorities.Revocations, now); failure == "" || failure == revoked {
			break
		}
	}
	return failure
}

// Backend verifies the certificates that a backend has sent, its own first.
func Backend(sent []*x509.Certificate, b model.BackendTLS, now time.Time) error {
	if _, failure := chainsOf(sent, b.Authorities, b.Depth, x509.ExtKeyUsageServerAuth, now); failure != "" {
		return failure
	}
	leaf := sent[0]
	if len(leaf.DNSNames) == 0 { // crypto/x509 no longer reads the common name
		return (&x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}, IPAddresses: leaf.IPAddresses}).
			VerifyHostname(b.Name)
	}
	return leaf.VerifyHostname(b.Name)
}

// chainsOf returns the chains from a certificate to a root, or why there is none.
func chainsOf(sent []*x509.Certificate, cas *model.Authorities, depth int, purpose x509.ExtKeyUsage,
	now time.Time) ([][]*x509.Certificate, Failure) {
	leaf := sent[0]
	switch {
	case cas == nil:
		return nil, rejected
	case now.After(leaf.NotAfter):
		return nil, expired
	case now.Before(leaf.NotBefore):
		return nil, early
	case len(leaf.ExtKeyUsage)+len(leaf.UnknownExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, purpose),
		purpose == x509.ExtKeyUsageClientAuth && leaf.KeyUsage != 0 &&
			leaf.KeyUsage&(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) == 0:
		return nil, wrongPurpose
	case cas.Roots == nil: // crypto/x509 would use those of the system
		return nil, whyUnknown(sent)
	}
	options := x509.VerifyOptions{Roots: cas.Roots, Intermediates: x509.NewCertPool(), CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{purpose}}
	for _, c := range slices.Concat(cas.Intermediates, sent[1:]) {
		options.Intermediates.AddCert(c)
	}
	chains, err := leaf.Verify(options)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return nil, whyUnknown(sent)
	} else if err != nil {
		return nil, rejected
	}
	// Neither the certificate itself nor the root counts for the depth.
	if chains = slices.DeleteFunc(chains, func(c []*x509.Certificate) bool { return len(c)-2 > depth }); len(chains) == 0 {
		return nil, incomplete // OpenSSL stops looking for the root
	}
	return chains, ""
}

func whyUnknown(sent []*x509.Certificate) Failure {
	last := sent[len(sent)-1]
	switch root := bytes.Equal(last.RawIssuer, last.RawSubject); {
	case root && len(sent) == 1:
		return selfSigned
	case root:
		return unknownRoot
	case len(sent) == 1:
		return unknownIssuer
	}
	return incomplete
}

// checkRevocations looks up each certificate of a chain. If there is any list, each CA needs one that is current.
func checkRevocations(chain []*x509.Certificate, lists []*x509.RevocationList, now time.Time) Failure {
	if len(lists) == 0 {
		return ""
	}
	for n, c := range chain[:max(1, len(chain)-1)] {
		issuer, failure := chain[min(n+1, len(chain)-1)], noRevocations
		names := func(e x509.RevocationListEntry) bool { return e.SerialNumber.Cmp(c.SerialNumber) == 0 }
		for _, list := range lists {
			switch {
			case !bytes.Equal(list.RawIssuer, issuer.RawSubject) || list.CheckSignatureFrom(issuer) != nil:
			case slices.ContainsFunc(list.RevokedCertificateEntries, names):
				return revoked
			case !now.Before(list.ThisUpdate) && (list.NextUpdate.IsZero() || !now.After(list.NextUpdate)):
				failure = ""
			case failure != "":
				failure = oldRevocations
			}
		}
		if failure != "" {
			return failure
		}
	}
	return ""
}
