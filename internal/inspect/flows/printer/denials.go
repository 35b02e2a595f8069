package printer

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/wake"
)

// A watch looks for denials twice a second, and prints at most mostDenials each time.
const (
	denialPause = 500 * time.Millisecond
	mostDenials = 50
)

// denials returns those that were asked for, sorted, and the nodes that have lost some.
func (p *printer) denials() (all []netpol.Denial, missed []string) {
	if p.Denials == nil {
		return nil, nil
	}

	other := func(node string) bool {
		return !slices.ContainsFunc(p.Nodes, func(n Node) bool { return n.Name() == node })
	}

	only := p.Snapshot().Service(p.ServiceFilter)
	all, missed = p.Denials()
	all = slices.DeleteFunc(all, func(d netpol.Denial) bool {
		return other(d.Node) ||
			(p.ServiceFilter != model.ServiceName{} && (only == nil || !flows.DenialAffectsService(d, only)))
	})

	slices.SortFunc(all, func(a, b netpol.Denial) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), a.From.Compare(b.From), a.To.Compare(b.To))
	})
	return all, slices.DeleteFunc(missed, other)
}

func (p *printer) printDenials(event string, all []netpol.Denial, missed []string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := 0; i < len(all) && p.err == nil; i++ {
		f := flows.FromDenial(all[i], p.PolicyMode)
		f.Event = event
		p.err = p.out.WriteFlow(f)
	}
	for i := 0; i < len(missed) && p.err == nil; i++ {
		p.err = p.out.WriteMissed(missed[i])
	}
	return p.err
}

// watchDenials prints the denials whose packets have become more, until ctx ends or the reader has gone.
func (p *printer) watchDenials(ctx context.Context, all []netpol.Denial) {
	type key struct {
		node      string
		direction netpol.Direction
		from      netip.Addr
		to        netip.AddrPort
		protocol  model.Protocol
	}

	keyOf := func(d netpol.Denial) key { return key{d.Node, d.Direction, d.From, d.To, d.Protocol} }
	var full []string
	for wake.Sleep(ctx, denialPause) == nil {
		before := map[key]uint64{}
		for _, d := range all {
			before[keyOf(d)] = d.Packets
		}

		wasFull := full
		all, full = p.denials()
		missed := slices.DeleteFunc(slices.Clone(full), func(node string) bool { return slices.Contains(wasFull, node) })
		fresh := slices.DeleteFunc(slices.Clone(all), func(d netpol.Denial) bool { return before[keyOf(d)] == d.Packets })
		for _, d := range fresh[min(len(fresh), mostDenials):] {
			missed = append(missed, d.Node)
		}

		if p.printDenials("new", fresh[:min(len(fresh), mostDenials)], slices.Compact(missed)) != nil {
			return
		}
	}
}
