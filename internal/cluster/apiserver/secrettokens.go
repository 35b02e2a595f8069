package apiserver

import (
	"fmt"

	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/client-go/kubernetes"
	"k8s.io/kubernetes/pkg/serviceaccount"
)

// A Secret of type kubernetes.io/service-account-token holds a token that is valid for as long as the Secret exists.
// Upstream calls these tokens legacy, and gives them an issuer of their own.

// SecretTokenGenerator returns the signer for the tokens in Secrets.
func (s *Server) SecretTokenGenerator() serviceaccount.TokenGenerator { return s.secretTokenGenerator }

// newLegacyAuthenticator returns an authenticator for the tokens in Secrets.
func (t tokenConfig) newLegacyAuthenticator(getter serviceaccount.ServiceAccountTokenGetter,
	client kubernetes.Interface) (authenticator.Token, error) {
	validator, err := serviceaccount.NewLegacyValidator(true, getter, client.CoreV1())
	if err != nil {
		return nil, fmt.Errorf("prepare ServiceAccount tokens: %w", err)
	}
	return serviceaccount.JWTTokenAuthenticator([]string{serviceaccount.LegacyIssuer}, t.keys, t.audiences(),
		validator), nil
}
