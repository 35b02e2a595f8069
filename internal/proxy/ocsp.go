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
	maxStaples          = 4096     // certificates beyond this number get no staple
	maxStapleSize       = 16 << 10 // maximum size of an OCSP response, and of each certificate
	stapleTimeout       = 5 * time.Second
	stapleRetryInterval = 5 * time.Minute
	maxStapleAge        = 3 * 24 * time.Hour // how long a response is used at most, as in ingress-nginx
	stapleIdleTTL       = 24 * time.Hour     // a certificate without a handshake for this long is forgotten
	maxClockSkew        = 5 * time.Minute
)

// ocspAccessMethodDER is the DER encoding of the OID id-ad-ocsp, which every certificate with an OCSP responder
// contains. Other certificates are skipped, and do not count toward maxStaples.
var ocspAccessMethodDER = []byte{6, 8, 0x2b, 6, 1, 5, 5, 7, 0x30, 1}

// ocspStapler caches OCSP responses for the certificates used in handshakes. Each response is renewed by its own
// goroutine.
type ocspStapler struct {
	ctx      context.Context
	httpPost func(ctx context.Context, url, contentType string, content []byte, limit int) ([]byte, error)
	log      *slog.Logger

	renewWG sync.WaitGroup // waits for the renewLoop goroutines, which exit when ctx is done
	mu      sync.Mutex     // guards staples and the fields of its values
	staples map[stapleKey]*staple
}

// stapleKey holds the SHA-256 digests of a certificate and its issuer.
type stapleKey [2][sha256.Size]byte

type staple struct {
	response              []byte
	expiresAt, lastUsedAt time.Time
}

// stapleFor returns the OCSP response for a certificate chain, or nil if there is no valid one yet. It never waits for
// the responder: the first call for a chain starts fetching the response in the background.
func (s *ocspStapler) stapleFor(chain [][]byte) []byte {
	// An OCSP request needs the issuer, which follows the leaf in the chain.
	if len(chain) < 2 {
		return nil
	}
	leaf, issuer := chain[0], chain[1]
	if max(len(leaf), len(issuer)) > maxStapleSize || !bytes.Contains(leaf, ocspAccessMethodDER) {
		return nil
	}
	key := stapleKey{sha256.Sum256(leaf), sha256.Sum256(issuer)}

	s.mu.Lock()
	defer s.mu.Unlock()

	entry := s.staples[key]
	if entry == nil {
		if len(s.staples) >= maxStaples || s.ctx.Err() != nil {
			return nil
		}
		entry = new(staple)
		s.staples[key] = entry
		s.renewWG.Go(func() { s.renewLoop(key, entry, leaf, issuer) })
	}

	entry.lastUsedAt = time.Now()
	if entry.lastUsedAt.Before(entry.expiresAt) {
		return entry.response
	}
	return nil
}

// renewLoop keeps a staple up to date until it is no longer used or s.ctx is done.
func (s *ocspStapler) renewLoop(key stapleKey, entry *staple, leafDER, issuerDER []byte) {
	leaf, leafErr := x509.ParseCertificate(leafDER)
	issuer, issuerErr := x509.ParseCertificate(issuerDER)
	for {
		delay := stapleRetryInterval
		err := errors.Join(leafErr, issuerErr)
		if err == nil {
			delay, err = s.renewStaple(entry, leaf, issuer)
		}
		if err != nil && leaf != nil && s.ctx.Err() == nil {
			s.log.Warn("ingress: no new OCSP answer to staple", "names", leaf.DNSNames, "error", err)
		}

		select {
		case <-s.ctx.Done():
			return
		case <-time.After(delay):
		}

		if s.evictIfIdle(key, entry) {
			return
		}
	}
}

// renewStaple fetches a new OCSP response into entry, and returns the delay until the next renewal: half of the
// response's remaining lifetime, or the retry interval after an error. A failed query keeps the previous response.
func (s *ocspStapler) renewStaple(entry *staple, leaf, issuer *x509.Certificate) (time.Duration, error) {
	response, err := s.queryResponder(leaf, issuer)
	if err != nil {
		return stapleRetryInterval, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	entry.expiresAt = response.NextUpdate
	if response.Status != ocsp.Good {
		entry.response = nil
		return stapleRetryInterval, errors.New("the responder says that the certificate is revoked or unknown")
	}
	entry.response = response.Raw
	return max(time.Until(entry.expiresAt)/2, time.Minute), nil
}

// evictIfIdle removes a staple that has not been used for stapleIdleTTL, and reports whether it did.
func (s *ocspStapler) evictIfIdle(key stapleKey, entry *staple) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if time.Since(entry.lastUsedAt) <= stapleIdleTTL {
		return false
	}
	delete(s.staples, key)
	return true
}

// queryResponder returns a verified, current OCSP response for leaf, even if it says that leaf is revoked. It changes
// the response's NextUpdate to the time until which the response may be used, at most maxStapleAge from now.
func (s *ocspStapler) queryResponder(leaf, issuer *x509.Certificate) (*ocsp.Response, error) {
	if len(leaf.OCSPServer) == 0 || leaf.CheckSignatureFrom(issuer) != nil {
		return nil, errors.New("the certificate names no responder, or its issuer does not follow it in tls.crt")
	}

	request, err := ocsp.CreateRequest(leaf, issuer, nil)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(s.ctx, stapleTimeout)
	defer cancel()

	body, err := s.httpPost(ctx, leaf.OCSPServer[0], "application/ocsp-request", request, maxStapleSize)
	if err != nil {
		return nil, fmt.Errorf("ask %.200s: %w", leaf.OCSPServer[0], err)
	}

	// Pass no issuer to the parser, because checkOCSPSigner verifies the signer instead.
	response, err := ocsp.ParseResponseForCert(body, leaf, nil)
	if err == nil {
		err = checkOCSPSigner(response, issuer)
	}
	if err != nil {
		return nil, fmt.Errorf("verify the answer: %w", err)
	}

	now := time.Now()
	if response.NextUpdate.IsZero() {
		response.NextUpdate = response.ThisUpdate.Add(maxStapleAge)
	}
	if response.ThisUpdate.After(now.Add(maxClockSkew)) || !now.Before(response.NextUpdate) {
		return nil, errors.New("the answer has expired, or is not valid yet")
	}
	if latest := now.Add(maxStapleAge); response.NextUpdate.After(latest) {
		response.NextUpdate = latest
	}
	return response, nil
}

// checkOCSPSigner verifies that a response was signed by the issuer, or by a responder that the issuer has delegated to
// (RFC 6960, section 4.2.2.2). The check in package ocsp is not used: it accepts any certificate that the issuer has
// signed, and rejects a response that includes the issuer's own certificate.
func checkOCSPSigner(response *ocsp.Response, issuer *x509.Certificate) error {
	err := response.CheckSignatureFrom(issuer)
	signer := response.Certificate // the parser has already checked the signature against this certificate
	if err == nil || signer == nil {
		return err
	}

	// The issuer has not signed the response itself, so the included certificate must be that of its responder.
	now := time.Now()
	isResponder := slices.Contains(signer.ExtKeyUsage, x509.ExtKeyUsageOCSPSigning)
	if !isResponder || now.Before(signer.NotBefore) || now.After(signer.NotAfter) {
		return errors.New("its signer has no valid certificate of a responder")
	}
	return signer.CheckSignatureFrom(issuer)
}
