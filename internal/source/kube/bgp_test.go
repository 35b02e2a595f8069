package kube

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source/metallb"
)

// The cluster has BGPPeer only in v1beta1, and a pool that does not fit its type.
func TestAMissingRightForBGPIsReportedUntilItIsGranted(t *testing.T) {
	for resource, want := range map[string]string{
		"bgppeers":          "the account may not read bgppeers",
		"bgpadvertisements": "the account may not read bgpadvertisements",
		"secrets":           "the account may not read the Secret metallb-system/md5",
	} {
		t.Run(resource, func(t *testing.T) {
			client, core := metalLBClient(), withPassword()
			if err := errors.Join(client.Tracker().Add(custom("IPAddressPool", "odd", map[string]any{"addresses": "all"})),
				client.Tracker().Add(custom("BGPPeer", "router", map[string]any{"myASN": int64(1), "peerASN": int64(2),
					"peerAddress": "192.0.2.1", "passwordSecret": map[string]any{"name": "md5"}}))); err != nil {
				t.Fatal(err)
			}
			var granted atomic.Bool
			refusal := func(a clienttesting.Action) error {
				switch r := a.GetResource(); {
				case r.Resource == resource && !granted.Load():
					return apierrors.NewForbidden(r.GroupResource(), "", errors.New("no right"))
				case r.Version == "v1beta2":
					return apierrors.NewNotFound(r.GroupResource(), "")
				}
				return nil
			}
			for _, f := range []*clienttesting.Fake{&client.Fake, &core.Fake} {
				f.PrependReactor("list", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
					err := refusal(a)
					return err != nil, nil, err
				})
			}
			b := watchQuickly(t, core, client, time.Millisecond, WatchOptions{WatchLoadBalancing: true})
			eventually(t, b, "the configuration", func(s *model.Snapshot) bool { return s.LoadBalancing != nil })
			if l := b.Current().LoadBalancing; len(l.Peers) > 0 || !strings.Contains(fmt.Sprint(l.Notes), want) ||
				!strings.Contains(l.Problem, "spec.addresses must be a list") {
				t.Errorf("got %+v", l)
			}
			granted.Store(true)
			eventually(t, b, "the peer", func(s *model.Snapshot) bool {
				return len(s.LoadBalancing.Peers) == 1 && !strings.Contains(fmt.Sprint(s.LoadBalancing.Notes), want)
			})
		})
	}
}

func TestSecretsAreRequestedOnlyOnceAPeerNamesOne(t *testing.T) {
	client, core := metalLBClient(), withPassword()
	add := func(name, address, secret string) {
		t.Helper()
		peer := custom("BGPPeer", name, map[string]any{"myASN": int64(1), "peerASN": int64(2), "peerAddress": address,
			"passwordSecret": map[string]any{"name": secret}})
		peer.SetAPIVersion("metallb.io/v1beta2")
		if err := client.Tracker().Add(peer); err != nil {
			t.Fatal(err)
		}
	}
	add("open", "192.0.2.1", "")
	b := watchQuickly(t, core, client, time.Millisecond, WatchOptions{WatchLoadBalancing: true})
	eventually(t, b, "the first peer", func(s *model.Snapshot) bool {
		return s.LoadBalancing != nil && len(s.LoadBalancing.Peers) == 1
	})
	for _, a := range core.Actions() {
		if a.GetResource().Resource == "secrets" {
			t.Errorf("the request %s secrets was sent", a.GetVerb())
		}
	}
	add("signed", "192.0.2.2", "md5")
	eventually(t, b, "the second peer", func(s *model.Snapshot) bool {
		if strings.Contains(fmt.Sprint(s.LoadBalancing.Notes), "no Secret") {
			t.Errorf("the Secret was missed before it was read: %v", s.LoadBalancing.Notes)
		}
		return len(s.LoadBalancing.Peers) == 2 && s.LoadBalancing.Peers[1].Session.Password == "x"
	})
}

// withPassword returns an API that has the Secret md5.
func withPassword() *fake.Clientset {
	return fake.NewClientset(namespace, &corev1.Secret{Type: corev1.SecretTypeBasicAuth,
		ObjectMeta: metav1.ObjectMeta{Namespace: metallb.PoolConfigNamespace, Name: "md5"},
		Data:       map[string][]byte{"password": []byte("x")}})
}

func TestOneRefusalAtTheStartDoesNotCountAsNoPeers(t *testing.T) {
	client := metalLBClient()
	peer := custom("BGPPeer", "router", map[string]any{"myASN": int64(1), "peerASN": int64(2), "peerAddress": "192.0.2.1"})
	peer.SetAPIVersion("metallb.io/v1beta2")
	if err := client.Tracker().Add(peer); err != nil {
		t.Fatal(err)
	}
	var refused atomic.Bool
	client.PrependReactor("list", "bgppeers", func(a clienttesting.Action) (bool, runtime.Object, error) {
		return !refused.Swap(true), nil, apierrors.NewForbidden(a.GetResource().GroupResource(), "", errors.New("starting"))
	})
	b := watchQuickly(t, withPassword(), client, time.Second, WatchOptions{WatchLoadBalancing: true})
	eventually(t, b, "the configuration", func(s *model.Snapshot) bool { return s.LoadBalancing != nil })
	if l := b.Current().LoadBalancing; len(l.Peers) != 1 {
		t.Errorf("the first configuration is %+v", l)
	}
}
