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
	// slowWrite is how long a round waits for a write. An admission webhook can delay one for 30 s.
	slowWrite = 250 * time.Millisecond
	// mostPending bounds the writes that wait in the API.
	mostPending = 32
)

// pendingWrites are the writes that have outlasted their round. Only the goroutine of the rounds calls its methods.
type pendingWrites struct {
	all     map[model.ServiceName]*pendingWrite
	ended   wake.Signal
	running sync.WaitGroup
}

// pendingWrite is the write of one decision. done and err may be read once ended is closed.
type pendingWrite struct {
	ipam.Decision
	ended chan struct{}
	done  bool
	err   error
}

// start runs a write, and returns it if it ends soon. Otherwise it returns nil, and a later call of finished has it.
func (p *pendingWrites) start(ctx context.Context, d ipam.Decision,
	write func(*ipam.Decision) (done bool, err error)) *pendingWrite {
	w := &pendingWrite{Decision: d, ended: make(chan struct{})}
	p.running.Go(func() {
		defer close(w.ended)
		if failure := guard.Run(func() { w.done, w.err = write(&w.Decision) }); failure != nil {
			w.err = failure
		}
	})

	slow := time.After(slowWrite)
	if len(p.all) >= mostPending {
		slow = nil
	}

	select {
	case <-w.ended:
		return w
	case <-slow:
	case <-ctx.Done():
	}

	p.all[d.Service] = w
	p.running.Go(func() { <-w.ended; p.ended.Notify() })
	return nil
}

// finished removes the writes that have ended, and returns them.
func (p *pendingWrites) finished() (ended []*pendingWrite) {
	for name, w := range p.all {
		select {
		case <-w.ended:
			ended = append(ended, w)
			delete(p.all, name)
		default:
		}
	}
	return ended
}

// leaving returns the addresses that the writes remove from their Services.
func (p *pendingWrites) leaving() map[netip.Addr]bool {
	all := map[netip.Addr]bool{}
	for _, w := range p.all {
		addLeaving(all, &w.Decision)
	}
	return all
}

func addLeaving(to map[netip.Addr]bool, d *ipam.Decision) {
	for _, a := range d.PreviousAddrs {
		if !slices.Contains(d.Addrs, a) {
			to[a] = true
		}
	}
}
