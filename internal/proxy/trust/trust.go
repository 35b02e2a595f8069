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

// VerifyError says why a certificate is not valid.
type VerifyError string

func (f VerifyError) Error() string { return string(f) }

const (
	selfSigned     VerifyError = "self-signed certificate"
	unknownRoot    VerifyError = "self-signed certificate in certificate chain"
	unknownIssuer  VerifyError = "unable to verify the first certificate"
	incomplete     VerifyError = "unable to get local issuer certificate"
	expired        VerifyError = "certificate has expired"
	early          VerifyError = "certificate is not yet valid"
	wrongPurpose   VerifyError = "unsuitable certificate purpose"
	revoked        VerifyError = "certificate revoked"
	noRevocations  VerifyError = "unable to get certificate CRL"
	oldRevocations VerifyError = "CRL has expired"
	rejected       VerifyError = "certificate rejected"
)

// IsUnknownCA reports whether the only fault of a certificate is that no known CA has signed it.
func (f VerifyError) IsUnknownCA() bool {
	return f == selfSigned || f == unknownRoot || f == unknownIssuer || f == incomplete
}

// VerifyClient verifies the certificates that a client has sent, its own first. The result is empty if they are valid.
func VerifyClient(sent []*x509.Certificate, a *model.ClientAuth, now time.Time) VerifyError {
	chains, failure := chainsOf(sent, a.CAs, a.VerifyDepth, x509.ExtKeyUsageClientAuth, now)
	for _, chain := range chains {
		failure = checkRevocations(chain, a.CAs.Revocations, now)
		if failure == "" || failure == revoked {
			break
		}
	}
	return failure
}

// VerifyBackend verifies the certificates that a backend has sent, its own first.
func VerifyBackend(sent []*x509.Certificate, b model.BackendTLS, now time.Time) error {
	if _, failure := chainsOf(sent, b.CAs, b.VerifyDepth, x509.ExtKeyUsageServerAuth, now); failure != "" {
		return failure
	}
	leaf := sent[0]
	if len(leaf.DNSNames) == 0 { // crypto/x509 no longer reads the common name
		return (&x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}, IPAddresses: leaf.IPAddresses}).
			VerifyHostname(b.ServerName)
	}
	return leaf.VerifyHostname(b.ServerName)
}

// chainsOf returns the chains from a certificate to a root, or why there is none.
func chainsOf(sent []*x509.Certificate, cas *model.CABundle, depth int, purpose x509.ExtKeyUsage,
	now time.Time) ([][]*x509.Certificate, VerifyError) {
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

	options := x509.VerifyOptions{
		Roots:         cas.Roots,
		Intermediates: x509.NewCertPool(),
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{purpose},
	}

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
	chains = slices.DeleteFunc(chains, func(c []*x509.Certificate) bool { return len(c)-2 > depth })
	if len(chains) == 0 {
		return nil, incomplete // OpenSSL stops looking for the root
	}
	return chains, ""
}

func whyUnknown(sent []*x509.Certificate) VerifyError {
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
func checkRevocations(chain []*x509.Certificate, lists []*x509.RevocationList, now time.Time) VerifyError {
	if len(lists) == 0 {
		return ""
	}

	for n, c := range chain[:max(1, len(chain)-1)] {
		issuer := chain[min(n+1, len(chain)-1)]
		failure := noRevocations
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
