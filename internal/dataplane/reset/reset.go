//go:build linux

// Package reset ends connections that the node has translated, so that both of their ends notice at once.
//
// A TCP reset needs the exact sequence number, which conntrack does not reveal. So the node asks for it:
//
//	client                        node                        backend
//	   │                  deletes the flow                       │
//	   │◄─ probe, as the Service ──┤├── probe, as the client ───►│
//	   ├─ ACK with its numbers ───►││◄── ACK with its numbers ───┤
//	   │◄───────────────── RST ────┤├─── RST ───────────────────►│
//
// A probe has wrong numbers, which TCP corrects with an ACK (RFC 9293, RFC 5961). A rule rejects that ACK, and the
// kernel makes a valid reset from it. This needs no living endpoint, and works whatever nf_conntrack_tcp_loose says.
//
// The rules are in a table of their own, which exists only for some seconds. So packets usually pass none of them.
// Flows of UDP and SCTP, and unanswered ones of TCP, are only deleted: their next packet gets a new backend.
package reset

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// Dataplane has the rules for Services; *kernel.Applier is the real one.
type Dataplane interface {
	Commit(*nfnl.Batch) error
	Has(nftables.Key) bool
}

// Config is what a Resetter works with.
type Config struct {
	Netns     netns.NS
	Dataplane Dataplane
	Except    map[model.ServiceName]bool // Services that the node itself answers
	Report    func(problem string)       // says why clients that only wait cannot be reset; empty when they can again
}

// Resetter is the drainer.Table of a node's conntrack. Its methods may be called from any goroutine.
type Resetter struct {
	cfg   Config
	begun wake.Signal

	mu      sync.Mutex
	batches []*batch // the oldest first; the table exists while there are any
}

// batch is the connections of one call of End.
type batch struct {
	connections []model.Connection
	round       int
}

const (
	interval = 600 * time.Millisecond // Linux corrects a peer at most twice a second
	probes   = 5                      // rounds with probes
	rounds   = 16                     // in which the rules stay, for late answers and retransmissions
)

// New returns a Resetter. Without Run, it sends each probe only once.
func New(cfg Config) *Resetter { return &Resetter{cfg: cfg, begun: wake.New()} }

// List calls yield for each open connection through one of the Services.
func (r *Resetter) List(services map[model.ServiceName]*model.Service, node *model.Node,
	yield func(model.Connection)) error {
	services = maps.Clone(services)
	for name := range r.cfg.Except {
		delete(services, name)
	}
	return conntrack.Connections(r.cfg.Netns, services, node, r.cfg.Dataplane.Has, yield)
}

// End ends connections. If it can only delete their flows, it reports that: a client then notices when it writes.
func (r *Resetter) End(all []model.Connection) error {
	conn, err := nfnl.Open(r.cfg.Netns)
	if err != nil {
		return err
	}
	defer conn.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	const most = 1000 // in one transaction, for which changes of Services have to wait
	for some := range slices.Chunk(all, most) {
		b := &batch{connections: slices.DeleteFunc(slices.Clone(some), func(c model.Connection) bool { return !c.Answered })}
		refusal := r.cfg.Dataplane.Commit(rejections(b.connections))
		for _, c := range some {
			err = errors.Join(err, conn.DeleteFlow(nfnl.Flow{Family: nfnl.FamilyOf(c.Client.Addr()),
				Protocol: uint8(c.Protocol), Src: c.Client, Dst: c.Frontend, ID: c.ID}))
		}
		if refusal != nil {
			r.report(refusal)
		} else if len(b.connections) > 0 {
			r.report(b.probe(r.cfg.Netns))
			r.batches = append(r.batches, b)
			r.begun.Notify()
		}
	}
	return err
}

func (r *Resetter) report(err error) {
	problem := ""
	if err != nil {
		problem = fmt.Sprintf("%s: %v", Without, err)
	}
	r.cfg.Report(problem)
}

// Without is the consequence if a node cannot reset connections.
const Without = "idle clients do not notice that their backend is gone"

// Run repeats the probes and removes the rules until ctx ends, and then returns nil.
func (r *Resetter) Run(ctx context.Context) error {
	if err := CanProbe(r.cfg.Netns); err != nil {
		r.report(err)
	}
	for {
		var again <-chan time.Time
		begun := r.begun
		if r.nextRound() {
			again, begun = time.After(interval), nil
		}
		select {
		case <-ctx.Done():
			return nil // the next process removes the table, whose elements expire
		case <-again:
		case <-begun:
			_ = wake.Sleep(ctx, interval) // the loop sees whether ctx has ended
		}
	}
}

// nextRound reports whether another round is needed.
func (r *Resetter) nextRound() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.batches {
		b.round++
		if b.round < probes {
			r.report(b.probe(r.cfg.Netns))
		}
	}
	r.batches = slices.DeleteFunc(r.batches, func(b *batch) bool { return b.round == rounds })
	return len(r.batches) > 0 || Remove(r.cfg.Netns, r.cfg.Dataplane) != nil
}
