package proxy

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/big"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ocsp"
)

// These tests have a fake clock and no network. test/kernel/ingress has a responder behind a socket.

type signer struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

// signedBy returns a certificate that is valid for a time. Without a parent, it is that of a CA.
func signedBy(t *testing.T, parent *signer, valid time.Duration, usage ...x509.ExtKeyUsage) *signer {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s := &signer{&x509.Certificate{SerialNumber: big.NewInt(7), NotAfter: time.Now().Add(valid), ExtKeyUsage: usage,
		IsCA: parent == nil, BasicConstraintsValid: true, OCSPServer: []string{"http://responder.test"}}, key}
	if parent == nil {
		parent = s
	}
	der, err := x509.CreateCertificate(rand.Reader, s.Certificate, parent.Certificate, key.Public(), parent.key)
	if err == nil {
		s.Certificate, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// stapling is a stapler whose responder gives answers that are valid for two hours, unless change says otherwise.
type stapling struct {
	*ocspStapler
	ca    *signer
	chain [][]byte

	guard  sync.Mutex
	asked  int
	change func(*reply)
}

type reply struct {
	ocsp.Response
	by    *signer
	hangs bool
}

func startStapling(t *testing.T) *stapling {
	s := &stapling{ca: signedBy(t, nil, time.Hour), change: func(*reply) {}}
	s.chain = [][]byte{signedBy(t, s.ca, time.Hour).Raw, s.ca.Raw}
	s.ocspStapler = &ocspStapler{ctx: t.Context(), log: slog.New(slog.DiscardHandler), staples: map[stapleKey]*staple{},
		httpPost: func(ctx context.Context, _, _ string, _ []byte, _ int) ([]byte, error) {
			r := reply{by: s.ca, Response: ocsp.Response{SerialNumber: big.NewInt(7), ThisUpdate: time.Now(),
				NextUpdate: time.Now().Add(2 * time.Hour)}}
			s.guard.Lock()
			s.asked++
			s.change(&r)
			s.guard.Unlock()
			if r.hangs {
				<-ctx.Done()
				return nil, errors.New("no answer")
			}
			return ocsp.CreateResponse(s.ca.Certificate, r.by.Certificate, r.Response, r.by.key)
		}}
	t.Cleanup(s.renewWG.Wait)
	return s
}

func (s *stapling) answer(change func(*reply)) {
	s.guard.Lock()
	defer s.guard.Unlock()
	s.change = change
}

// after lets time pass, makes a handshake, and checks it and the number of requests until then.
func (s *stapling) after(t *testing.T, d time.Duration, stapled bool, asked int) {
	t.Helper()
	synctest.Sleep(d)
	s.guard.Lock()
	requests := s.asked
	s.guard.Unlock()
	began := time.Now()
	if got := s.stapleFor(s.chain) != nil; got != stapled || requests != asked || time.Since(began) > 0 {
		t.Errorf("stapled: %t, after %d requests and a wait of %s; want %t after %d", got, requests, time.Since(began),
			stapled, asked)
	}
}

func TestOnlyAGoodAndVerifiedAnswerIsStapled(t *testing.T) {
	const responder = x509.ExtKeyUsageOCSPSigning
	from := func(r *reply, s *signer) { r.by, r.Certificate = s, s.Certificate }
	for _, c := range []struct {
		name   string
		want   bool
		change func(*reply)
	}{
		{"good", true, func(*reply) {}},
		{"without an end", true, func(r *reply) { r.NextUpdate = time.Time{} }},
		{"with the CA's certificate", true, func(r *reply) { from(r, r.by) }},
		{"from the CA's responder", true, func(r *reply) { from(r, signedBy(t, r.by, time.Hour, responder)) }},
		{"from an expired responder", false, func(r *reply) { from(r, signedBy(t, r.by, -time.Hour, responder)) }},
		{"from another customer of the CA", false, func(r *reply) { from(r, signedBy(t, r.by, time.Hour)) }},
		{"from a foreign responder", false, func(r *reply) { from(r, signedBy(t, nil, time.Hour, responder)) }},
		{"from another CA", false, func(r *reply) { r.by = signedBy(t, nil, time.Hour) }},
		{"for another certificate", false, func(r *reply) { r.SerialNumber = big.NewInt(8) }},
		{"revoked", false, func(r *reply) { r.Status = ocsp.Revoked }},
		{"unknown", false, func(r *reply) { r.Status = ocsp.Unknown }},
		{"expired", false, func(r *reply) { r.NextUpdate = time.Now().Add(-time.Second) }},
		{"from the future", false, func(r *reply) { r.ThisUpdate = time.Now().Add(time.Hour) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startStapling(t)
				s.answer(c.change)
				s.after(t, 0, false, 0)
				s.after(t, 2*time.Minute, c.want, 1)
			})
		})
	}
}

func TestAStapleIsRenewedAndNeverOutlivesItsAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStapling(t)
		s.after(t, 0, false, 0)
		s.after(t, 59*time.Minute, true, 1)
		s.after(t, time.Minute, true, 2) // valid until 3:00
		s.answer(func(r *reply) { r.hangs = true })
		s.after(t, time.Hour, true, 3)
		s.after(t, stapleTimeout+stapleRetryInterval-time.Second, true, 3)
		s.after(t, time.Second, true, 4)
		s.after(t, 55*time.Minute, false, 14)
		s.answer(func(*reply) {})
		s.after(t, stapleRetryInterval, true, 15)
		s.answer(func(r *reply) { r.Status = ocsp.Revoked })
		s.after(t, 57*time.Minute, false, 16)
	})
}

func TestStaplesTakeBoundedRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStapling(t)
		expect := func(when string, want int) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if len(s.staples) != want {
				t.Errorf("%s: %d certificates are kept, want %d", when, len(s.staples), want)
			}
		}
		s.stapleFor(s.chain[:1])
		s.stapleFor([][]byte{{1}, {2}})
		s.stapleFor([][]byte{s.chain[0], make([]byte, maxStapleSize+1)})
		expect("no issuer, no responder, too large", 0)
		s.stapleFor(s.chain)
		expect("a usual chain", 1)
		synctest.Sleep(stapleIdleTTL + 2*time.Hour)
		expect("without handshakes", 0)
		for n := range uint32(maxStaples + 1) {
			s.stapleFor([][]byte{binary.BigEndian.AppendUint32(slices.Clone(ocspAccessMethodDER), n), nil})
		}
		expect("too many", maxStaples)
	})
}
