// Package trust verifies the TLS certificates of Ingress clients and backends. It follows the rules of OpenSSL as nginx
// uses it, and returns OpenSSL's error messages, because backends read them.
package trust

import (
	"bytes"
	"crypto/x509"
	"errors"
	"slices"
	"time"

	"minato/internal/model"
)

// VerifyError is OpenSSL's message for why a certificate is invalid. The empty value means that it is valid.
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

// VerifyClient verifies the certificate chain that a client presented, leaf first. It returns "" if the chain is valid.
func VerifyClient(certs []*x509.Certificate, auth *model.ClientAuth, now time.Time) VerifyError {
	chains, failure := buildChains(certs, auth.CAs, auth.VerifyDepth, x509.ExtKeyUsageClientAuth, now)
	// Use the first chain that passes the revocation check. A revoked certificate ends the search at once.
	for _, chain := range chains {
		failure = checkRevocations(chain, auth.CAs.Revocations, now)
		if failure == "" || failure == errRevoked {
			break
		}
	}
	return failure
}

// VerifyBackend verifies the certificate chain that a backend presented, leaf first, and the host name in the leaf.
func VerifyBackend(certs []*x509.Certificate, settings model.BackendTLS, now time.Time) error {
	_, failure := buildChains(certs, settings.CAs, settings.VerifyDepth, x509.ExtKeyUsageServerAuth, now)
	if failure != "" {
		return failure
	}

	leaf := certs[0]
	if len(leaf.DNSNames) == 0 {
		// crypto/x509 no longer falls back to the common name, so present it as a DNS name.
		leaf = &x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}, IPAddresses: leaf.IPAddresses}
	}
	return leaf.VerifyHostname(settings.ServerName)
}

// buildChains returns the valid chains from the leaf, certs[0], to a root in cas, or the reason why there is none.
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
	case !allowsPurpose(leaf, purpose):
		return nil, errWrongPurpose
	case cas.Roots == nil: // crypto/x509 would fall back to the system roots
		return nil, unknownCAError(certs)
	}

	options := x509.VerifyOptions{
		Roots:         cas.Roots,
		Intermediates: x509.NewCertPool(),
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{purpose},
	}
	for _, cert := range slices.Concat(cas.Intermediates, certs[1:]) {
		options.Intermediates.AddCert(cert)
	}

	chains, err := leaf.Verify(options)
	if _, unknownCA := errors.AsType[x509.UnknownAuthorityError](err); unknownCA {
		return nil, unknownCAError(certs)
	}
	if err != nil {
		return nil, errRejected
	}

	// The depth counts only intermediates, not the leaf or the root.
	chains = slices.DeleteFunc(chains, func(chain []*x509.Certificate) bool { return len(chain)-2 > maxDepth })
	if len(chains) == 0 {
		return nil, errIncompleteChain // OpenSSL stops looking for the root at the maximum depth
	}
	return chains, ""
}

// allowsPurpose reports whether the key usage extensions of cert permit purpose. A missing extension restricts nothing.
func allowsPurpose(cert *x509.Certificate, purpose x509.ExtKeyUsage) bool {
	hasExtKeyUsage := len(cert.ExtKeyUsage)+len(cert.UnknownExtKeyUsage) > 0
	if hasExtKeyUsage && !slices.Contains(cert.ExtKeyUsage, purpose) {
		return false
	}
	if purpose == x509.ExtKeyUsageClientAuth && cert.KeyUsage != 0 {
		return cert.KeyUsage&(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) != 0
	}
	return true
}

// unknownCAError returns the error that OpenSSL reports for a chain that does not lead to a trusted root.
func unknownCAError(certs []*x509.Certificate) VerifyError {
	last := certs[len(certs)-1]
	endsInRoot := bytes.Equal(last.RawIssuer, last.RawSubject)
	switch {
	case endsInRoot && len(certs) == 1:
		return errSelfSigned
	case endsInRoot:
		return errUnknownRoot
	case len(certs) == 1:
		return errUnknownIssuer
	}
	return errIncompleteChain
}

// checkRevocations checks the certificates of a chain against the revocation lists (CRLs). If any CRL is configured,
// every CA in the chain must have a current one.
func checkRevocations(chain []*x509.Certificate, crls []*x509.RevocationList, now time.Time) VerifyError {
	if len(crls) == 0 {
		return ""
	}

	// Check each certificate against the next one in the chain, which is its issuer. The root has no issuer and is
	// skipped, unless it is the whole chain: then it counts as its own issuer.
	rootIndex := len(chain) - 1
	toCheck := chain[:max(1, rootIndex)]
	for i, cert := range toCheck {
		issuer := chain[min(i+1, rootIndex)]
		if failure := checkRevocation(cert, issuer, crls, now); failure != "" {
			return failure
		}
		// Check each certificate against its issuer, the next one in the chain. The root is checked only if it is the whole
		// chain, and then against itself.
	}
	return ""
}

// checkRevocation returns "" if issuer has signed a current CRL, and none of its CRLs lists cert.
func checkRevocation(cert, issuer *x509.Certificate, crls []*x509.RevocationList, now time.Time) VerifyError {
	matchesCert := func(e x509.RevocationListEntry) bool { return e.SerialNumber.Cmp(cert.SerialNumber) == 0 }

	failure := errMissingCRL
	for _, crl := range crls {
		if !bytes.Equal(crl.RawIssuer, issuer.RawSubject) || crl.CheckSignatureFrom(issuer) != nil {
			continue
		}
		if slices.ContainsFunc(crl.RevokedCertificateEntries, matchesCert) {
			return errRevoked
		}

		// One current CRL is enough, so an outdated one does not undo an earlier success.
		isCurrent := !now.Before(crl.ThisUpdate) && (crl.NextUpdate.IsZero() || !now.After(crl.NextUpdate))
		if isCurrent {
			failure = ""
		} else if failure != "" {
			failure = errExpiredCRL
		}
	}
	return failure
}
