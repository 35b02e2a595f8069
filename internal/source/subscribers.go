package source

import (
	"sync"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// subscribers are notified of newer snapshots. The zero value has none. It is safe for concurrent use.
type subscribers struct {
	mu  sync.Mutex
	all map[wake.Signal]struct{}
}

// add makes a subscription, and notifies it at once if there is a complete snapshot already.
func (s *subscribers) add(of interface{ Current() *model.Snapshot }) (changed <-chan struct{}, cancel func()) {
	c := wake.New()
	s.mu.Lock()
	if s.all == nil {
		s.all = map[wake.Signal]struct{}{}
	}

	s.all[c] = struct{}{}
	s.mu.Unlock() // Current may take a lock that the caller of notify holds
	if of.Current().Complete {
		c.Notify()
	}

	return c, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.all, c)
	}
}

func (s *subscribers) notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.all {
		c.Notify()
	}
}
