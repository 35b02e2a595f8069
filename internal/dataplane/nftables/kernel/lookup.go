//go:build linux

package kernel

import (
	"net/netip"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// LookupResult is what the kernel does with a new connection.
type LookupResult struct {
	Service          model.ServiceName
	Verdict          model.Verdict
	Affinity         time.Duration
	Endpoints        []netip.AddrPort // in the order of their slots, each equally likely; one may have several
	Unserved         uint8            // as in nftables.Class
	Masquerade       bool
	SourceRanges     []netip.Prefix // client ranges that are admitted; empty: all clients
	Pool             uint32
	ConnectionCounts // of the pool; only Read fills them in
}

// Lookup returns what happens to a new connection with the key, according to the last committed elements. It reports
// false if the address and port are no frontend.
func (a *Applier) Lookup(k nftables.Key) (LookupResult, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.lookupLocked(k)
}

// lookupMasqueradedEndpoints implements conntrack.FrontendLookup.
func (a *Applier) lookupMasqueradedEndpoints(k nftables.Key) (masqueraded []netip.AddrPort, ok bool) {
	result, ok := a.Lookup(k)
	if !result.Masquerade {
		return nil, ok
	}
	return result.Endpoints, ok
}

func (a *Applier) lookupLocked(k nftables.Key) (LookupResult, bool) {
	if t := a.tableFor(k); t != nil {
		return t.lookupCommitted(k)
	}
	return LookupResult{}, false
}

// tableFor returns the table of the key's IP family, nil if there is none.
func (a *Applier) tableFor(k nftables.Key) *table {
	for _, t := range a.tables {
		if t.Is6 == k.Addr.Is6() {
			return t
		}
	}
	return nil
}

func (t *table) lookupCommitted(k nftables.Key) (LookupResult, bool) {
	to, of, ok := t.state.Frontend(k)
	if !ok {
		return LookupResult{}, false
	}

	out := resultFromClass(to.Class)
	out.Service, out.Pool, out.Masquerade = of, to.Pool, t.state.Masquerades(k)
	if to.Class.HasSourceRanges {
		out.SourceRanges = t.state.SourceRanges(to.Pool)
	}

	for _, addr := range t.state.Endpoints(to.Pool) {
		if len(out.Endpoints) < int(to.Class.Slots) {
			out.Endpoints = append(out.Endpoints, addr)
		}
	}
	return out, true
}

// resultFromClass returns the part of the answer that follows from the class alone.
func resultFromClass(c rules.Class) LookupResult {
	p := c.ToPlan()
	return LookupResult{Verdict: p.Verdict, Affinity: p.Affinity, Unserved: p.Unserved}
}

// AffinityEntry is the endpoint to which session affinity sends a client.
type AffinityEntry struct {
	Endpoint netip.AddrPort // invalid: none
	TTL      time.Duration  // time until the client is forgotten
}

// LookupInKernel looks up in the kernel what happens to a new connection with the key, element by element as a packet
// would. It also looks up the session affinity of one client, if client is valid. A missing endpoint is returned as the
// zero AddrPort. Unlike Lookup, Read does not rely on what was committed, and it does not wait for Program.
// Answer.Service and Answer.SourceRanges stay empty.
func (a *Applier) LookupInKernel(
	k nftables.Key, client netip.Addr,
) (result LookupResult, affinity AffinityEntry, ok bool, err error) {
	if t := a.tableFor(k); t != nil {
		return t.lookupInKernel(k, client)
	}
	return result, affinity, false, nil
}

func (r tableReader) lookupInKernel(k nftables.Key, client netip.Addr) (answer LookupResult, pin AffinityEntry, ok bool, err error) {
	look := func(e rules.Element) (found rules.Element, ok bool) { // finds nothing after an error
		if err == nil {
			found, ok, err = r.getElement(e)
		}
		return found, ok
	}

	svc, ok := look(rules.Element{Set: rules.SetService, Key: k})
	if !ok {
		return answer, pin, false, err
	}

	answer = resultFromClass(svc.Class)
	answer.Pool = svc.Pool
	_, answer.Masquerade = look(rules.Element{Set: rules.SetMasquerade, Key: k})
	for i := range svc.Class.Slots {
		slot, _ := look(rules.Element{Set: rules.SetSlot, Pool: svc.Pool, Slot: i})
		ep, _ := look(rules.Element{Set: rules.SetEndpoint, Endpoint: slot.Endpoint})
		answer.Endpoints = append(answer.Endpoints, ep.Target)
	}

	if err == nil {
		answer.ConnectionCounts, err = r.readPoolCounts(svc.Pool)
	}
	if err == nil && answer.Affinity > 0 && client.IsValid() {
		pin, err = r.readAffinityEntry(svc.Pool, client)
	}
	return answer, pin, err == nil, err
}

// readAffinityEntry reads which endpoint the rules remember for a client. An endpoint that no longer exists does not count.
func (r tableReader) readAffinityEntry(pool uint32, client netip.Addr) (AffinityEntry, error) {
	n, ok, err := r.kernel.Element(r.ID, r.Name, rules.SetAffinity, r.AffinityKey(pool, client))
	if err != nil || !ok {
		return AffinityEntry{}, err
	}
	ep, _, err := r.getElement(rules.Element{Set: rules.SetEndpoint, Endpoint: r.AffinityEndpoint(n)})
	return AffinityEntry{ep.Target, time.Duration(n.ExpiresMS) * time.Millisecond}, err
}
