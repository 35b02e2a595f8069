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

// This file joins the annotations auth-tls-secret and proxy-ssl-secret with their Secrets.

var errNoCAs = errors.New("it has no key ca.crt")

// parseCABundle reads the keys ca.crt and ca.crl of a Secret. As in ingress-nginx, the chain in its tls.crt can
// supply the CAs that a peer does not send.
func (s *SecretObject) parseCABundle() (*model.CABundle, error) {
	if len(bytes.TrimSpace(s.caPEM)) == 0 {
		return nil, errNoCAs
	}

	cas, err := parsePEM(s.caPEM, x509.ParseCertificate)
	if err != nil {
		return nil, fmt.Errorf("its ca.crt is invalid: %w", err)
	}

	a := &model.CABundle{All: x509.NewCertPool()}
	for _, ca := range cas {
		a.All.AddCert(ca)
		if !bytes.Equal(ca.RawIssuer, ca.RawSubject) {
			a.Intermediates = append(a.Intermediates, ca)
			continue
		}
		if a.Roots == nil {
			a.Roots = x509.NewCertPool()
		}
		a.Roots.AddCert(ca)
	}

	if s.Certificate != nil {
		more, _ := x509.ParseCertificates(bytes.Join(s.Certificate.Chain[1:], nil)) // invalid ones vouch for nobody
		a.Intermediates = append(a.Intermediates, more...)
	}

	if len(s.crlPEM) > 0 {
		if a.Revocations, err = parsePEM(s.crlPEM, x509.ParseRevocationList); err != nil {
			return nil, fmt.Errorf("its ca.crl is invalid: %w", err)
		}
	}
	return a, nil
}

// parsePEM parses all blocks of a text, which must have at least one. A damaged block is an error, because package pem
// would skip it, and it may revoke a certificate.
func parsePEM[T any](text []byte, parse func(der []byte) (T, error)) (parsed []T, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		v, err := parse(block.Bytes)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, v)
	}
	if len(parsed) < max(1, bytes.Count(text, []byte("-----BEGIN"))) {
		return nil, errors.New("it is not in the format PEM")
	}
	return parsed, nil
}

// joinTLS gives an Ingress the CAs for its clients and its backends.
func (j *joiner) joinTLS(ing *model.Ingress) {
	if ing.Policy().TLS == nil {
		return
	}
	p := *ing.Policy().TLS
	ing.EditPolicy().TLS = &p
	if p.ClientAuth != nil {
		j.joinClientCAs(ing)
	}
	if p.BackendTLS != nil {
		j.joinBackendSecret(ing)
	}
}

// lookupCABundle looks up a Secret that an annotation names. Both results are nil without an error if no Secrets are
// read, as in `migrate ingress`.
func (j *joiner) lookupCABundle(ing *model.Ingress, name model.ObjectName) (*model.CABundle, *model.Certificate,
	error) {
	switch foreign := name.Namespace != ing.Name.Namespace; {
	case foreign && ing.TakenOverConfig == nil:
		return nil, nil, errors.New("it is in another namespace")
	case foreign && !ing.TakenOverConfig.TLS.AllowCrossNamespace:
		return nil, nil, errors.New("it is in another namespace, and allow-cross-namespace-resources is not set")
	case j.Restrictions.TakeOverAll:
		return nil, nil, nil
	}

	if j.Secrets.byName[name] == nil {
		ing.EditPolicy().TLS.SecretsByName = append(slices.Clip(ing.Policy().TLS.SecretsByName), name)
	}

	s := j.lookupSecret(name)
	if s.loadCABundle == nil {
		return nil, nil, errors.New(s.Problem)
	}

	a, err := s.loadCABundle()
	if err == nil && a.Roots == nil {
		ing.Findings.Add(model.SecretUnusable.Sharedf("no certificate is valid for Secret %s, because its ca.crt has no "+
			"root CA; add it", name))
	}
	return a, s.Certificate, err
}

func failClosedForSecret(ing *model.Ingress, annotation string, secret model.ObjectName, err error) {
	ing.FailClosed(fmt.Sprintf("%s%s (Secret %s: %v)", nginx.AnnotationPrefix, annotation, secret, err))
}

// joinClientCAs closes the hosts of an Ingress if its CAs cannot be used.
func (j *joiner) joinClientCAs(ing *model.Ingress) {
	a := *ing.Policy().TLS.ClientAuth
	ing.EditPolicy().TLS.ClientAuth = &a
	var err error
	if a.CAs, _, err = j.lookupCABundle(ing, a.Secret); err != nil {
		failClosedForSecret(ing, "auth-tls-secret", a.Secret, err)
		ing.EditProtection().CoversHosts, ing.EditPolicy().TLS.ClientAuth = true, nil
	}
}

func (j *joiner) joinBackendSecret(ing *model.Ingress) {
	b := *ing.Policy().TLS.BackendTLS
	adopted := ing.TakenOverConfig != nil
	ing.EditPolicy().TLS.BackendTLS = &b
	var err error
	b.CAs, b.ClientCertificate, err = j.lookupCABundle(ing, b.Secret)
	switch onlyKey := errors.Is(err, errNoCAs) && b.ClientCertificate != nil; {
	case err == nil, onlyKey && !adopted && !b.Verify:
	case onlyKey && adopted: // ingress-nginx then uses only the name
		b = model.BackendTLS{Secret: b.Secret, ServerName: b.ServerName, SendSNI: b.SendSNI}
		ing.Findings.Add(model.SecretUnusable.Sharedf("backends get no client certificate and are not verified, because "+
			"Secret %s has no key ca.crt", b.Secret))
	case adopted || b.Verify:
		failClosedForSecret(ing, "proxy-ssl-secret", b.Secret, err)
		ing.EditPolicy().TLS.BackendTLS = nil
		return
	default:
		ing.Findings.Add(model.SecretUnusable.Findingf("backends get no client certificate, because Secret %s "+
			"cannot be used (%v)", b.Secret, err))
		ing.EditPolicy().TLS.BackendTLS = nil
	}
	ing.Server.VerifiesBackends = false // it would close the other Ingresses of the hosts
}
