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

// readAuthorities reads the keys ca.crt and ca.crl of a Secret. As in ingress-nginx, the chain in its tls.crt can
// supply the CAs that a peer does not send.
func (s *SecretObject) readAuthorities() (*model.CABundle, error) {
	if len(bytes.TrimSpace(s.cas)) == 0 {
		return nil, errNoCAs
	}

	cas, err := parsePEM(s.cas, x509.ParseCertificate)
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

	if len(s.revoked) > 0 {
		if a.Revocations, err = parsePEM(s.revoked, x509.ParseRevocationList); err != nil {
			return nil, fmt.Errorf("its ca.crl is invalid: %w", err)
		}
	}
	return a, nil
}

// parsePEM parses all blocks of a text, which must have at least one. A damaged block is an error, because package pem
// would skip it, and it may revoke a certificate.
func parsePEM[T any](text []byte, parse func(der []byte) (T, error)) (all []T, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		v, err := parse(block.Bytes)
		if err != nil {
			return nil, err
		}
		all = append(all, v)
	}
	if len(all) < max(1, bytes.Count(text, []byte("-----BEGIN"))) {
		return nil, errors.New("it is not in the format PEM")
	}
	return all, nil
}

// joinTLS gives an Ingress the CAs for its clients and its backends.
func (w *world) joinTLS(i *model.Ingress) {
	if i.Policy().TLS == nil {
		return
	}
	p := *i.Policy().TLS
	i.EditPolicy().TLS = &p
	if p.ClientAuth != nil {
		w.joinClientCAs(i)
	}
	if p.BackendTLS != nil {
		w.joinBackendSecret(i)
	}
}

// authoritiesFor looks up a Secret that an annotation names. Both results are nil without an error if no Secrets are
// read, as in `migrate ingress`.
func (w *world) authoritiesFor(i *model.Ingress, name model.ObjectName) (*model.CABundle, *model.Certificate,
	error) {
	switch foreign := name.Namespace != i.Name.Namespace; {
	case foreign && i.TakenOverConfig == nil:
		return nil, nil, errors.New("it is in another namespace")
	case foreign && !i.TakenOverConfig.TLS.AllowCrossNamespace:
		return nil, nil, errors.New("it is in another namespace, and allow-cross-namespace-resources is not set")
	case w.Restrictions.TakeOverAll:
		return nil, nil, nil
	}

	if w.Secrets.known[name] == nil {
		i.EditPolicy().TLS.SecretsByName = append(slices.Clip(i.Policy().TLS.SecretsByName), name)
	}

	s := w.secret(name)
	if s.authorities == nil {
		return nil, nil, errors.New(s.Problem)
	}

	a, err := s.authorities()
	if err == nil && a.Roots == nil {
		i.Findings.Add(model.SecretUnusable.Sharedf("no certificate is valid for Secret %s, because its ca.crt has no "+
			"root CA; add it", name))
	}
	return a, s.Certificate, err
}

func closeForSecret(i *model.Ingress, annotation string, secret model.ObjectName, err error) {
	i.FailClosed(fmt.Sprintf("%s%s (Secret %s: %v)", nginx.AnnotationPrefix, annotation, secret, err))
}

// joinClientCAs closes the hosts of an Ingress if its CAs cannot be used.
func (w *world) joinClientCAs(i *model.Ingress) {
	a := *i.Policy().TLS.ClientAuth
	i.EditPolicy().TLS.ClientAuth = &a
	var err error
	if a.CAs, _, err = w.authoritiesFor(i, a.Secret); err != nil {
		closeForSecret(i, "auth-tls-secret", a.Secret, err)
		i.EditProtection().CoversHosts, i.EditPolicy().TLS.ClientAuth = true, nil
	}
}

func (w *world) joinBackendSecret(i *model.Ingress) {
	b := *i.Policy().TLS.BackendTLS
	adopted := i.TakenOverConfig != nil
	i.EditPolicy().TLS.BackendTLS = &b
	var err error
	b.CAs, b.ClientCertificate, err = w.authoritiesFor(i, b.Secret)
	switch onlyKey := errors.Is(err, errNoCAs) && b.ClientCertificate != nil; {
	case err == nil, onlyKey && !adopted && !b.Verify:
	case onlyKey && adopted: // ingress-nginx then uses only the name
		b = model.BackendTLS{Secret: b.Secret, ServerName: b.ServerName, SendSNI: b.SendSNI}
		i.Findings.Add(model.SecretUnusable.Sharedf("backends get no client certificate and are not verified, because "+
			"Secret %s has no key ca.crt", b.Secret))
	case adopted || b.Verify:
		closeForSecret(i, "proxy-ssl-secret", b.Secret, err)
		i.EditPolicy().TLS.BackendTLS = nil
		return
	default:
		i.Findings.Add(model.SecretUnusable.Findingf("backends get no client certificate, because Secret %s "+
			"cannot be used (%v)", b.Secret, err))
		i.EditPolicy().TLS.BackendTLS = nil
	}
	i.Server.VerifiesBackends = false // it would close the other Ingresses of the hosts
}
