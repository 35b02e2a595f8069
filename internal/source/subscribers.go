package source

import (
	"sync"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// subscribers is the set of channels to notify of a new snapshot. The zero value is an empty set. It is safe for
// concurrent use.
type subscribers struct {
	mu      sync.Mutex
	signals map[wake.Signal]struct{}
}

// subscribe adds a subscriber. If source already has a complete snapshot, the subscriber is notified immediately.
func (s *subscribers) subscribe(
	source interface{ Current() *model.Snapshot },
) (changed <-chan struct{}, cancel func()) {
	signal := wake.New()

	s.mu.Lock()
	if s.signals == nil {
		s.signals = map[wake.Signal]struct{}{}
	}
	s.signals[signal] = struct{}{}
	s.mu.Unlock()

	// s.mu must not be held here, because Current may take a lock that a caller of notifyAll holds.
	if source.Current().Complete {
		signal.Notify()
	}

	return signal, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.signals, signal)
	}
}

func (s *subscribers) notifyAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.signals {
		c.Notify()
	}
}
