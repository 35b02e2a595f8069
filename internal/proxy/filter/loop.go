package filter

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

const (
	// loopTokenHeader carries one token for each time that a request has passed through a minato instance. The standard
	// Via header is not used, because nginx does not compress responses to requests that have it.
	loopTokenHeader = "X-Minato-Passes"

	// maxProxyPasses is how often a request may pass through the same instance. A few passes are legitimate, because a pod
	// may call another host of the same Ingress.
	maxProxyPasses = 10
)

// LoopToken returns the token that identifies this instance for loop detection. It is derived from the private key of
// the default certificate, so all nodes have the same token and clients cannot guess it.
func LoopToken(c *tls.Certificate) (string, error) {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		return "", fmt.Errorf("read the key of the default certificate: %w", err)
	}
	sum := sha256.Sum256(append([]byte("minato ingress loop "), key...))
	return hex.EncodeToString(sum[:8]), nil
}

// detectLoop rejects a request that has already passed through this instance maxProxyPasses times.
func detectLoop(x *exchange) bool {
	var passes int
	for tokens := range x.in.Header.Values(loopTokenHeader) {
		passes += strings.Count(tokens, x.chain.LoopToken)
	}
	if passes >= maxProxyPasses {
		return x.reject(model.CauseLoop, http.StatusLoopDetected, "The request came back to this proxy too often.")
	}
	return false
}

// addLoopToken adds this instance's loop token to an outgoing header. It keeps the tokens of the incoming request even
// if its Connection header lists them as hop-by-hop, because a loop may span several instances.
func (x *exchange) addLoopToken(h *message.Header) {
	for tokens := range x.in.Header.Values(loopTokenHeader) {
		h.Add(loopTokenHeader, tokens)
	}
	h.Add(loopTokenHeader, x.chain.LoopToken)
}
