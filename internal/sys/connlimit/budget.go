package connlimit

import (
	"cmp"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// Budget limits the file descriptors and the memory that the HTTP proxies of a process use for requests. Each request
// holds a Claim, which covers one backend connection at a time.
//
// A client is refused once it holds as much as is still free, so on its own it can take half of the budget. In the same
// way, a host name can take three quarters, and a namespace seven eighths.
type Budget struct {
	// SpareFiles is how many file descriptors are set aside for bodies that are buffered on disk. As many again are set
	// aside for UDP sessions.
	SpareFiles int

	// lockFreeClaimsLeft counts a pool of claims that are granted without the lock and without a fairness check. The pool
	// is large enough for nearly all normal traffic.
	lockFreeClaimsLeft atomic.Int64
	isHalfUsed         atomic.Bool // if set, every claim is checked for fairness
	sockets            backendSockets
	limits             *Limits
	refusalCounts      [numResources]atomic.Uint64
	log                *slog.Logger
	warnLimiter        rate.Sometimes

	mu            sync.Mutex
	total, free   resourceAmounts
	usageByHolder map[ClaimOwner]resourceAmounts // has an entry for each client, host and namespace
}

// The indexes of resourceAmounts.
const (
	resourceFiles = iota
	resourceMemory
	numResources
)

var resourceNames = [numResources]string{"files", "memory"}

type resourceAmounts [numResources]int64

// memoryPerRequest is what an ordinary request needs for its buffers and goroutines.
const memoryPerRequest = 128 << 10

func newBudget(files int, memory int64, log *slog.Logger) *Budget {
	// Buffered bodies and UDP sessions get a sixteenth of the files each, and backend sockets get the rest. Allow fewer
	// requests than sockets, so that closing idle sockets always makes room for a request.
	spare := max(files/16, 1)
	claims := int64(files - 4*spare)
	lockFree := min(claims, memory/memoryPerRequest) / 8 // an eighth of the budget
	b := &Budget{
		SpareFiles:    spare,
		sockets:       backendSockets{freeSockets: files - 2*spare, byOwner: map[IdleCloser]int{}},
		log:           log,
		warnLimiter:   rate.Sometimes{Interval: time.Hour},
		usageByHolder: map[ClaimOwner]resourceAmounts{},
		free:          resourceAmounts{resourceFiles: claims - lockFree, resourceMemory: memory - lockFree*memoryPerRequest},
	}

	b.total = b.free
	b.lockFreeClaimsLeft.Store(lockFree)
	return b
}

// ClaimOwner identifies the client and the site that a Claim is charged to.
type ClaimOwner struct {
	Client    netip.Addr // the zero Addr for the proxy's own requests
	Namespace string
	Host      string // tells the sites of one namespace apart
}

// fairShareLimit limits one client, host or namespace. It is refused once it holds maxMultipleOfFree times as much as
// is still free.
type fairShareLimit struct {
	key               ClaimOwner
	maxMultipleOfFree int64
}

func (h ClaimOwner) fairShareLimits() [3]fairShareLimit {
	return [3]fairShareLimit{
		{ClaimOwner{Client: ClientKey(h.Client)}, 1},
		{ClaimOwner{Namespace: h.Namespace, Host: cmp.Or(h.Host, "*")}, 3},
		{ClaimOwner{Namespace: cmp.Or(h.Namespace, "*")}, 7},
	}
}

// Claim is the part of a Budget that one request holds. The zero value holds nothing.
type Claim struct {
	budget *Budget
	holder ClaimOwner
	amount resourceAmounts // zero for a lock-free claim
}

// Acquire claims the resources for one request, plus extraMemory bytes.
func (b *Budget) Acquire(h ClaimOwner, extraMemory int64) (c Claim, ok bool) {
	// Try the lock-free pool first. If it is empty, undo the decrement.
	if extraMemory == 0 && !b.isHalfUsed.Load() {
		if b.lockFreeClaimsLeft.Add(-1) >= 0 {
			return Claim{budget: b}, true
		}
		b.lockFreeClaimsLeft.Add(1)
	}
	return b.acquireFairShare(h, resourceAmounts{1, memoryPerRequest + extraMemory})
}

// IsOverFairShare reports whether a namespace holds at least as much of a resource as remains free. Optional work for
// that namespace should then be skipped.
func (b *Budget) IsOverFairShare(namespace string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	held := b.usageByHolder[ClaimOwner{Namespace: namespace}]
	return held[resourceFiles] >= b.free[resourceFiles] || held[resourceMemory] >= b.free[resourceMemory]
}

// IsMostlyHeldBy reports whether a client has reached its share of a resource, and holds more of it than all other
// clients together.
func (b *Budget) IsMostlyHeldBy(client netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	for r, held := range b.usageByHolder[ClaimOwner{Client: ClientKey(client)}] {
		heldByOthers := b.total[r] - b.free[r] - held
		if client.IsValid() && held >= b.free[r] && held > heldByOthers {
			return true
		}
	}
	return false
}

// AcquireMemory claims only memory.
func (b *Budget) AcquireMemory(h ClaimOwner, size int64) (c Claim, ok bool) {
	return b.acquireFairShare(h, resourceAmounts{0, size})
}

// acquireFairShare grants a claim unless its client, host or namespace already holds more than its share.
func (b *Budget) acquireFairShare(h ClaimOwner, wanted resourceAmounts) (c Claim, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for _, level := range h.fairShareLimits() {
		for r, held := range b.usageByHolder[level.key] {
			// The proxy's own requests have no client address, so their client key is empty. They skip the per-client limit.
			if level.key != (ClaimOwner{}) && wanted[r] > 0 && held/level.maxMultipleOfFree >= b.free[r] {
				b.recordRefusal(r, h)
				return c, false
			}
		}
	}

	c = Claim{budget: b, holder: h, amount: wanted}
	b.updateUsage(c, 1)
	return c, true
}

func (b *Budget) recordRefusal(resource int, h ClaimOwner) {
	b.refusalCounts[resource].Add(1)
	b.warnLimiter.Do(func() {
		b.log.Warn("too many requests at once: some get error 503; raise the limit if these clients are welcome",
			"limit", resourceNames[resource], "client", h.Client, "namespace", h.Namespace, "host", h.Host)
	})
}

// updateUsage adds a claim to the totals if sign is 1, and subtracts it if sign is -1. The caller must hold b.mu.
func (b *Budget) updateUsage(c Claim, sign int64) {
	add := func(to resourceAmounts, sign int64) resourceAmounts {
		return resourceAmounts{to[resourceFiles] + sign*c.amount[resourceFiles],
			to[resourceMemory] + sign*c.amount[resourceMemory]}
	}

	b.free = add(b.free, -sign)
	b.isHalfUsed.Store(2*b.free[resourceMemory] <= b.total[resourceMemory] ||
		2*b.free[resourceFiles] <= b.total[resourceFiles])

	// Update the accounts of the client, the host and the namespace, and forget those that hold nothing.
	for _, l := range c.holder.fairShareLimits() {
		if held := add(b.usageByHolder[l.key], sign); held == (resourceAmounts{}) {
			delete(b.usageByHolder, l.key)
		} else {
			b.usageByHolder[l.key] = held
		}
	}
}

// Release returns the claim to its Budget. It is safe to call twice.
func (c *Claim) Release() {
	switch b := c.budget; {
	case b == nil: // already released
	case c.amount == resourceAmounts{}: // a lock-free claim
		b.lockFreeClaimsLeft.Add(1)
	default:
		b.mu.Lock()
		defer b.mu.Unlock()
		b.updateUsage(*c, -1)
	}
	c.budget = nil
}
