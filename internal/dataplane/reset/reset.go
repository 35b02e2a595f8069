//go:build linux

// Package reset closes connections that the node has translated, so that both peers notice immediately.
//
// A TCP reset needs the exact sequence number, which conntrack does not reveal. So the node gets it from each peer:
//
//	client                        node                        backend
//	   │                  deletes the flow                       │
//	   │◄─ probe, as the Service ──┤├── probe, as the client ───►│
//	   ├─ ACK with its numbers ───►││◄── ACK with its numbers ───┤
//	   │◄───────────────── RST ────┤├─── RST ───────────────────►│
//
// A probe has wrong sequence numbers, which the peer corrects with an ACK (RFC 9293, RFC 5961). A rule rejects that
// ACK, and the kernel builds a valid reset from it. This works even if the endpoint is dead, and regardless of
// nf_conntrack_tcp_loose. The rules also record which peers have answered, and only those connections are reported as
// closed.
//
// The rules are in a table of their own, which exists only for a few seconds, so packets usually pass none of them.
// UDP and SCTP flows, and unanswered TCP flows, are only deleted: their next packet goes to a new backend.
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

// Dataplane gives access to the nftables rules of the Services. *kernel.Applier implements it.
type Dataplane interface {
	Commit(*nfnl.Batch) error
	HasFrontend(nftables.Key) bool
}

// Config configures a Resetter.
type Config struct {
	Netns     netns.NS
	Dataplane Dataplane
	Excluded  map[model.ServiceName]bool // Services that the node itself serves
	// ReportProblem is called with the reason why idle clients cannot be reset, or with an empty string if they can.
	ReportProblem func(problem string)
}

// Resetter lists and closes the connections in a node's conntrack table. It implements drainer.ConnTable. Its methods
// are safe for concurrent use.
type Resetter struct {
	cfg        Config
	batchAdded wake.Signal

	mu      sync.Mutex
	batches []*resetBatch // oldest first; the reset tables are removed when this is empty
}

// resetBatch is a group of connections that are reset together. It goes through several rounds, each of which may send
// probes and checks for answers. CloseConnections runs the first round, and Run the others.
type resetBatch struct {
	connections     []model.Connection
	awaitingAnswer  []model.Connection        // connections whose client has not answered a probe yet
	clientProbeSent map[model.Connection]bool // connections whose probe to the client has left the node
	probeErr        error                     // result of the last sendProbes
	completedRounds int
	reportResult    func([]model.Connection, error)
}

const (
	// roundInterval is the time between two rounds of probes. Linux answers an unexpected ACK at most twice a second.
	roundInterval = 600 * time.Millisecond
	// probeRounds is the number of rounds that send probes.
	probeRounds = 5
	// totalRounds is how many rounds the reset rules stay in place. The rounds after the last probe catch late answers and
	// retransmissions.
	totalRounds = 16
)

// New returns a Resetter. Unless Run is called, it sends each probe only once, and misses late answers.
func New(cfg Config) *Resetter { return &Resetter{cfg: cfg, batchAdded: wake.New()} }

// List calls yield for each open connection to one of the Services, except for Config.Excluded.
func (r *Resetter) List(services map[model.ServiceName]*model.Service, node *model.Node,
	yield func(model.Connection)) error {
	services = maps.Clone(services)
	for name := range r.cfg.Excluded {
		delete(services, name)
	}
	return conntrack.ListConnections(r.cfg.Netns, services, node, r.cfg.Dataplane.HasFrontend, yield)
}

// CloseConnections closes connections and reports the outcome to done; see drainer.ConnTable. If no TCP reset can be
// sent, it only deletes the conntrack flow, and the client notices on its next write.
func (r *Resetter) CloseConnections(connections []model.Connection, done func([]model.Connection, error)) error {
	conn, err := nfnl.Open(r.cfg.Netns)
	if err != nil {
		return err
	}
	defer conn.Close()

	// Limit the size of each nftables transaction, because Service updates have to wait for it.
	const maxBatchSize = 1000
	for chunk := range slices.Chunk(connections, maxBatchSize) {
		err = errors.Join(err, r.closeBatch(conn, chunk, done))
	}
	return err
}

// closeBatch installs the reject rules for the established connections, deletes all flows, and sends the first probes.
// It reports each connection to done, now or later from Run. It returns the errors from deleting flows.
func (r *Resetter) closeBatch(
	conn *nfnl.Conn, connections []model.Connection, done func([]model.Connection, error),
) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	established := slices.DeleteFunc(slices.Clone(connections), func(c model.Connection) bool { return !c.Established })
	commitErr := r.cfg.Dataplane.Commit(newRejectBatch(established))

	// Delete the flows even if the rules could not be installed. Connections that are not established need no reset.
	finished, toReset, deleteErr := deleteFlows(conn, connections)
	done(finished, nil)

	if commitErr != nil {
		r.reportProblem(commitErr)
		done(toReset, commitErr)
		return deleteErr
	}
	if len(established) == 0 {
		return deleteErr
	}

	// Send the first probes now, and leave the later rounds to Run.
	batch := &resetBatch{
		connections:     toReset,
		awaitingAnswer:  toReset,
		clientProbeSent: map[model.Connection]bool{},
		reportResult:    done,
	}
	r.runRound(batch)
	r.reportProblem(batch.probeErr)

	r.batches = append(r.batches, batch)
	r.batchAdded.Notify()
	return deleteErr
}

