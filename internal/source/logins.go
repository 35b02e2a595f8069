package source

import (
	"container/list"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"sync"

	"minato/internal/model"
)

const (
	// maxPasswordBytes limits the cost of a check, because the time for SHA-crypt grows with the square of the length.
	// htpasswd itself accepts 255 bytes.
	maxPasswordBytes = 1024
	// maxCachedLogins is the size at which the cache of a loginChecker is cleared. Real password files have far fewer
	// users.
	maxCachedLogins = 10_000
)

// loginChecker verifies the logins for one password file. A strong hash takes a tenth of a second, and browsers send
// the password with every request, so it caches successful logins.
//
// It verifies one password at a time, so that guessing cannot occupy all CPUs. Waiting clients take turns: in each
// round, every client gets one check.
type loginChecker struct {
	verify   func(user, password string) bool
	salt     string   // makes the digests useless outside this process
	accepted sync.Map // the cache, keyed by loginDigest

	mu            sync.Mutex
	acceptedCount int
	pending       list.List // holds *pendingLogin in the order of arrival, including the one that is being verified
	pendingCounts map[netip.Addr]int
	current       *pendingLogin // the login whose turn it is; nil if none is pending
}

// loginDigest is a hash of a user name, a password and a salt.
type loginDigest [sha256.Size]byte

// pendingLogin is a request that waits for the result of its login.
type pendingLogin struct {
	digest  loginDigest
	client  netip.Addr
	round   int
	element *list.Element // nil once the login has left the queue
	// wake is closed when it is this login's turn, or when the check of an identical login has decided it.
	wake               chan struct{}
	isDecided, isValid bool
}

func newLoginChecker(verify func(user, password string) bool) *loginChecker {
	return &loginChecker{verify: verify, salt: rand.Text(), pendingCounts: map[netip.Addr]int{}}
}

// check reports whether the login is valid. It returns false without a check if ctx ends before the login's turn.
func (c *loginChecker) check(ctx context.Context, login model.Login) bool {
	if len(login.Password) > maxPasswordBytes {
		return false
	}
	digest := loginDigest(sha256.Sum256(fmt.Appendf(nil, "%q %q %s", login.User, login.Password, c.salt)))
	if _, ok := c.accepted.Load(digest); ok {
		return true
	}

	p, isFirst := c.enqueue(digest, login.Client)
	defer c.leave(p)
	if !isFirst {
		select {
		case <-p.wake:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return false
		}
		if p.isDecided {
			return p.isValid
		}
	}

	_, isValid := c.accepted.Load(digest) // an identical login may have succeeded just before enqueue
	isValid = isValid || c.verify(login.User, login.Password)
	c.decide(p, isValid)
	return isValid
}

// enqueue adds a login to the round after those of its client's other logins. isFirst means that it need not wait.
func (c *loginChecker) enqueue(digest loginDigest, client netip.Addr) (p *pendingLogin, isFirst bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	p = &pendingLogin{digest: digest, client: client, wake: make(chan struct{})}
	p.element = c.pending.PushBack(p)
	c.pendingCounts[client]++
	if c.current == nil {
		c.current = p
		return p, true
	}

	p.round = c.current.round + c.pendingCounts[client]
	return p, false
}

// decide caches the result of a check, and passes it to the identical logins that wait.
func (c *loginChecker) decide(checked *pendingLogin, isValid bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if isValid {
		c.acceptedCount++
		if c.acceptedCount > maxCachedLogins {
			c.accepted.Clear()
			c.acceptedCount = 1
		}
		c.accepted.Store(checked.digest, true)
	}

	for element := c.pending.Front(); element != nil; {
		p := element.Value.(*pendingLogin)
		element = element.Next()
		if p != checked && p.digest == checked.digest {
			c.removeLocked(p)
			p.isDecided, p.isValid = true, isValid
			close(p.wake)
		}
	}
}

// leave removes a login from the queue. If it was this login's turn, the oldest login of the earliest round is next.
func (c *loginChecker) leave(p *pendingLogin) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if p.element != nil {
		c.removeLocked(p)
	}
	if c.current != p {
		return
	}

	c.current = nil
	for element := c.pending.Front(); element != nil; element = element.Next() {
		if next := element.Value.(*pendingLogin); c.current == nil || next.round < c.current.round {
			c.current = next
		}
	}
	if c.current != nil {
		close(c.current.wake)
	}
}

func (c *loginChecker) removeLocked(p *pendingLogin) {
	c.pending.Remove(p.element)
	p.element = nil

	c.pendingCounts[p.client]--
	if c.pendingCounts[p.client] == 0 {
		delete(c.pendingCounts, p.client)
	}
}
