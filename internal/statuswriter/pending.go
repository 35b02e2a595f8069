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
	// slowWriteTimeout is how long a round waits for a write. An admission webhook can delay one for 30 s.
	slowWriteTimeout = 250 * time.Millisecond
	// maxPendingWrites bounds the writes that wait in the API.
	maxPendingWrites = 32
)

// pendingWrites are the writes that have outlasted their round. Only the goroutine of the rounds calls its methods.
type pendingWrites struct {
	byService     map[model.ServiceName]*pendingWrite
	writeFinished wake.Signal
	running       sync.WaitGroup
}

// pendingWrite is the write of one decision. done and err may be read once ended is closed.
type pendingWrite struct {
	ipam.Decision
	finished chan struct{}
	applied  bool
	err      error
}

// startWrite runs a write, and returns it if it ends soon. Otherwise it returns nil, and a later call of finished has it.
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
		slow = nil
	}

	select {
	case <-w.finished:
		return w
	case <-slow:
	case <-ctx.Done():
	}

	p.byService[d.Service] = w
	p.running.Go(func() { <-w.finished; p.writeFinished.Notify() })
	return nil
}

// takeFinished removes the writes that have ended, and returns them.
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

// releasedAddrs returns the addresses that the writes remove from their Services.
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
