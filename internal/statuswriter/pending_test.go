package statuswriter_test

import (
	"sync"
	"testing"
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
