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

// Budget has the files and the memory for what the proxies of a process do beyond the connections of clients. Each
// request has a Claim, which is for one connection to a backend at a time.
//
// A client gets another Claim only while it holds less than is free, so there is always room for the next client. A
// host may hold three times what is free, and a namespace seven times.
type Budget struct {
	// SpareFiles is the number of files for buffered bodies, and again for sessions of UDP.
	SpareFiles int

	// fastClaims counts the usual claims that are left for anybody. They need no lock, and a proxy rarely has more requests.
	fastClaims  atomic.Int64
	halfUsed    atomic.Bool // half is held, so somebody may have too much for a quick claim
	sockets     backendSockets
	limits      *Limits // that it belongs to
	refused     [numResources]atomic.Uint64
	log         *slog.Logger
	warnLimiter rate.Sometimes

	mu          sync.Mutex
	total, free resourceAmounts
	held        map[Holder]resourceAmounts // each key has the fields of one level
}

// The resources, which are the indexes of an amount.
const (
	resourceFiles = iota
	resourceMemory
	numResources
)

var resourceNames = [numResources]string{"files", "memory"}

type resourceAmounts [numResources]int64

// memoryPerRequest is what a request needs for its buffers and goroutines.
const memoryPerRequest = 128 << 10

func newBudget(files int, memory int64, log *slog.Logger) *Budget {
	spare := max(files/16, 1)
	claims := int64(files - 4*spare) // fewer than sockets, so that closing the idle ones always helps
	quick := min(claims, memory/memoryPerRequest) / 8
	b := &Budget{
		SpareFiles:  spare,
		sockets:     backendSockets{free: files - 2*spare, byOwner: map[IdleCloser]int{}},
		log:         log,
		warnLimiter: rate.Sometimes{Interval: time.Hour},
		held:        map[Holder]resourceAmounts{},
		free:        resourceAmounts{claims - quick, memory - quick*memoryPerRequest},
	}

	b.total = b.free
	b.fastClaims.Store(quick)
	return b
}

// Holder says whom a Claim is for.
type Holder struct {
	Client    netip.Addr // invalid: the proxy itself
	Namespace string
	Host      string // any name for a site of that namespace
}

// shareLevel is a key of Budget.held, and how many times the free amount it may hold.
type shareLevel struct {
	key       Holder
	maxFactor int64
}

func (h Holder) shareLevels() [3]shareLevel {
	return [3]shareLevel{
		{Holder{Client: ClientKey(h.Client)}, 1},
		{Holder{Namespace: h.Namespace, Host: cmp.Or(h.Host, "*")}, 3},
		{Holder{Namespace: cmp.Or(h.Namespace, "*")}, 7},
	}
}

// Claim is a part of a Budget. The zero value has nothing.
type Claim struct {
	budget *Budget
	holder Holder
	amount resourceAmounts // zero: it is a quick one
}

// Acquire claims the room for a request, with some bytes more than usual.
func (b *Budget) Acquire(h Holder, extraMemory int64) (c Claim, ok bool) {
	if extraMemory == 0 && !b.halfUsed.Load() {
		if b.fastClaims.Add(-1) >= 0 {
			return Claim{budget: b}, true
		}
		b.fastClaims.Add(1)
	}
	return b.acquireLocked(h, resourceAmounts{1, memoryPerRequest + extraMemory})
}

// IsOverFairShare reports whether a namespace holds as much as is free, so that its optional work should be left out.
func (b *Budget) IsOverFairShare(namespace string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	held := b.held[Holder{Namespace: namespace}]
	return held[resourceFiles] >= b.free[resourceFiles] || held[resourceMemory] >= b.free[resourceMemory]
}

// AcquireMemory claims only memory.
func (b *Budget) AcquireMemory(h Holder, size int64) (c Claim, ok bool) {
	return b.acquireLocked(h, resourceAmounts{0, size})
}

func (b *Budget) acquireLocked(h Holder, wanted resourceAmounts) (c Claim, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range h.shareLevels() {
		for r, held := range b.held[l.key] {
			if l.key != (Holder{}) && wanted[r] > 0 && held/l.maxFactor >= b.free[r] {
				b.recordRefusal(r, h)
				return c, false
			}
		}
	}
	c = Claim{b, h, wanted}
	b.account(c, 1)
	return c, true
}

func (b *Budget) recordRefusal(resource int, h Holder) {
	b.refused[resource].Add(1)
	b.warnLimiter.Do(func() {
		b.log.Warn("too many requests at once: some get error 503; raise the limit if these clients are welcome",
			"limit", resourceNames[resource], "client", h.Client, "namespace", h.Namespace, "host", h.Host)
	})
}

// account adds or subtracts a claim. The mutex is held.
func (b *Budget) account(c Claim, sign int64) {
	add := func(to resourceAmounts, sign int64) resourceAmounts {
		return resourceAmounts{to[resourceFiles] + sign*c.amount[resourceFiles], to[resourceMemory] + sign*c.amount[resourceMemory]}
	}
	b.free = add(b.free, -sign)
	b.halfUsed.Store(2*b.free[resourceMemory] <= b.total[resourceMemory] || 2*b.free[resourceFiles] <= b.total[resourceFiles])
	for _, l := range c.holder.shareLevels() {
		if held := add(b.held[l.key], sign); held == (resourceAmounts{}) {
			delete(b.held, l.key)
		} else {
			b.held[l.key] = held
		}
	}
}

// Release gives the claim back. It may be called again.
func (c *Claim) Release() {
	switch b := c.budget; {
	case b == nil:
	case c.amount == resourceAmounts{}:
		b.fastClaims.Add(1)
	default:
		b.mu.Lock()
		defer b.mu.Unlock()
		b.account(*c, -1)
	}
	c.budget = nil
}
