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
// The rule also records who has answered, and only these connections are reported as ended.
//
// The rules are in a table of their own, which exists only for some seconds. So packets usually pass none of them.
// Flows of UDP and SCTP, and unanswered ones of TCP, are only deleted: their next packet gets a new backend.
package reset

import (
	"cmp"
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
	HasFrontend(nftables.Key) bool
}

// Config is what a Resetter works with.
type Config struct {
	Netns         netns.NS
	Dataplane     Dataplane
	Excluded      map[model.ServiceName]bool // Services that the node itself answers
	ReportProblem func(problem string)       // says why clients that only wait cannot be reset; empty when they can again
}

// Resetter is the drainer.ConnTable of a node's conntrack. Its methods may be called from any goroutine.
type Resetter struct {
	cfg        Config
	batchAdded wake.Signal

	mu      sync.Mutex
	batches []*resetBatch // the oldest first; the table exists while there are any
}

// resetBatch is the connections of one transaction. End hands it over to Run.
type resetBatch struct {
	connections []model.Connection
	unconfirmed []model.Connection        // those whose clients have not answered yet
	probed      map[model.Connection]bool // a probe for the client has passed the node's firewall
	probeErr    error                     // of the last probes
	round       int
	done        func([]model.Connection, error)
}

const (
	roundInterval = 600 * time.Millisecond // Linux corrects a peer at most twice a second
	probeRounds   = 5                      // rounds with probes
	totalRounds   = 16                     // in which the rules stay, for late answers and retransmissions
)

// New returns a Resetter. Without Run, it sends each probe only once, and misses late answers.
func New(cfg Config) *Resetter { return &Resetter{cfg: cfg, batchAdded: wake.New()} }

// List calls yield for each open connection through one of the Services.
func (r *Resetter) List(services map[model.ServiceName]*model.Service, node *model.Node,
	yield func(model.Connection)) error {
	services = maps.Clone(services)
	for name := range r.cfg.Excluded {
		delete(services, name)
	}
	return conntrack.ListConnections(r.cfg.Netns, services, node, r.cfg.Dataplane.HasFrontend, yield)
}

// CloseConnections ends connections, as drainer.ConnTable describes. If it can only delete a flow, the client notices
// when it writes.
func (r *Resetter) CloseConnections(all []model.Connection, done func([]model.Connection, error)) error {
	conn, err := nfnl.Open(r.cfg.Netns)
	if err != nil {
		return err
	}
	defer conn.Close()

	const most = 1000 // in one transaction, for which changes of Services and other calls have to wait
	for some := range slices.Chunk(all, most) {
		err = errors.Join(err, r.closeBatch(conn, some, done))
	}
	return err
}

func (r *Resetter) closeBatch(conn *nfnl.Conn, all []model.Connection, done func([]model.Connection, error)) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	answered := slices.DeleteFunc(slices.Clone(all), func(c model.Connection) bool { return !c.Established })
	refusal := r.cfg.Dataplane.Commit(newRejectBatch(answered))

	var moved, toReset []model.Connection
	for _, c := range all {
		failure := conn.DeleteFlow(nfnl.Flow{
			Family:   nfnl.FamilyOf(c.Client.Addr()),
			Protocol: uint8(c.Protocol),
			Src:      c.Client,
			Dst:      c.Frontend,
			ID:       c.ID,
		})

		switch {
		case failure != nil:
			err = errors.Join(err, failure)
		case c.Established:
			toReset = append(toReset, c)
		default:
			moved = append(moved, c)
		}
	}

	done(moved, nil)

	if refusal != nil {
		r.reportProblem(refusal)
		done(toReset, refusal)
		return err
	}

	if len(answered) == 0 {
		return err
	}

	b := &resetBatch{connections: toReset, unconfirmed: toReset, probed: map[model.Connection]bool{}, done: done}
	r.runRound(b)
	r.reportProblem(b.probeErr)
	r.batches = append(r.batches, b)
	r.batchAdded.Notify()
	return err
}

// errNoAnswer is the failure of a connection whose probes have left the node.
var errNoAnswer = errors.New("the client did not answer the probes; it is gone, or a firewall drops them")

// runRound probes and confirms. After the last round, the connections that are left have failed.
func (r *Resetter) runRound(b *resetBatch) {
	if b.round < probeRounds {
		b.probeErr = b.sendProbes(r.cfg.Netns)
	}

	err := b.confirmResets(r.cfg.Netns)

	b.round++
	if b.round < totalRounds {
		return
	}

	var probed, unprobed []model.Connection
	for _, c := range b.unconfirmed {
		if b.probed[c] {
			probed = append(probed, c)
		} else {
			unprobed = append(unprobed, c)
		}
	}

	b.done(probed, cmp.Or(err, errNoAnswer))
	b.done(unprobed, cmp.Or(b.probeErr, errNoAnswer))
}

// confirmResets reports the connections whose clients have got a reset since the last call.
func (b *resetBatch) confirmResets(ns netns.NS) error {
	if len(b.unconfirmed) == 0 {
		return nil
	}

	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	var ended, waiting []model.Connection
	for _, c := range b.unconfirmed {
		d := fromClient(c)
		_, answered, failure := conn.Element(d.family(), TableName, setAnswered, d.encodeKey())
		err = cmp.Or(err, failure)

		blocked := errors.Is(b.probeErr, errFirewall) && !b.probed[c]
		if answered && !blocked {
			ended = append(ended, c)
		} else {
			waiting = append(waiting, c)
		}
	}

	b.unconfirmed = waiting
	b.done(ended, nil)
	return err
}

func (r *Resetter) reportProblem(err error) {
	problem := ""
	if err != nil {
		problem = fmt.Sprintf("%s: %v", UnavailableImpact, err)
	}
	r.cfg.ReportProblem(problem)
}

// UnavailableImpact is the consequence if a node cannot reset connections.
const UnavailableImpact = "idle clients do not notice that their backend is gone"

// Run repeats the probes and removes the rules until ctx ends, and then returns nil.
func (r *Resetter) Run(ctx context.Context) error {
	if err := CheckProbePermissions(r.cfg.Netns); err != nil {
		r.reportProblem(err)
	}

	for {
		var again <-chan time.Time
		begun := r.batchAdded
		if r.runNextRound() {
			again = time.After(roundInterval)
			begun = nil
		}
		select {
		case <-ctx.Done():
			return nil // the next process removes the table, whose elements expire
		case <-again:
		case <-begun:
			_ = wake.Sleep(ctx, roundInterval) // the loop sees whether ctx has ended
		}
	}
}

// runNextRound reports whether another round is needed. It sends the probes without the mutex, for which End waits.
func (r *Resetter) runNextRound() bool {
	r.mu.Lock()
	batches := slices.Clone(r.batches)
	r.mu.Unlock()

	var problem error
	for _, b := range batches {
		r.runRound(b)
		problem = cmp.Or(problem, b.probeErr)
	}

	if len(batches) > 0 {
		r.reportProblem(problem)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.batches = slices.DeleteFunc(r.batches, func(b *resetBatch) bool { return b.round == totalRounds })
	return len(r.batches) > 0 || RemoveTables(r.cfg.Netns, r.cfg.Dataplane) != nil
}
