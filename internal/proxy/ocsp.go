package proxy

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/ocsp"
)

const (
	maxStaples          = 4096     // certificates; further ones get no staple
	maxStapleSize       = 16 << 10 // of an answer, and of each of the two certificates that it is about
	stapleTimeout       = 5 * time.Second
	stapleRetryInterval = 5 * time.Minute
	maxStapleAge        = 3 * 24 * time.Hour // the longest use of an answer, as in ingress-nginx
	stapleIdleTTL       = 24 * time.Hour     // without a handshake, after which a certificate is forgotten
	maxClockSkew        = 5 * time.Minute
)

// ocspAccessMethodDER is id-ad-ocsp in DER. Certificates without it name no responder, and take no room.
var ocspAccessMethodDER = []byte{6, 8, 0x2b, 6, 1, 5, 5, 7, 0x30, 1}

// stapler keeps the answers of OCSP responders for the certificates that handshakes use, each with a goroutine that
// renews it.
type stapler struct {
	ctx  context.Context
	post func(ctx context.Context, url, contentType string, content []byte, limit int) ([]byte, error)
	log  *slog.Logger

	renewWG sync.WaitGroup // ends with life
	mu      sync.Mutex     // guards all, and the fields of its staples
	staples map[stapleKey]*staple
}

// stapleKey has the digests of a certificate and its issuer.
type stapleKey [2][sha256.Size]byte

type staple struct {
	response              []byte
	expiresAt, lastUsedAt time.Time
}

// stapleFor returns the OCSP response for a chain, or nil if there is none yet. It never waits for the responder.
func (s *stapler) stapleFor(chain [][]byte) []byte {
	if len(chain) < 2 || max(len(chain[0]), len(chain[1])) > maxStapleSize || !bytes.Contains(chain[0], ocspAccessMethodDER) {
		return nil
	}

	key := stapleKey{sha256.Sum256(chain[0]), sha256.Sum256(chain[1])}
	s.mu.Lock()
	defer s.mu.Unlock()

	st := s.staples[key]
	if st == nil {
		if len(s.staples) >= maxStaples || s.ctx.Err() != nil {
			return nil
		}
		st = new(staple)
		s.staples[key] = st
		leaf, issuer := chain[0], chain[1]
		s.renewWG.Go(func() { s.renewLoop(key, st, leaf, issuer) })
	}

	st.lastUsedAt = time.Now()
	if st.lastUsedAt.Before(st.expiresAt) {
		return st.response
	}
	return nil
}

// renewLoop renews a staple after half of its time, until it is no longer used. A failure leaves the last answer in place.
func (s *stapler) renewLoop(key stapleKey, st *staple, leafDER, issuerDER []byte) {
	leaf, leafErr := x509.ParseCertificate(leafDER)
	issuer, issuerErr := x509.ParseCertificate(issuerDER)
	for idle := false; !idle; {
		var answer *ocsp.Response
		wait := stapleRetryInterval
		err := errors.Join(leafErr, issuerErr)
		if err == nil {
			answer, err = s.queryResponder(leaf, issuer)
		}

		if err == nil {
			s.mu.Lock()
			st.response, st.expiresAt = nil, answer.NextUpdate
			if answer.Status == ocsp.Good {
				st.response = answer.Raw
				wait = max(time.Until(st.expiresAt)/2, time.Minute)
			} else {
				err = errors.New("the responder says that the certificate is revoked or unknown")
			}
			s.mu.Unlock()
		}

		if err != nil && leaf != nil && s.ctx.Err() == nil {
			s.log.Warn("ingress: no new OCSP answer to staple", "names", leaf.DNSNames, "error", err)
		}

		select {
		case <-s.ctx.Done():
			return
		case <-time.After(wait):
		}

		s.mu.Lock()
		idle = time.Since(st.lastUsedAt) > stapleIdleTTL
		if idle {
			delete(s.staples, key)
		}
		s.mu.Unlock()
	}
}

// queryResponder returns a verified and current answer with any status. Its NextUpdate is the end of its use.
func (s *stapler) queryResponder(leaf, issuer *x509.Certificate) (*ocsp.Response, error) {
	if len(leaf.OCSPServer) == 0 || leaf.CheckSignatureFrom(issuer) != nil {
		return nil, errors.New("the certificate names no responder, or its issuer does not follow it in tls.crt")
	}

	request, err := ocsp.CreateRequest(leaf, issuer, nil)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(s.ctx, stapleTimeout)
	defer cancel()

	body, err := s.post(ctx, leaf.OCSPServer[0], "application/ocsp-request", request, maxStapleSize)
	if err != nil {
		return nil, fmt.Errorf("ask %.200s: %w", leaf.OCSPServer[0], err)
	}

	answer, err := ocsp.ParseResponseForCert(body, leaf, nil)
	if err == nil {
		err = checkOCSPSigner(answer, issuer)
	}
	if err != nil {
		return nil, fmt.Errorf("verify the answer: %w", err)
	}

	now := time.Now()
	if answer.NextUpdate.IsZero() {
		answer.NextUpdate = answer.ThisUpdate.Add(maxStapleAge)
	}
	if answer.ThisUpdate.After(now.Add(maxClockSkew)) || !now.Before(answer.NextUpdate) {
		return nil, errors.New("the answer has expired, or is not valid yet")
	}
	if last := now.Add(maxStapleAge); answer.NextUpdate.After(last) {
		answer.NextUpdate = last
	}
	return answer, nil
}

// checkOCSPSigner accepts the issuer, and a responder that it has appointed (RFC 6960, section 4.2.2.2). Package ocsp alone
// would accept any certificate of the issuer, but not the issuer's own.
func checkOCSPSigner(answer *ocsp.Response, issuer *x509.Certificate) error {
	// the parser has checked it against signer
	err := answer.CheckSignatureFrom(issuer)
	signer := answer.Certificate
	if err == nil || signer == nil {
		return err
	}
	if now := time.Now(); !slices.Contains(signer.ExtKeyUsage, x509.ExtKeyUsageOCSPSigning) ||
		now.Before(signer.NotBefore) || now.After(signer.NotAfter) {
		return errors.New("its signer has no valid certificate of a responder")
	}
	return signer.CheckSignatureFrom(issuer)
}