// deleteFlows deletes the conntrack flows of connections. It returns the established connections in toReset, and the
// others, which need nothing more, in finished. A connection whose flow cannot be deleted is in neither list.
func deleteFlows(conn *nfnl.Conn, connections []model.Connection) (finished, toReset []model.Connection, err error) {
	for _, c := range connections {
		deleteErr := conn.DeleteFlow(nfnl.Flow{
			Family:   nfnl.FamilyOf(c.Client.Addr()),
			Protocol: uint8(c.Protocol),
			Src:      c.Client,
			Dst:      c.Frontend,
			ID:       c.ID,
		})

		switch {
		case deleteErr != nil:
			err = errors.Join(err, deleteErr)
		case c.Established:
			toReset = append(toReset, c)
		default:
			finished = append(finished, c)
		}
	}
	return finished, toReset, err
}

// errNoAnswer is reported for a connection whose probes have left the node, but were never answered.
var errNoAnswer = errors.New("the client did not answer the probes; it is gone, or a firewall drops them")

// runRound probes the batch's connections during the first probeRounds rounds, and checks for answers in every round.
// After the last round, it reports the unanswered connections as failed.
func (r *Resetter) runRound(b *resetBatch) {
	if b.completedRounds < probeRounds {
		b.probeErr = b.sendProbes(r.cfg.Netns)
	}
	confirmErr := b.confirmResets(r.cfg.Netns)

	b.completedRounds++
	if b.completedRounds < totalRounds {
		return
	}

	// This was the last round. The reason for a failure depends on whether the client's probe has left the node.
	var probed, unprobed []model.Connection
	for _, c := range b.awaitingAnswer {
		if b.clientProbeSent[c] {
			probed = append(probed, c)
		} else {
			unprobed = append(unprobed, c)
		}
	}
	b.reportResult(probed, cmp.Or(confirmErr, errNoAnswer))
	b.reportResult(unprobed, cmp.Or(b.probeErr, errNoAnswer))
}

// confirmResets finds the clients that were sent a reset since the last call, and reports their connections as closed.
func (b *resetBatch) confirmResets(ns netns.NS) error {
	if len(b.awaitingAnswer) == 0 {
		return nil
	}

	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	var confirmed, unconfirmed []model.Connection
	var firstErr error
	for _, c := range b.awaitingAnswer {
		// The rules add a client to answeredSet when they send it a reset.
		d := tupleFromClient(c)
		_, answered, err := conn.Element(d.family(), TableName, answeredSet, d.encodeKey())
		firstErr = cmp.Or(firstErr, err)

		// If the firewall dropped the probe, it has dropped the reset too, so the client has not received it.
		blocked := errors.Is(b.probeErr, errBlockedByFirewall) && !b.clientProbeSent[c]
		if answered && !blocked {
			confirmed = append(confirmed, c)
		} else {
			unconfirmed = append(unconfirmed, c)
		}
	}

	b.awaitingAnswer = unconfirmed
	b.reportResult(confirmed, nil)
	return firstErr
}

// reportProblem passes err to Config.ReportProblem. A nil error clears the problem.
func (r *Resetter) reportProblem(err error) {
	problem := ""
	if err != nil {
		problem = fmt.Sprintf("%s: %v", NoResetsWarning, err)
	}
	r.cfg.ReportProblem(problem)
}

// NoResetsWarning describes to the user what happens if a node cannot reset connections.
const NoResetsWarning = "idle clients do not notice that their backend is gone"

// Run repeats the probes, and removes the rules when they are no longer needed. It returns nil when ctx is canceled.
func (r *Resetter) Run(ctx context.Context) error {
	if err := CheckProbePermissions(r.cfg.Netns); err != nil {
		r.reportProblem(err)
	}

	for {
		// Wait for the next round if there is work, and otherwise for a new batch. A nil channel disables its select case.
		var nextRound <-chan time.Time
		var batchAdded wake.Signal
		hasWork := r.runNextRound()
		if hasWork {
			nextRound = time.After(roundInterval)
		} else {
			batchAdded = r.batchAdded
		}

		select {
		case <-ctx.Done():
			// The reset tables may stay behind. That is harmless: their entries expire, and the next process deletes them.
			return nil
		case <-nextRound:
		case <-batchAdded:
			// closeBatch has just sent the first probes, so wait before the second round.
			_ = wake.Sleep(ctx, roundInterval)
		}
	}
}

// runNextRound runs one round for each batch, and removes the tables once all batches are finished. It reports whether
// another round is needed. It sends the probes without holding r.mu, so that CloseConnections does not have to wait.
func (r *Resetter) runNextRound() bool {
	r.mu.Lock()
	batches := slices.Clone(r.batches)
	r.mu.Unlock()

	var probeErr error
	for _, b := range batches {
		r.runRound(b)
		probeErr = cmp.Or(probeErr, b.probeErr)
	}
	if len(batches) > 0 {
		r.reportProblem(probeErr)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.batches = slices.DeleteFunc(r.batches, func(b *resetBatch) bool { return b.completedRounds == totalRounds })
	if len(r.batches) > 0 {
		return true
	}

	err := RemoveTables(r.cfg.Netns, r.cfg.Dataplane)
	return err != nil // retry the removal in the next round
}
