package apiserver

import (
	"crypto/ecdsa"
	"fmt"

	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/group"
	"k8s.io/apiserver/pkg/authentication/request/anonymous"
	"k8s.io/apiserver/pkg/authentication/request/bearertoken"
	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/authentication/request/websocket"
	"k8s.io/apiserver/pkg/authentication/request/x509"
	tokenunion "k8s.io/apiserver/pkg/authentication/token/union"
	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	serviceaccountgetter "k8s.io/kubernetes/pkg/controller/serviceaccount"
	"k8s.io/kubernetes/pkg/serviceaccount"
)

// tokenConfig holds the keys and the issuer for ServiceAccount tokens.
type tokenConfig struct {
	issuer          string
	generator       serviceaccount.TokenGenerator
	legacyGenerator serviceaccount.TokenGenerator // signs the tokens stored in Secrets
	keys            serviceaccount.PublicKeysGetter
}

func newTokenConfig(clusterDomain string, key *ecdsa.PrivateKey) (tokenConfig, error) {
	t := tokenConfig{issuer: "https://kubernetes.default.svc." + clusterDomain}
	var err error
	if t.generator, err = serviceaccount.JWTTokenGenerator(t.issuer, key); err != nil {
		return t, fmt.Errorf("prepare ServiceAccount tokens: %w", err)
	}
	if t.legacyGenerator, err = serviceaccount.JWTTokenGenerator(serviceaccount.LegacyIssuer, key); err != nil {
		return t, fmt.Errorf("prepare ServiceAccount tokens: %w", err)
	}
	if t.keys, err = serviceaccount.StaticPublicKeysGetter([]any{key.Public()}); err != nil {
		return t, fmt.Errorf("prepare ServiceAccount tokens: %w", err)
	}
	return t, nil
}

func (t tokenConfig) audiences() authenticator.Audiences { return authenticator.Audiences{t.issuer} }

// newAuthenticator returns an authenticator for client certificates and ServiceAccount tokens. A request with neither
// comes from system:anonymous. A request with an invalid token is refused.
func newAuthenticator(ca dynamiccertificates.CAContentProvider, t tokenConfig, client kubernetes.Interface,
	inf informers.SharedInformerFactory, expiring *expiringClients) (authenticator.Request, error) {
	core := inf.Core().V1()
	webhooks := inf.Admissionregistration().V1()

	// Pass an empty Secret lister, which makes the getter ask the API for each Secret. An informer would hold all Secrets
	// in memory, although few tokens are bound to a Secret.
	secrets := corelisters.NewSecretLister(cache.NewIndexer(cache.MetaNamespaceKeyFunc, cache.Indexers{}))
	getter := serviceaccountgetter.NewGetterFromClient(client, secrets, core.ServiceAccounts().Lister(),
		core.Pods().Lister(), core.Nodes().Lister(), webhooks.ValidatingWebhookConfigurations().Lister(),
		webhooks.MutatingWebhookConfigurations().Lister())
	legacyTokens, err := t.newLegacyAuthenticator(getter, client)
	if err != nil {
		return nil, err
	}

	// Accept current and legacy tokens, in the Authorization header or in a WebSocket subprotocol.
	token := tokenunion.New(serviceaccount.JWTTokenAuthenticator([]string{t.issuer}, t.keys, t.audiences(),
		serviceaccount.NewValidator(getter)), legacyTokens)
	withCredentials := group.NewAuthenticatedGroupAdder(union.New(
		expiring.wrapAuthenticator(x509.NewDynamic(ca.VerifyOptions, x509.CommonNameUserConversion)),
		bearertoken.New(token),
		websocket.NewProtocolAuthenticator(token),
	))
	// FailOnError keeps invalid credentials from falling through to anonymous access.
	return union.NewFailOnError(withCredentials, anonymous.NewAuthenticator(nil)), nil
}
