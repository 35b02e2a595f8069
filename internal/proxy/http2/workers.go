package http2

import (
	"sync"
	"time"
)

// At most maxIdleWorkers workers wait for another stream, each for at most workerIdleTimeout.
const (
	maxIdleWorkers    = 256
	workerIdleTimeout = time.Second
)

// workerPool reuses goroutines, because growing a new goroutine's stack is a large part of a small request's cost.
type workerPool struct {
	mu              sync.Mutex
	idleWorkers     []chan *stream // used last in, first out, which keeps stacks in the CPU cache
	expiryScheduled bool           // a timer will call stopIdleWorkers
	stopped         bool
}

// dispatch serves a stream in another goroutine.
func (w *workerPool) dispatch(s *stream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.idleWorkers) - 1; last >= 0 {
		w.idleWorkers[last] <- s
		w.idleWorkers = w.idleWorkers[:last]
		return
	}
	go w.runWorker(s)
}

func (w *workerPool) runWorker(s *stream) {
	next := make(chan *stream, 1)
	for s != nil {
		s.serve()
		if !w.parkWorker(next) {
			return
		}
		s = <-next // nil once stopIdleWorkers has closed the channel
	}
}

// parkWorker registers a worker as idle. It returns false if the worker should exit instead.
func (w *workerPool) parkWorker(next chan *stream) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped || len(w.idleWorkers) == maxIdleWorkers {
		return false
	}

	w.idleWorkers = append(w.idleWorkers, next)
	if !w.expiryScheduled {
		w.expiryScheduled = true
		time.AfterFunc(workerIdleTimeout, w.stopIdleWorkers)
	}
	return true
}

func (w *workerPool) stopIdleWorkers() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, next := range w.idleWorkers {
		close(next)
	}
	w.idleWorkers = nil
	w.expiryScheduled = false
}

// stop ends the idle workers, and makes busy ones exit after their current stream.
func (w *workerPool) stop() {
	w.mu.Lock()
	w.stopped = true
	w.mu.Unlock()
	w.stopIdleWorkers()
}
