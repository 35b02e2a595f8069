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

// accessControl authenticates and authorizes requests to a node.
type accessControl struct {
	nodeName string
	// getAuth returns the authenticator and authorizer. Most clusters never need them, so they are created on the first
	// request from a client other than the API server.
	getAuth func() (delegatedAuth, error)
}

// delegatedAuth authenticates clients by certificate or TokenReview, and authorizes them by SubjectAccessReview.
type delegatedAuth struct {
	authenticator.Request
	authorizer.Authorizer
}

func newAccessControl(nodeName string, clientCAs *x509.CertPool, client kubernetes.Interface) accessControl {
	getAuth := sync.OnceValues(func() (delegatedAuth, error) {
		return newDelegatedAuth(clientCAs, client)
	})
	return accessControl{nodeName: nodeName, getAuth: getAuth}
}

func newDelegatedAuth(clientCAs *x509.CertPool, client kubernetes.Interface) (delegatedAuth, error) {
	// The durations are the kubelet's defaults.
	backoff := webhook.DefaultRetryBackoffWithInitialDelay(500 * time.Millisecond)
	tokens, _, err := authenticatorfactory.DelegatingAuthenticatorConfig{
		TokenAccessReviewClient:  client.AuthenticationV1(),
		TokenAccessReviewTimeout: 10 * time.Second,
		WebhookRetryBackoff:      &backoff,
		CacheTTL:                 2 * time.Minute,
	}.New()
	if err != nil {
		return delegatedAuth{}, fmt.Errorf("review tokens: %w", err)
	}

	permissions, err := authorizerfactory.DelegatingAuthorizerConfig{
		SubjectAccessReviewClient: client.AuthorizationV1(),
		AllowCacheTTL:             5 * time.Minute,
		DenyCacheTTL:              30 * time.Second,
		WebhookRetryBackoff:       &backoff,
	}.New()
	if err != nil {
		return delegatedAuth{}, fmt.Errorf("review permissions: %w", err)
	}

	options := clientcert.DefaultVerifyOptions()
	options.Roots = clientCAs
	certificates := clientcert.New(options, clientcert.CommonNameUserConversion)
	return delegatedAuth{
		Request:    group.NewAuthenticatedGroupAdder(union.New(certificates, tokens)),
		Authorizer: permissions,
	}, nil
}

// requireAuth passes only authorized requests to next. Clients with a system:masters certificate, such as the API
// server, are always allowed, even while the API server is unreachable.
func (a accessControl) requireAuth(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hasPrivilegedCert(r) {
			next.ServeHTTP(w, r)
			return
		}

		auth, err := a.getAuth()
		if err != nil {
			writeError(w, err)
			return
		}

		client, ok, err := auth.AuthenticateRequest(r)
		if err != nil || !ok {
			http.Error(w, "Unauthorized", http.StatusUnauthorized)
			return
		}

		// One of these permissions is enough. An error only matters if none of them is granted.
		permissions := a.requestAttributes(client.User, r)
		for _, attributes := range permissions {
			decision, _, authorizeErr := auth.Authorize(r.Context(), attributes)
			if decision == authorizer.DecisionAllow {
				next.ServeHTTP(w, r)
				return
			}
			err = cmp.Or(err, authorizeErr)
		}

		if err != nil {
			writeError(w, fmt.Errorf("ask the API for permission: %w", err))
			return
		}

		http.Error(w, fmt.Sprintf("Forbidden: user %s may not %s nodes/%s", client.User.GetName(), permissions[0].GetVerb(),
			permissions[0].GetSubresource()), http.StatusForbidden)
	})
}

// hasPrivilegedCert reports whether the request comes with a verified client certificate for the group system:masters.
func hasPrivilegedCert(r *http.Request) bool {
	if r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
		return false
	}
	leaf := r.TLS.VerifiedChains[0][0]
	return slices.Contains(leaf.Subject.Organization, user.SystemPrivilegedGroup)
}

// requestAttributes returns the permissions that allow a request; the client needs any one of them. They match the
// upstream kubelet, with one exception: a WebSocket that runs a command needs the verb "create", although it starts
// with a GET.
func (a accessControl) requestAttributes(client user.Info, r *http.Request) (attributes []authorizer.Attributes) {
	verb := "create"
	if r.Method == http.MethodGet && r.Header.Get("Upgrade") == "" {
		verb = "get"
	}

	subresources := []string{"proxy"}
	firstSegment, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	switch firstSegment {
	case "metrics", "stats":
		subresources = []string{firstSegment}
	case "logs":
		subresources = []string{"log"}
	case "pods":
		subresources = []string{"pods", "proxy"}
	}

	for _, subresource := range subresources {
		attributes = append(attributes, authorizer.AttributesRecord{
			User:            client,
			Verb:            verb,
			APIVersion:      "v1",
			Resource:        "nodes",
			Subresource:     subresource,
			Name:            a.nodeName,
			ResourceRequest: true,
			Path:            r.URL.Path,
		})
	}
	return attributes
}
