package filter

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"

	"minato/internal/proxy/message"
)

const (
	// passesHeader has a mark for every time that a request went through an instance of minato. Via would be the
	// standard's header, but nginx does not compress answers to requests that have it.
	passesHeader = "X-Minato-Passes"

	// maxPasses is how often a request may come back: a pod may well ask another host of the same Ingress.
	maxPasses = 10
)

// LoopToken is the instance's own mark. All nodes of an instance have the same default certificate, and so one mark. It
// is made of the key, so that clients cannot guess it.
func LoopToken(c *tls.Certificate) (string, error) {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		return "", fmt.Errorf("read the key of the default certificate: %w", err)
	}
	sum := sha256.Sum256(append([]byte("minato ingress loop "), key...))
	return hex.EncodeToString(sum[:8]), nil
}

// detectLoop refuses a request that has gone through this instance too often.
func detectLoop(x *exchange) bool {
	passes := 0
	for marks := range x.in.Header.Values(passesHeader) {
		passes += strings.Count(marks, x.chain.LoopToken)
	}
	return passes >= maxPasses && x.reject(http.StatusLoopDetected, "The request came back to this proxy too often.")
}

// addLoopToken marks a request that goes on. Marks that it came with stay, whatever its Connection header says: a loop may
// lead through several instances.
func (x *exchange) addLoopToken(h *message.Header) {
	for marks := range x.in.Header.Values(passesHeader) {
		h.Add(passesHeader, marks)
	}
	h.Add(passesHeader, x.chain.LoopToken)
}
