package statuswriter_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"minato/test/kit/poll"
)

func TestASlowWriteDelaysNoOtherAndKeepsBothItsAddresses(t *testing.T) {
	admit := make(chan struct{})
	release := sync.OnceFunc(func() { close(admit) })
	defer release()
	c := start(t, func(c *cluster) {
		c.webhook = func(service string) {
			if service == "a" {
				<-admit
			}
		}
	}, balancer("a", has("192.0.2.200"), asks("192.0.2.201")), balancer("b", asks("192.0.2.202")))
	c.wait(t, "b", "192.0.2.202")
	c.create(t, balancer("old", asks("192.0.2.200")))
	c.create(t, balancer("new", asks("192.0.2.201"), createdAt(9)))
	c.waitEvent(t, "Service/new Warning AllocationFailed")
	if got := c.addrs(t, "old"); got != "" {
		t.Errorf("another Service has got %s, which a still has", got)
	}
	release()
	c.wait(t, "a", "192.0.2.201")
	c.wait(t, "old", "192.0.2.200")
}

func TestAnEditedServiceLeavesASharedAddressAlsoIfItsSlowWriteFails(t *testing.T) {
	admit := make(chan struct{})
	release := sync.OnceFunc(func() { close(admit) })
	defer release()
	var asked, refused atomic.Bool
	c := start(t, func(c *cluster) {
		c.webhook = func(service string) {
			if service == "older" {
				asked.Store(true)
				<-admit
			}
		}
		c.PrependReactor("patch", "services", func(a clienttesting.Action) (bool, runtime.Object, error) {
			return a.(clienttesting.PatchAction).GetName() == "older" && !refused.Swap(true), nil, errors.New("timeout")
		})
	}, balancer("older", createdAt(1), shares("key", 81), has("192.0.2.200")),
		balancer("web", createdAt(2), shares("key", 80), has("192.0.2.200")))
	c.create(t, balancer("other", asks("192.0.2.201")))
	c.wait(t, "other", "192.0.2.201") // so that the Writer knows the Service before its edit
	c.edit(t, "tenant", "older", shares("key", 80))
	poll.Until(t, "the write", asked.Load)
	c.create(t, balancer("late", asks("192.0.2.201"), createdAt(9))) // so that there is a round meanwhile
	c.waitEvent(t, "Service/late Warning AllocationFailed")
	release()
	poll.Until(t, "an end of the sharing", func() bool { return c.addrs(t, "older") != c.addrs(t, "web") })
	if got := c.addrs(t, "web"); got != "192.0.2.200" {
		t.Errorf("web has moved to %q", got)
	}
}
