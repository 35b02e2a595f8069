package source

import (
	"sync"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// subscribers are notified of newer snapshots. The zero value has none. It is safe for concurrent use.
type subscribers struct {
	mu      sync.Mutex
	signals map[wake.Signal]struct{}
}

// subscribe makes a subscription, and notifies it at once if there is a complete snapshot already.
func (s *subscribers) subscribe(source interface{ Current() *model.Snapshot }) (changed <-chan struct{}, cancel func()) {
	signal := wake.New()
	s.mu.Lock()
	if s.signals == nil {
		s.signals = map[wake.Signal]struct{}{}
	}

	s.signals[signal] = struct{}{}
	s.mu.Unlock() // Current may take a lock that the caller of notify holds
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
