//go:build linux

package server

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/authenticatorfactory"
	"k8s.io/apiserver/pkg/authentication/group"
	"k8s.io/apiserver/pkg/authentication/request/union"
	clientcert "k8s.io/apiserver/pkg/authentication/request/x509"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/authorization/authorizerfactory"
	"k8s.io/apiserver/pkg/util/webhook"
	"k8s.io/client-go/kubernetes"
)

// access decides which clients may send which requests to a node.
type access struct {
	node string
	// reviews asks the API who a client is and what it may do. Most clusters never need it, so it is made when the first
	// client comes that is not the API itself.
	reviews func() (reviews, error)
}

type reviews struct {
	authenticator.Request
	authorizer.Authorizer
}

func newAccess(node string, clients *x509.CertPool, api kubernetes.Interface) access {
	return access{node, sync.OnceValues(func() (reviews, error) {
		// The durations are the kubelet's defaults.
		backoff := webhook.DefaultRetryBackoffWithInitialDelay(500 * time.Millisecond)
		tokens, _, err := authenticatorfactory.DelegatingAuthenticatorConfig{
			TokenAccessReviewClient:  api.AuthenticationV1(),
			TokenAccessReviewTimeout: 10 * time.Second,
			WebhookRetryBackoff:      &backoff,
			CacheTTL:                 2 * time.Minute,
		}.New()
		if err != nil {
			return reviews{}, fmt.Errorf("review tokens: %w", err)
		}

		permissions, err := authorizerfactory.DelegatingAuthorizerConfig{
			SubjectAccessReviewClient: api.AuthorizationV1(),
			AllowCacheTTL:             5 * time.Minute,
			DenyCacheTTL:              30 * time.Second,
			WebhookRetryBackoff:       &backoff,
		}.New()
		if err != nil {
			return reviews{}, fmt.Errorf("review permissions: %w", err)
		}

		options := clientcert.DefaultVerifyOptions()
		options.Roots = clients
		certificates := clientcert.New(options, clientcert.CommonNameUserConversion)
		return reviews{group.NewAuthenticatedGroupAdder(union.New(certificates, tokens)), permissions}, nil
	})}
}

// guard serves only requests that are allowed. Clients with a certificate of system:masters, as the API has, may do
// everything, even while the API cannot be asked.
func (a access) guard(private http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil && len(r.TLS.VerifiedChains) > 0 &&
			slices.Contains(r.TLS.VerifiedChains[0][0].Subject.Organization, user.SystemPrivilegedGroup) {
			private.ServeHTTP(w, r)
			return
		}

		reviews, err := a.reviews()
		if err != nil {
			fail(w, err)
			return
		}

		client, ok, err := reviews.AuthenticateRequest(r)
		if err != nil || !ok {
			http.Error(w, "Unauthorized", http.StatusUnauthorized)
			return
		}

		needed := a.needed(client.User, r)
		for _, attributes := range needed {
			decision, _, refused := reviews.Authorize(r.Context(), attributes)
			if decision == authorizer.DecisionAllow {
				private.ServeHTTP(w, r)
				return
			}
			err = cmp.Or(err, refused)
		}

		if err != nil {
			fail(w, fmt.Errorf("ask the API for permission: %w", err))
			return
		}

		http.Error(w, fmt.Sprintf("Forbidden: user %s may not %s nodes/%s", client.User.GetName(), needed[0].GetVerb(),
			needed[0].GetSubresource()), http.StatusForbidden)
	})
}

// needed returns the permissions for a request. A client needs only one of them. They are those of upstream's kubelet,
// with one exception: a WebSocket that runs a command needs the verb create, although it begins with a GET.
func (a access) needed(client user.Info, r *http.Request) (all []authorizer.Attributes) {
	verb := "create"
	if r.Method == http.MethodGet && r.Header.Get("Upgrade") == "" {
		verb = "get"
	}

	subresources := []string{"proxy"}
	switch first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/"); first {
	case "metrics", "stats":
		subresources = []string{first}
	case "logs":
		subresources = []string{"log"}
	case "pods":
		subresources = []string{"pods", "proxy"}
	}

	for _, subresource := range subresources {
		all = append(all, authorizer.AttributesRecord{
			User:            client,
			Verb:            verb,
			APIVersion:      "v1",
			Resource:        "nodes",
			Subresource:     subresource,
			Name:            a.node,
			ResourceRequest: true,
			Path:            r.URL.Path,
		})
	}
	return all
}
