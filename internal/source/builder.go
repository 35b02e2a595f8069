// Package source makes model.Snapshots from Kubernetes API objects.
//
// Builder is the single writer. It gets objects that the pure functions Service, Slice and Node have converted, joins
// EndpointSlices to their Services, settles conflicts between Services, and publishes a new snapshot for every batch
// that changes something. The work is proportional to the change: an unchanged Service stays the same pointer, and an
// unchanged EndpointSlice is shared. API objects are not kept.
//
// It opens no connection or file. The table of Inputs says which objects a snapshot needs: package source/kube watches
// them, and Load asks a Reader for them once. It does not decide which backends are used (model.Select does) and it
// writes nothing back to the API.
//
// An object whose conversion or plan panics is set aside: the snapshots list it, and have a fallback in its place.
//
// The files, in reading order:
//
//	builder.go       publishes snapshots
//	inputs.go        the table of all that is read, with input.go (its columns) and kind.go
//	load.go          reads the table once, from a Reader (reader.go)
//	objects.go       the objects of each kind, and which of them have changed
//	join.go         joins Services and EndpointSlices, and writes the changes into a snapshot
//	conversion.go       sets aside objects whose conversion panics; isolate.go those whose plans panic
//	fallback.go      what is in force while an object is set aside
//	joinrecovery.go        the guards of the joins
//	limits.go        the limits for the size of an object
//	claims.go        settles which Service gets an address
//	systemports.go        keeps Services from the addresses of the cluster itself
//	ingresses.go     joins Ingresses with their classes and certificates
//	                 and with the ConfigMap of a controller that was taken over (ingress_controller.go)
//	referrers.go     finds the Ingresses that refer to a changed object
//	gateways.go      joins the objects of the Gateway API, with package source/gateway
//	loadbalancing.go     joins what the allocation of load balancer addresses depends on, with package source/metallb
//	agents.go        finds the nodes that have a live agent
//	restrictions.go        the rules of the nodes' administrator
//	subscribers.go   notifies readers of new snapshots
//	nodeview.go          the snapshots that the agent of one node may know
//	service.go       converts Services, with frontend.go (addresses) and addressrequest.go (the requested address)
//	statusowner.go        finds out which program has written the load balancer status of a Service
//	endpointslice.go         converts EndpointSlices, with intern.go (shared strings)
//	node.go          converts Nodes
//	certificate.go   converts Secrets and IngressClasses; package source/ingress converts Ingresses
//	passwords.go     reads the Secrets with the users of Ingresses; headers.go reads the ConfigMaps with their headers
//	dnsconfig.go     reads the ConfigMaps of CoreDNS
//	parse.go         reads addresses, ports and protocols as Kubernetes does
package source

import (
	"sync"
	"sync/atomic"

	"minato/internal/model"
)

// Builder collects objects and publishes snapshots. It is safe for concurrent use. NewBuilder makes one.
type Builder struct {
	current atomic.Pointer[model.Snapshot]

	subscribers subscribers

	mu         sync.Mutex // guards all below
	joiner     joiner
	joined     *model.Snapshot // what world has written: the newest snapshot, but with the parts that are held
	quarantine quarantine
}

// NewBuilder makes a Builder without objects.
func NewBuilder() *Builder {
	b := &Builder{joiner: newJoiner(), joined: model.EmptySnapshot(), quarantine: quarantine{}}
	b.current.Store(b.joined)
	return b
}

// Update applies one batch. It makes at most one new revision, however many objects edit changes.
func (b *Builder) Update(edit func(*Batch)) {
	b.mu.Lock()
	defer b.mu.Unlock()

	edit(&b.joiner.Batch)
	if !b.joiner.hasInitialLists() {
		return
	}

	last := b.joined
	b.joined = b.joiner.nextSnapshot(last)
	switch {
	case b.joined.SameContent(last):
		b.publish(b.Current())
	case len(b.quarantine) == 0:
		b.publish(b.joined)
	default:
		b.publish(b.quarantine.applyFallbacks(b.Current(), last, b.joined))
	}
}

// publish makes the content of s the next revision, if it differs from the present one. The mutex is held.
func (b *Builder) publish(s *model.Snapshot) {
	aside := b.joiner.quarantinedObjects()
	for _, h := range b.quarantine {
		aside = append(aside, h.objects...)
	}
	last := b.Current()
	next := s.Edit(func(e *model.Editor) { e.SetQuarantined(aside) })
	if next.SameContent(last) {
		return
	}
	next.Revision = last.Revision + 1
	b.current.Store(next)
	b.subscribers.notifyAll()
}

// Current is the newest snapshot. It is empty and not Complete until every kind of object was read once.
func (b *Builder) Current() *model.Snapshot { return b.current.Load() }

// Subscribe returns a channel that has a value whenever Current has changed since the last receive. A slow reader may
// miss revisions, but never the newest, and delays nobody. The channel is never closed; cancel ends the subscription.
func (b *Builder) Subscribe() (changed <-chan struct{}, cancel func()) {
	return b.subscribers.subscribe(b)
}
