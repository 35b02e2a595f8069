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

// A watch polls for denials twice a second, and prints at most maxDenialsPerPoll each time.
const (
	pollInterval      = 500 * time.Millisecond
	maxDenialsPerPoll = 50
)

// listDenials returns the sorted NetworkPolicy denials for the selected nodes and Service. missed names the nodes that
// could not record all their denials.
func (p *printer) listDenials() (denials []netpol.Denial, missed []string) {
	if p.Denials == nil {
		return nil, nil
	}

	isOtherNode := func(node string) bool {
		return !slices.ContainsFunc(p.Nodes, func(n Node) bool { return n.Name() == node })
	}

	svc := p.Snapshot().Service(p.ServiceFilter)
	denials, missed = p.Denials()
	denials = slices.DeleteFunc(denials, func(d netpol.Denial) bool {
		if isOtherNode(d.Node) {
			return true
		}
		filtered := p.ServiceFilter != model.ServiceName{}
		return filtered && (svc == nil || !flows.DenialAffectsService(d, svc))
	})

	slices.SortFunc(denials, func(a, b netpol.Denial) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), a.From.Compare(b.From), a.To.Compare(b.To))
	})
	return denials, slices.DeleteFunc(missed, isOtherNode)
}

// printDenials writes the denials, then a notice for each node in missed. It stops at the first write error.
func (p *printer) printDenials(event string, denials []netpol.Denial, missed []string) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	var ports flows.ServicePorts // only the summary and the filter by namespace need them
	needsService := p.out.summary != nil || p.Terminal.Namespace != ""
	if needsService && len(denials) > 0 {
		ports = flows.NewServicePorts(p.Snapshot(), p.ServiceFilter)
	}

	for i := 0; i < len(denials) && p.writeErr == nil; i++ {
		f := flows.FromDenial(denials[i], p.PolicyMode)
		f.Event = event
		if p.PodNames[f.Client.Addr()] == f.ClientPod { // otherwise, another pod has the denied pod's IP by now
			f.ClientWorkload = p.Workloads[f.Client.Addr()]
		}
		f.DeniedPort, _ = ports.Lookup(f)
		p.writeErr = p.out.WriteFlow(f)
	}
	for i := 0; i < len(missed) && p.writeErr == nil; i++ {
		p.writeErr = p.out.WriteMissed(missed[i])
	}
	return p.writeErr
}

// watchDenials prints each denial whose packet count has changed, until ctx is done or writing fails. denials holds the
// initial counts.
func (p *printer) watchDenials(ctx context.Context, denials []netpol.Denial) {
	type key struct {
		node      string
		direction netpol.Direction
		from      netip.Addr
		to        netip.AddrPort
		protocol  model.Protocol
	}

	keyOf := func(d netpol.Denial) key { return key{d.Node, d.Direction, d.From, d.To, d.Protocol} }
	var incomplete []string
	for wake.Sleep(ctx, pollInterval) == nil {
		packetsBefore := map[key]uint64{}
		for _, d := range denials {
			packetsBefore[keyOf(d)] = d.Packets
		}

		// Warn only once that a node has lost denials, rather than at every poll.
		wasIncomplete := incomplete
		denials, incomplete = p.listDenials()
		missed := slices.DeleteFunc(slices.Clone(incomplete), func(node string) bool {
			return slices.Contains(wasIncomplete, node)
		})

		changed := slices.DeleteFunc(slices.Clone(denials), func(d netpol.Denial) bool {
			return packetsBefore[keyOf(d)] == d.Packets
		})
		// Only maxDenialsPerPoll denials are printed. For the rest, warn that their node has lost events.
		for _, d := range changed[min(len(changed), maxDenialsPerPoll):] {
			missed = append(missed, d.Node)
		}

		changed = changed[:min(len(changed), maxDenialsPerPoll)]
		if err := p.printDenials("new", changed, slices.Compact(missed)); err != nil {
			return
		}
	}
}
