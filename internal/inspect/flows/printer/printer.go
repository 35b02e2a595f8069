// Package printer prints the connections to Services that nodes track. It reads them from the nodes' kernels on demand
// and stores nothing.
package printer

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"sync"
	"time"

	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/model/observed"
	"minato/internal/sys/wake"
)

// Node is a node whose conntrack entries can be listed and watched. node.Node implements it.
type Node interface {
	Name() string
	Snapshot() *model.Snapshot // returns the snapshot that this node uses
	Flows(ctx context.Context, yield func(flows.ConntrackEntry) error) error
	WatchFlows(ctx context.Context, yield func(event string, t flows.ConntrackEntry), missed func()) error
	Ending(model.Connection) model.ScheduledClose
	Ended() []flows.ConntrackEntry // connections that minato closed, oldest first
}

// Config says what to print.
type Config struct {
	Nodes             []Node
	Snapshot          func() *model.Snapshot     // returns the newest snapshot
	NodeLocalServices map[model.ServiceName]bool // Services that each node serves locally, without endpoints
	ServiceFilter     model.ServiceName          // if set, only this Service's connections are printed
	PodNames          map[netip.Addr]string      // names of pods that are clients
	Workloads         map[netip.Addr]string      // the workloads of these pods
	Terminal          Terminal                   // how to print a text
	Output            string                     // controlsocket.OutputText, or a format that prints one object per line
	// Watch prints connections as they begin and end, until the context is done or writing fails.
	Watch bool

	// Denials returns the recent NetworkPolicy denials, and the nodes that could not record all of theirs. It may be nil.
	Denials    func() (all []netpol.Denial, missed []string)
	PolicyMode netpol.Mode

	// Observe returns the HTTP requests and failed names of the Nodes. It is called only if the output includes them, and
	// may be nil.
	Observe func() observed.Reports
}

type printer struct {
	Config

	mu              sync.Mutex // guards the fields below, because each node has its own goroutines
	out             *Writer
	writeErr        error // once set, no more connections are printed
	index           *flows.Index
	indexedSnapshot *model.Snapshot
	indexedAt       time.Time
}

// Print writes the connections to w.
func Print(ctx context.Context, w io.Writer, cfg Config) error {
	p := &printer{Config: cfg, out: NewWriter(w, cfg.Output, cfg.Watch, cfg.Terminal)}
	if cfg.Watch {
		return p.watch(ctx)
	}

	for _, n := range cfg.Nodes {
		if err := n.Flows(ctx, func(t flows.ConntrackEntry) error { return p.printEntry(n, "", t) }); err != nil {
			return err
		}
		for _, t := range n.Ended() {
			if err := p.printEntry(n, "", t); err != nil {
				return err
			}
		}
	}

	denials, missed := p.listDenials()
	if err := p.printDenials("", denials, missed); err != nil {
		return err
	}
	if cfg.Observe != nil && p.out.WantsReports() {
		if err := p.out.WriteReports(cfg.Observe(), cfg.ServiceFilter, cfg.Workloads); err != nil {
			return err
		}
	}
	return p.out.End(EmptyListMessage(cfg.Snapshot().Service(cfg.ServiceFilter)))
}

// EmptyListMessage explains an empty list; svc is nil if all Services were requested.
func EmptyListMessage(svc *model.Service) string {
	switch {
	case svc == nil:
		return "no connection to a Service is open or remembered"
	case svc.Headless:
		return svc.Name.String() + " is headless: clients connect to its pods, and no connection passes it"
	case svc.Type == model.TypeExternalName:
		return svc.Name.String() + " is a name for " + svc.ExternalName + ": no connection passes it"
	}
	return "no connection to " + svc.Name.String() + " is open or remembered"
}

// watch prints connections and denials as they occur, until ctx is done, writing fails or a node's watch fails.
func (p *printer) watch(ctx context.Context) error {
	earlier, _ := p.listDenials()
	if err := p.out.Begin(); err != nil {
		return err
	}

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var wg sync.WaitGroup
	if p.Denials != nil {
		wg.Go(func() {
			p.watchDenials(ctx, earlier)
			stop(nil)
		})
	}

	for _, n := range p.Nodes {
		wg.Go(func() { p.watchClosedByMinato(ctx, n) })
		wg.Go(func() {
			onEvent := func(event string, entry flows.ConntrackEntry) {
				if err := p.printEntry(n, event, entry); err != nil {
					stop(nil)
				}
			}
			err := n.WatchFlows(ctx, onEvent, func() { p.printLostEvents(n) })
			if err != nil {
				stop(err)
			}
		})
	}

	wg.Wait()
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// watchClosedByMinato polls for connections that minato has closed, and prints them. Conntrack also reports their end,
// but not why they were closed.
func (p *printer) watchClosedByMinato(ctx context.Context, n Node) {
	last := time.Now()
	for wake.Sleep(ctx, pollInterval) == nil {
		printed := last
		for _, t := range n.Ended() {
			if !t.Ending.At.After(printed) {
				continue
			}
			if err := p.printEntry(n, "end", t); err == nil {
				last = t.Ending.At
			}
		}
	}
}

// printEntry writes a connection, unless it belongs to no Service. It returns an error once a write has failed.
func (p *printer) printEntry(node Node, event string, entry flows.ConntrackEntry) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.writeErr != nil {
		return p.writeErr
	}

	n := p.refreshIndex().NodeByName(node.Name())
	if n == nil {
		n = node.Snapshot().Node
	}

	flow, ok := p.index.Lookup(n, entry)
	if !ok {
		return nil
	}

	// When listing (event is empty), ask whether minato is about to close a connection that is still open.
	if entry.State != flows.Ended && !entry.Closed && event == "" {
		entry.Ending = node.Ending(flow.Connection)
	}
	if entry.Ending.Reason != "" {
		flow.SetEnding(entry.Ending, time.Now())
	}

	flow.Event = event
	flow.ClientWorkload = p.Workloads[flow.Client.Addr()]
	p.writeErr = p.out.WriteFlow(flow)
	return p.writeErr
}

// refreshIndex rebuilds the index if the snapshot has changed, and returns the indexed snapshot. It rebuilds at most
// once a second, because that loops over all Services.
func (p *printer) refreshIndex() *model.Snapshot {
	newest := p.Snapshot()
	if newest != p.indexedSnapshot && time.Since(p.indexedAt) > time.Second {
		p.index = flows.NewIndex(newest, p.ServiceFilter, p.NodeLocalServices, p.PodNames)
		p.indexedSnapshot = newest
		p.indexedAt = time.Now()
	}
	return p.indexedSnapshot
}

func (p *printer) printLostEvents(n Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writeErr = p.out.WriteMissed(n.Name())
}
