package metallb_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// put creates or replaces an object of a kind and a version of MetalLB's.
func (m metalLB) put(t *testing.T, version, kind, name, spec string) {
	t.Helper()
	o := object(t, fmt.Sprintf("{apiVersion: metallb.io/%s, kind: %s, metadata: {name: %s}, spec: %s}",
		version, kind, name, spec))
	resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
	poll.Until(t, name+" is applied", func() bool {
		_, err := m.custom.Resource(resource).Namespace(m.namespace).Apply(t.Context(), name, o,
			metav1.ApplyOptions{FieldManager: "test", Force: true})
		if err != nil {
			t.Log(err)
		}
		return err == nil
	})
}

func (m metalLB) waitConfig(t *testing.T, what string, is func(*model.LoadBalancing) bool) {
	t.Helper()
	poll.Until(t, what, func() bool { l := m.builder.Current().LoadBalancing; return l != nil && is(l) })
}

func TestAnAgentFollowsTheObjectsForBGP(t *testing.T) {
	m := startMetalLB(t)
	m.put(t, "v1beta1", "IPAddressPool", "far", "{addresses: [203.0.113.0/24]}")
	m.put(t, "v1beta1", "Community", "known", `{communities: [{name: keep, value: "65535:65281"}]}`)
	m.put(t, "v1beta1", "BGPAdvertisement", "all", "{communities: [keep]}")
	m.waitEvent(t, "IPAddressPool", `NotAdvertised pool "far" is not advertised by BGP`)
	m.put(t, "v1beta1", "BGPPeer", "old", "{myASN: 4200000000, peerASN: 64513, peerAddress: 192.0.2.1, holdTime: 30s, "+
		"peerPort: 0, nodeSelectors: [{matchExpressions: [{key: rack, operator: In, values: [a]}]}]}")
	m.waitConfig(t, "the peer of v1beta1, and the community", func(l *model.LoadBalancing) bool {
		if len(l.Peers) != 1 || len(l.Pools[0].BGPAdvertisements) != 1 {
			return false
		}
		s := l.Peers[0].Session
		return s.LocalASN == 4200000000 && s.Port == 179 && s.HoldTime == 30*time.Second && s.Keepalive == 10*time.Second &&
			l.Peers[0].Nodes.String() == "rack=a" && slices.Equal(l.Pools[0].BGPAdvertisements[0].Communities,
			[]uint32{0xffffff01})
	})

	m.put(t, "v1beta2", "BGPPeer", "new",
		"{myASN: 64512, dynamicASN: external, peerAddress: 192.0.2.2, passwordSecret: {name: md5}, bfdProfile: fast}")
	m.waitEvent(t, "BGPPeer", "NotServed no node opens a session with this peer, because there is no Secret")
	m.put(t, "v1beta1", "BFDProfile", "fast", "{receiveInterval: 100}")
	secrets := m.CoreV1().Secrets(m.namespace)
	secret, err := secrets.Create(t.Context(), &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "md5"},
		Type: corev1.SecretTypeBasicAuth, StringData: map[string]string{"password": "first"}}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	hasPassword := func(want model.Password) func(*model.LoadBalancing) bool {
		return func(l *model.LoadBalancing) bool {
			return len(l.Peers) == 2 && l.Peers[0].Session.Password == want &&
				l.Peers[0].BFD.ReceiveInterval == 100*time.Millisecond
		}
	}
	m.waitConfig(t, "the password", hasPassword("first"))
	secret.Data["password"] = []byte("second")
	if _, err := secrets.Update(t.Context(), secret, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	m.waitConfig(t, "the new password", hasPassword("second"))
}

func TestAnAgentMayWriteStatusObjectsOnlyInTheNamespaceOfThePools(t *testing.T) {
	m := startMetalLB(t)
	for _, resource := range []string{"servicebgpstatuses", "servicel2statuses"} {
		for namespace, want := range map[string]bool{m.namespace: true, "default": false} {
			review, err := m.agent.AuthorizationV1().SelfSubjectAccessReviews().Create(t.Context(),
				&authorizationv1.SelfSubjectAccessReview{Spec: authorizationv1.SelfSubjectAccessReviewSpec{
					ResourceAttributes: &authorizationv1.ResourceAttributes{Group: "metallb.io", Resource: resource,
						Namespace: namespace, Verb: "create"}}}, metav1.CreateOptions{})
			if err != nil || review.Status.Allowed != want {
				t.Errorf("%s in %s: %+v, %v", resource, namespace, review.Status, err)
			}
		}
	}
}
