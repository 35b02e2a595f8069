//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"sync"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
)

const (
	tokenTimeout = 10 * time.Second
	// maxTokenClockSkew is how far in the future a token's issue time may be before the API refuses the token. Such a time
	// occurs when the clock is set back.
	maxTokenClockSkew = time.Minute
	tokenMaxAge       = 24 * time.Hour
)

// tokenCache caches the ServiceAccount tokens of pods. They are renewed after 80 % of their lifetime or after a day
// (pkg/kubelet/token).
type tokenCache struct {
	client kubernetes.Interface
	mu     sync.Mutex
	byPod  map[types.UID]map[string]*authenticationv1.TokenRequest
}

func newTokenCache(client kubernetes.Interface) *tokenCache {
	return &tokenCache{client: client, byPod: make(map[types.UID]map[string]*authenticationv1.TokenRequest)}
}

// getToken returns a token for the pod in the request. If the API is down, it returns a cached token as long as that is
// valid.
func (t *tokenCache) getToken(
	namespace, account string, request *authenticationv1.TokenRequest,
) (*authenticationv1.TokenRequest, error) {
	uid := request.Spec.BoundObjectRef.UID
	key := fmt.Sprintf("%s/%s %q %d", namespace, account, request.Spec.Audiences, expirationSeconds(request))

	t.mu.Lock()
	cached := t.byPod[uid][key]
	t.mu.Unlock()

	now := time.Now()
	if cached != nil && isTokenFresh(cached, now) {
		return cached, nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), tokenTimeout)
	defer cancel()

	token, err := t.client.CoreV1().ServiceAccounts(namespace).CreateToken(ctx, account, request, metav1.CreateOptions{})
	if err != nil {
		if cached != nil && now.Before(cached.Status.ExpirationTimestamp.Time) {
			return cached, nil
		}
		return nil, fmt.Errorf("failed to fetch token: %w", err)
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.byPod[uid] == nil {
		t.byPod[uid] = make(map[string]*authenticationv1.TokenRequest)
	}
	t.byPod[uid][key] = token
	return token, nil
}

// isTokenFresh reports whether a token is not yet due for renewal and was not issued too far in the future.
func isTokenFresh(token *authenticationv1.TokenRequest, now time.Time) bool {
	notBefore := issuedAt(token).Add(-maxTokenClockSkew)
	return now.Before(renewalTime(token)) && !now.Before(notBefore)
}

func renewalTime(token *authenticationv1.TokenRequest) time.Time {
	issued := issuedAt(token)
	lifetime := token.Status.ExpirationTimestamp.Sub(issued)
	return issued.Add(min(lifetime/10*8, tokenMaxAge))
}

// issuedAt derives the time at which a token was issued from its expiration time and lifetime.
func issuedAt(token *authenticationv1.TokenRequest) time.Time {
	life := tokenMaxAge
	if seconds := token.Spec.ExpirationSeconds; seconds != nil {
		life = time.Duration(*seconds) * time.Second
	}
	return token.Status.ExpirationTimestamp.Add(-life)
}

// forgetPod drops a pod's tokens.
func (t *tokenCache) forgetPod(uid types.UID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byPod, uid)
}

func expirationSeconds(request *authenticationv1.TokenRequest) int64 {
	if request.Spec.ExpirationSeconds == nil {
		return 0
	}
	return *request.Spec.ExpirationSeconds
}
