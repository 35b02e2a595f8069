package http2

import (
	"sync"
	"time"
)

// At most maxIdleWorkers wait for another stream, and for workerTime at most.
const (
	maxIdleWorkers = 256
	workerTime     = time.Second
)

// workers uses goroutines again, because growing the stack of a new one is a large part of a small request's cost.
type workers struct {
	mu       sync.Mutex
	idle     []chan *stream // the last one is used first, since its stack is still in the CPU's cache
	expiring bool           // a timer will call dismiss
	stopped  bool
}

// start serves a stream in another goroutine.
func (w *workers) start(s *stream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.idle) - 1; last >= 0 {
		w.idle[last] <- s
		w.idle = w.idle[:last]
		return
	}
	go w.work(s)
}

func (w *workers) work(s *stream) {
	for next := make(chan *stream, 1); s != nil; s = <-next {
		s.serve()
		if !w.park(next) {
			return
		}
	}
}

// park reports whether a worker may wait for another stream.
func (w *workers) park(next chan *stream) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped || len(w.idle) == maxIdleWorkers {
		return false
	}
	w.idle = append(w.idle, next)
	if !w.expiring {
		w.expiring = true
		time.AfterFunc(workerTime, w.dismiss)
	}
	return true
}

func (w *workers) dismiss() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, next := range w.idle {
		close(next)
	}
	w.idle = nil
	w.expiring = false
}

// stop makes each worker end with its stream.
func (w *workers) stop() {
	w.mu.Lock()
	w.stopped = true
	w.mu.Unlock()
	w.dismiss()
}
