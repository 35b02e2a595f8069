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
	tokenTimeout      = 10 * time.Second
	maxTokenClockSkew = time.Minute // the API refuses a token that is further in the future, as after the clock was set back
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
func (t *tokenCache) getToken(namespace, account string, request *authenticationv1.TokenRequest) (*authenticationv1.TokenRequest,
	error) {
	uid := request.Spec.BoundObjectRef.UID
	key := fmt.Sprintf("%s/%s %q %d", namespace, account, request.Spec.Audiences, expirationSeconds(request))
	t.mu.Lock()
	cached := t.byPod[uid][key]
	t.mu.Unlock()
	now := time.Now()
	if cached != nil && now.Before(renewalTime(cached)) && !now.Before(issuedAt(cached).Add(-maxTokenClockSkew)) {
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

func renewalTime(token *authenticationv1.TokenRequest) time.Time {
	issued := issuedAt(token)
	return issued.Add(min(token.Status.ExpirationTimestamp.Sub(issued)/10*8, tokenMaxAge))
}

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
