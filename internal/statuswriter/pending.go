package statuswriter

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/sys/guard"
	"minato/internal/sys/wake"
)

const (
	// slowWriteTimeout is how long a reconcile waits for a write before it moves on. An admission webhook can delay a
	// write for 30 s.
	slowWriteTimeout = 250 * time.Millisecond
	maxPendingWrites = 32
)

// pendingWrites tracks status writes that were too slow to wait for and continue in the background. Only the reconcile
// goroutine may call its methods.
type pendingWrites struct {
	byService     map[model.ServiceName]*pendingWrite
	writeFinished wake.Signal
	running       sync.WaitGroup
}

// pendingWrite is a write of one Service's addresses. Read applied and err only after finished is closed.
type pendingWrite struct {
	ipam.Decision
	finished chan struct{}
	applied  bool
	err      error
}

// startWrite runs write in a goroutine, and returns its result if it finishes within slowWriteTimeout. Otherwise it
// returns nil, and a later call to takeFinished returns the result. With maxPendingWrites in flight, it waits without a
// timeout.
func (p *pendingWrites) startWrite(ctx context.Context, d ipam.Decision,
	write func(*ipam.Decision) (done bool, err error)) *pendingWrite {
	w := &pendingWrite{Decision: d, finished: make(chan struct{})}
	p.running.Go(func() {
		defer close(w.finished)
		if failure := guard.Run(func() { w.applied, w.err = write(&w.Decision) }); failure != nil {
			w.err = failure
		}
	})

	slow := time.After(slowWriteTimeout)
	if len(p.byService) >= maxPendingWrites {
		slow = nil // a nil channel never fires
	}

	select {
	case <-w.finished:
		return w
	case <-slow:
	case <-ctx.Done():
	}

	// Leave the write running, and wake the reconcile loop when it finishes.
	p.byService[d.Service] = w
	p.running.Go(func() {
		<-w.finished
		p.writeFinished.Notify()
	})
	return nil
}

// takeFinished removes the finished writes from p and returns them.
func (p *pendingWrites) takeFinished() (finished []*pendingWrite) {
	for name, w := range p.byService {
		select {
		case <-w.finished:
			finished = append(finished, w)
			delete(p.byService, name)
		default:
		}
	}
	return finished
}

// releasedAddrs returns the addresses that the pending writes are removing from their Services.
func (p *pendingWrites) releasedAddrs() map[netip.Addr]bool {
	released := map[netip.Addr]bool{}
	for _, w := range p.byService {
		addReleasedAddrs(released, &w.Decision)
	}
	return released
}

func addReleasedAddrs(released map[netip.Addr]bool, d *ipam.Decision) {
	for _, a := range d.PreviousAddrs {
		if !slices.Contains(d.Addrs, a) {
			released[a] = true
		}
	}
}
