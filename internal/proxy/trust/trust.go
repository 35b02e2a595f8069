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

func (e VerifyError) Error() string { return string(e) }

const (
	errSelfSigned      VerifyError = "self-signed certificate"
	errUnknownRoot     VerifyError = "self-signed certificate in certificate chain"
	errUnknownIssuer   VerifyError = "unable to verify the first certificate"
	errIncompleteChain VerifyError = "unable to get local issuer certificate"
	errExpired         VerifyError = "certificate has expired"
	errNotYetValid     VerifyError = "certificate is not yet valid"
	errWrongPurpose    VerifyError = "unsuitable certificate purpose"
	errRevoked         VerifyError = "certificate revoked"
	errMissingCRL      VerifyError = "unable to get certificate CRL"
	errExpiredCRL      VerifyError = "CRL has expired"
	errRejected        VerifyError = "certificate rejected"
)

// IsUnknownCA reports whether the only fault of a certificate is that no known CA has signed it.
func (e VerifyError) IsUnknownCA() bool {
	return e == errSelfSigned || e == errUnknownRoot || e == errUnknownIssuer || e == errIncompleteChain
}

// VerifyClient verifies the certificates that a client has sent, its own first. The result is empty if they are valid.
func VerifyClient(certs []*x509.Certificate, auth *model.ClientAuth, now time.Time) VerifyError {
	chains, failure := buildChains(certs, auth.CAs, auth.VerifyDepth, x509.ExtKeyUsageClientAuth, now)
	for _, chain := range chains {
		failure = checkRevocations(chain, auth.CAs.Revocations, now)
		if failure == "" || failure == errRevoked {
			break
		}
	}
	return failure
}

// VerifyBackend verifies the certificates that a backend has sent, its own first.
func VerifyBackend(certs []*x509.Certificate, settings model.BackendTLS, now time.Time) error {
	if _, failure := buildChains(certs, settings.CAs, settings.VerifyDepth, x509.ExtKeyUsageServerAuth, now); failure != "" {
		return failure
	}
	leaf := certs[0]
	if len(leaf.DNSNames) == 0 { // crypto/x509 no longer reads the common name
		return (&x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}, IPAddresses: leaf.IPAddresses}).
			VerifyHostname(settings.ServerName)
	}
	return leaf.VerifyHostname(settings.ServerName)
}

// buildChains returns the chains from a certificate to a root, or why there is none.
func buildChains(certs []*x509.Certificate, cas *model.CABundle, maxDepth int, purpose x509.ExtKeyUsage,
	now time.Time) ([][]*x509.Certificate, VerifyError) {
	leaf := certs[0]
	switch {
	case cas == nil:
		return nil, errRejected
	case now.After(leaf.NotAfter):
		return nil, errExpired
	case now.Before(leaf.NotBefore):
		return nil, errNotYetValid
	case len(leaf.ExtKeyUsage)+len(leaf.UnknownExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, purpose),
		purpose == x509.ExtKeyUsageClientAuth && leaf.KeyUsage != 0 &&
			leaf.KeyUsage&(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) == 0:
		return nil, errWrongPurpose
	case cas.Roots == nil: // crypto/x509 would use those of the system
		return nil, unknownCAError(certs)
	}

	options := x509.VerifyOptions{
		Roots:         cas.Roots,
		Intermediates: x509.NewCertPool(),
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{purpose},
	}

	for _, c := range slices.Concat(cas.Intermediates, certs[1:]) {
		options.Intermediates.AddCert(c)
	}

	chains, err := leaf.Verify(options)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return nil, unknownCAError(certs)
	} else if err != nil {
		return nil, errRejected
	}

	// Neither the certificate itself nor the root counts for the depth.
	chains = slices.DeleteFunc(chains, func(c []*x509.Certificate) bool { return len(c)-2 > maxDepth })
	if len(chains) == 0 {
		return nil, errIncompleteChain // OpenSSL stops looking for the root
	}
	return chains, ""
}

func unknownCAError(certs []*x509.Certificate) VerifyError {
	last := certs[len(certs)-1]
	switch root := bytes.Equal(last.RawIssuer, last.RawSubject); {
	case root && len(certs) == 1:
		return errSelfSigned
	case root:
		return errUnknownRoot
	case len(certs) == 1:
		return errUnknownIssuer
	}
	return errIncompleteChain
}

// checkRevocations looks up each certificate of a chain. If there is any list, each CA needs one that is current.
func checkRevocations(chain []*x509.Certificate, crls []*x509.RevocationList, now time.Time) VerifyError {
	if len(crls) == 0 {
		return ""
	}

	for n, c := range chain[:max(1, len(chain)-1)] {
		issuer := chain[min(n+1, len(chain)-1)]
		failure := errMissingCRL
		names := func(e x509.RevocationListEntry) bool { return e.SerialNumber.Cmp(c.SerialNumber) == 0 }
		for _, list := range crls {
			switch {
			case !bytes.Equal(list.RawIssuer, issuer.RawSubject) || list.CheckSignatureFrom(issuer) != nil:
			case slices.ContainsFunc(list.RevokedCertificateEntries, names):
				return errRevoked
			case !now.Before(list.ThisUpdate) && (list.NextUpdate.IsZero() || !now.After(list.NextUpdate)):
				failure = ""
			case failure != "":
				failure = errExpiredCRL
			}
		}

		if failure != "" {
			return failure
		}
	}
	return ""
}
