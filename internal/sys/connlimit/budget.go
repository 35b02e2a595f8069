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

	// quick counts the usual claims that are left for anybody. They need no lock, and a proxy rarely has more requests.
	quick   atomic.Int64
	tight   atomic.Bool // half is held, so somebody may have too much for a quick claim
	sockets sockets
	limits  *Limits // that it belongs to
	refused [resources]atomic.Uint64
	log     *slog.Logger
	warning rate.Sometimes

	mu        sync.Mutex
	all, free amount
	held      map[Holder]amount // each key has the fields of one level
}

// The resources, which are the indexes of an amount.
const (
	inFiles = iota
	inMemory
	resources
)

var resourceNames = [resources]string{"files", "memory"}

type amount [resources]int64

// usualMemory is what a request needs for its buffers and goroutines.
const usualMemory = 128 << 10

func newBudget(files int, memory int64, log *slog.Logger) *Budget {
	spare := max(files/16, 1)
	claims := int64(files - 4*spare) // fewer than sockets, so that closing the idle ones always helps
	quick := min(claims, memory/usualMemory) / 8
	b := &Budget{
		SpareFiles: spare,
		sockets:    sockets{free: files - 2*spare, byOwner: map[IdleCloser]int{}},
		log:        log,
		warning:    rate.Sometimes{Interval: time.Hour},
		held:       map[Holder]amount{},
		free:       amount{claims - quick, memory - quick*usualMemory},
	}

	b.all = b.free
	b.quick.Store(quick)
	return b
}

// Holder says whom a Claim is for.
type Holder struct {
	Client    netip.Addr // invalid: the proxy itself
	Namespace string
	Host      string // any name for a site of that namespace
}

// level is a key of Budget.held, and how many times the free amount it may hold.
type level struct {
	key   Holder
	times int64
}

func (h Holder) levels() [3]level {
	return [3]level{
		{Holder{Client: ClientKey(h.Client)}, 1},
		{Holder{Namespace: h.Namespace, Host: cmp.Or(h.Host, "*")}, 3},
		{Holder{Namespace: cmp.Or(h.Namespace, "*")}, 7},
	}
}

// Claim is a part of a Budget. The zero value has nothing.
type Claim struct {
	budget *Budget
	holder Holder
	amount amount // zero: it is a quick one
}

// Acquire claims the room for a request, with some bytes more than usual.
func (b *Budget) Acquire(h Holder, more int64) (c Claim, ok bool) {
	if more == 0 && !b.tight.Load() {
		if b.quick.Add(-1) >= 0 {
			return Claim{budget: b}, true
		}
		b.quick.Add(1)
	}
	return b.take(h, amount{1, usualMemory + more})
}

// IsOverFairShare reports whether a namespace holds as much as is free, so that its optional work should be left out.
func (b *Budget) IsOverFairShare(namespace string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	held := b.held[Holder{Namespace: namespace}]
	return held[inFiles] >= b.free[inFiles] || held[inMemory] >= b.free[inMemory]
}

// AcquireMemory claims only memory.
func (b *Budget) AcquireMemory(h Holder, size int64) (c Claim, ok bool) {
	return b.take(h, amount{0, size})
}

func (b *Budget) take(h Holder, wanted amount) (c Claim, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range h.levels() {
		for r, held := range b.held[l.key] {
			if l.key != (Holder{}) && wanted[r] > 0 && held/l.times >= b.free[r] {
				b.refuse(r, h)
				return c, false
			}
		}
	}
	c = Claim{b, h, wanted}
	b.count(c, 1)
	return c, true
}

func (b *Budget) refuse(resource int, h Holder) {
	b.refused[resource].Add(1)
	b.warning.Do(func() {
		b.log.Warn("too many requests at once: some get error 503; raise the limit if these clients are welcome",
			"limit", resourceNames[resource], "client", h.Client, "namespace", h.Namespace, "host", h.Host)
	})
}

// count adds or subtracts a claim. The mutex is held.
func (b *Budget) count(c Claim, sign int64) {
	add := func(to amount, sign int64) amount {
		return amount{to[inFiles] + sign*c.amount[inFiles], to[inMemory] + sign*c.amount[inMemory]}
	}
	b.free = add(b.free, -sign)
	b.tight.Store(2*b.free[inMemory] <= b.all[inMemory] || 2*b.free[inFiles] <= b.all[inFiles])
	for _, l := range c.holder.levels() {
		if held := add(b.held[l.key], sign); held == (amount{}) {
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
	case c.amount == amount{}:
		b.quick.Add(1)
	default:
		b.mu.Lock()
		defer b.mu.Unlock()
		b.count(*c, -1)
	}
	c.budget = nil
}
