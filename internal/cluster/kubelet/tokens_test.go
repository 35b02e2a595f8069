//go:build linux

package kubelet

import (
	"testing"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apiruntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
)

func TestTokenIsRenewedAfterTheClockWasSetBack(t *testing.T) {
	for setBack, want := range map[time.Duration]int{0: 1, 10 * time.Second: 1, 10 * time.Minute: 2} {
		request := &authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{
			ExpirationSeconds: new(int64(3600)), BoundObjectRef: &authenticationv1.BoundObjectReference{UID: "pod"}}}
		client, issued := fake.NewClientset(), 0
		client.PrependReactor("create", "serviceaccounts", func(clienttesting.Action) (bool, apiruntime.Object, error) {
			token, now := request.DeepCopy(), time.Now()
			if issued++; issued == 1 {
				now = now.Add(setBack)
			}
			token.Status.ExpirationTimestamp = metav1.NewTime(now.Add(time.Hour))
			return true, token, nil
		})
		cache := newTokenCache(client)
		for range 3 {
			if _, err := cache.getToken("default", "default", request); err != nil {
				t.Fatal(err)
			}
		}
		if issued != want {
			t.Errorf("clock set back by %v: %d tokens, want %d", setBack, issued, want)
		}
	}
}
