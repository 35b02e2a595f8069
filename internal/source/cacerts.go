package source

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// This file resolves the Secrets that the annotations auth-tls-secret and proxy-ssl-secret refer to.

var errNoCAs = errors.New("it has no key ca.crt")

// parseCABundle parses the keys ca.crt and ca.crl of a Secret. As in ingress-nginx, the chain in tls.crt can supply
// intermediate CAs that a peer does not send.
func (s *SecretObject) parseCABundle() (*model.CABundle, error) {
	if len(bytes.TrimSpace(s.caPEM)) == 0 {
		return nil, errNoCAs
	}

	cas, err := parsePEM(s.caPEM, x509.ParseCertificate)
	if err != nil {
		return nil, fmt.Errorf("its ca.crt is invalid: %w", err)
	}

	bundle := &model.CABundle{AllCAs: x509.NewCertPool()}
	for _, ca := range cas {
		bundle.AllCAs.AddCert(ca)

		isRoot := bytes.Equal(ca.RawIssuer, ca.RawSubject)
		if !isRoot {
			bundle.Intermediates = append(bundle.Intermediates, ca)
			continue
		}
		if bundle.Roots == nil {
			bundle.Roots = x509.NewCertPool()
		}
		bundle.Roots.AddCert(ca)
	}

	// Add the chain from tls.crt, without its first entry, which is the leaf certificate.
	if s.Certificate != nil {
		chainDER := bytes.Join(s.Certificate.Chain[1:], nil)
		chain, _ := x509.ParseCertificates(chainDER) // an invalid chain adds no CAs
		bundle.Intermediates = append(bundle.Intermediates, chain...)
	}

	if len(s.crlPEM) > 0 {
		bundle.Revocations, err = parsePEM(s.crlPEM, x509.ParseRevocationList)
		if err != nil {
			return nil, fmt.Errorf("its ca.crl is invalid: %w", err)
		}
	}
	return bundle, nil
}

// parsePEM parses every PEM block in text. It fails if there is no block, or if a block is damaged. Package pem would
// silently skip a damaged block, which might be the one that revokes a certificate.
func parsePEM[T any](text []byte, parse func(der []byte) (T, error)) ([]T, error) {
	var parsed []T
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		value, err := parse(block.Bytes)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, value)
	}

	numBlocks := bytes.Count(text, []byte("-----BEGIN"))
	if len(parsed) < max(1, numBlocks) {
		return nil, errors.New("it is not in the format PEM")
	}
	return parsed, nil
}

// resolveTLSVerification resolves the CAs with which an Ingress verifies its clients and its backends.
func (j *joiner) resolveTLSVerification(ing *model.Ingress) {
	if ing.Policy().TLS == nil {
		return
	}

	// Other copies of the Ingress point to the same TLS policy, so modify a copy.
	tlsPolicy := *ing.Policy().TLS
	ing.EditPolicy().TLS = &tlsPolicy

	if tlsPolicy.ClientAuth != nil {
		j.resolveClientCAs(ing)
	}
	if tlsPolicy.BackendTLS != nil {
		j.resolveBackendTLSSecret(ing)
	}
}

// lookupCABundle returns the CAs and the certificate in a Secret that an annotation of ing refers to. If the Secret is
// not among the watched TLS Secrets, it is added to the Ingress's SecretsByName, so that it gets fetched.
//
// With TakeOverAll, Secrets are not read. The function then only checks the namespace, and returns nil values.
func (j *joiner) lookupCABundle(
	ing *model.Ingress, name model.ObjectName,
) (*model.CABundle, *model.Certificate, error) {
	crossNamespace := name.Namespace != ing.Name.Namespace
	switch {
	case crossNamespace && ing.TakenOverConfig == nil:
		return nil, nil, errors.New("it is in another namespace")
	case crossNamespace && !ing.TakenOverConfig.TLS.AllowCrossNamespace:
		return nil, nil, errors.New("it is in another namespace, and allow-cross-namespace-resources is not set")
	case j.Restrictions.TakeOverAll:
		return nil, nil, nil
	}

	// Only Secrets of type kubernetes.io/tls are watched by default. Any other Secret must be fetched by name.
	if j.Secrets.byName[name] == nil {
		ing.EditPolicy().TLS.SecretsByName = append(slices.Clip(ing.Policy().TLS.SecretsByName), name)
	}

	secret := j.lookupSecret(name)
	if secret.loadCABundle == nil { // the Secret is missing or unreadable
		return nil, nil, errors.New(secret.Problem)
	}

	bundle, err := secret.loadCABundle()
	if err == nil && bundle.Roots == nil {
		ing.Findings.Add(model.SecretUnusable.Sharedf(
			"no certificate is valid for Secret %s, because its ca.crt has no root CA; add it", name))
	}
	return bundle, secret.Certificate, err
}

// failClosedForSecret makes an Ingress fail closed because the Secret in one of its annotations is unusable.
func failClosedForSecret(ing *model.Ingress, annotation string, secret model.ObjectName, err error) {
	ing.FailClosed(fmt.Sprintf("%s%s (Secret %s: %v)", nginx.AnnotationPrefix, annotation, secret, err))
}

// resolveClientCAs resolves the CAs for client certificates (auth-tls-secret). If they are unusable, all hosts of the
// Ingress fail closed.
func (j *joiner) resolveClientCAs(ing *model.Ingress) {
	clientAuth := *ing.Policy().TLS.ClientAuth
	ing.EditPolicy().TLS.ClientAuth = &clientAuth

	var err error
	clientAuth.CAs, _, err = j.lookupCABundle(ing, clientAuth.Secret)
	if err != nil {
		failClosedForSecret(ing, "auth-tls-secret", clientAuth.Secret, err)
		ing.EditProtection().CoversWholeHosts = true
		ing.EditPolicy().TLS.ClientAuth = nil
	}
}

// resolveBackendTLSSecret resolves the CAs and the client certificate for connections to backends (proxy-ssl-secret).
func (j *joiner) resolveBackendTLSSecret(ing *model.Ingress) {
	// Other copies of the Ingress point to the same BackendTLS, so modify a copy.
	backend := *ing.Policy().TLS.BackendTLS
	ing.EditPolicy().TLS.BackendTLS = &backend

	var err error
	backend.CAs, backend.ClientCertificate, err = j.lookupCABundle(ing, backend.Secret)

	takenOver := ing.TakenOverConfig != nil
	certWithoutCAs := errors.Is(err, errNoCAs) && backend.ClientCertificate != nil
	switch {
	case err == nil, certWithoutCAs && !takenOver && !backend.Verify:
		// The Secret has everything that is needed.
	case certWithoutCAs && takenOver: // without ca.crt, ingress-nginx applies only the server name
		backend = model.BackendTLS{Secret: backend.Secret, ServerName: backend.ServerName, SendSNI: backend.SendSNI}
		ing.Findings.Add(model.SecretUnusable.Sharedf("backends get no client certificate and are not verified, because "+
			"Secret %s has no key ca.crt", backend.Secret))
	case takenOver || backend.Verify:
		failClosedForSecret(ing, "proxy-ssl-secret", backend.Secret, err)
		ing.EditPolicy().TLS.BackendTLS = nil
		return
	default:
		ing.Findings.Add(model.SecretUnusable.Findingf("backends get no client certificate, because Secret %s "+
			"cannot be used (%v)", backend.Secret, err))
		ing.EditPolicy().TLS.BackendTLS = nil
	}

	// The Secret did not make this Ingress fail closed, so other Ingresses of its hosts must not fail closed either.
	ing.ServerSettings.VerifiesBackends = false
}
