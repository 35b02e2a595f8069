// Package source builds model.Snapshots from Kubernetes API objects.
//
// Builder is the only writer of snapshots. It receives objects from pure converters such as ConvertService, joins
// EndpointSlices to their Services, resolves conflicts between Services, and publishes a new snapshot for every batch
// that changes something. The work is proportional to the change: an unchanged Service keeps its pointer, and an
// unchanged EndpointSlice is shared between snapshots. The API objects themselves are not retained.
//
// The package opens no connections or files. Inputs lists the objects that a snapshot needs. Package source/kube
// watches them, and Load reads them once from a Reader. The package does not choose backends (model.Select does), and
// it writes nothing back to the API.
//
// If converting or planning an object panics, the object is quarantined: snapshots list it, and contain a fallback in
// its place.
//
// The files, in reading order:
//
//	builder.go        publishes snapshots
//	inputs.go         lists all objects that are read; its types are in input.go and kind.go
//	load.go           reads the inputs once, from a Reader (reader.go)
//	objects.go        stores the objects of each kind, and tracks their changes
//	join.go           joins Services and EndpointSlices, and writes the changes into a snapshot
//	conversion.go     quarantines objects whose conversion panics
//	isolate.go        quarantines objects whose planning panics
//	fallback.go       chooses the replacement for a quarantined object
//	joinrecovery.go   recovers from panics during a join
//	limits.go         limits the size of an object
//	claims.go         decides which Service gets a contested address
//	systemports.go    keeps Services from taking the cluster's own addresses
//	ingresses.go      joins Ingresses with their classes and certificates,
//	                  and with the ConfigMap of a taken-over controller (ingress_controller.go)
//	ingress_waiting.go keeps the last version of an Ingress until its new Secrets and ConfigMaps are read
//	referrers.go      finds the Ingresses that refer to a changed object
//	gateways.go       joins Gateway API objects, using package source/gateway
//	loadbalancing.go  joins the inputs of load balancer address allocation, using package source/metallb
//	agents.go         finds the nodes that have a live agent
//	restrictions.go   defines the restrictions set by the cluster administrator
//	subscribers.go    notifies readers of new snapshots
//	nodeview.go       adapts snapshots for the agent of one node
//	service.go        converts Services, with frontend.go (addresses) and addressrequest.go (the requested address)
//	sourceranges.go   converts source ranges, and decides which frontends they guard
//	statusowner.go    detects which controller wrote the load balancer status of a Service
//	endpointslice.go  converts EndpointSlices, with intern.go (shared strings)
//	node.go           converts Nodes
//	certificate.go    converts Secrets and IngressClasses; package source/ingress converts Ingresses
//	passwords.go      converts Secrets for basic authentication
//	headers.go        converts ConfigMaps with HTTP headers
//	dnsconfig.go      converts the CoreDNS ConfigMaps
//	parse.go          parses addresses and protocols as Kubernetes does
package source

import (
	"sync"
	"sync/atomic"

	"minato/internal/model"
)

// Builder collects objects and publishes snapshots. It is safe for concurrent use. Create one with NewBuilder.
type Builder struct {
	current atomic.Pointer[model.Snapshot]

	subscribers subscribers

	mu     sync.Mutex // guards the fields below
	joiner joiner
	// joined is the latest snapshot of the unmodified objects. It is published as is, unless an object makes planning
	// panic. The published snapshot then has a replacement for that object, such as its last good version.
	joined     *model.Snapshot
	quarantine quarantine // the objects that make planning panic
}

// NewBuilder returns an empty Builder.
func NewBuilder() *Builder {
	b := &Builder{joiner: newJoiner(), joined: model.EmptySnapshot(), quarantine: quarantine{}}
	b.current.Store(b.joined)
	return b
}

// Update calls edit to change a batch of objects. It then publishes at most one new revision, however many objects
// changed.
func (b *Builder) Update(edit func(*Batch)) {
	b.mu.Lock()
	defer b.mu.Unlock()

	edit(&b.joiner.Batch)
	if !b.joiner.hasInitialLists() {
		return
	}

	previous := b.joined
	b.joined = b.joiner.nextSnapshot(previous)

	switch {
	case b.joined.SameContent(previous):
		b.publish(b.Current()) // the list of quarantined objects may still have changed
	case len(b.quarantine) == 0:
		b.publish(b.joined)
	default:
		// Some objects make planning panic, so publish their fallbacks in their place.
		b.publish(b.quarantine.applyFallbacks(b.Current(), previous, b.joined))
	}
}

// publish adds the list of quarantined objects to s and stores the result as the next revision, unless it equals the
// current one. b.mu must be held.
func (b *Builder) publish(s *model.Snapshot) {
	quarantined := b.joiner.quarantinedObjects()
	for _, part := range b.quarantine {
		quarantined = append(quarantined, part.objects...)
	}

	current := b.Current()
	next := s.Edit(func(e *model.Editor) { e.SetQuarantined(quarantined) })
	if next.SameContent(current) {
		return
	}

	next.Revision = current.Revision + 1
	b.current.Store(next)
	b.subscribers.notifyAll()
}

// Current returns the latest snapshot. The snapshot is empty and not Complete until the initial lists of Services,
// EndpointSlices, Nodes and Namespaces have been read.
func (b *Builder) Current() *model.Snapshot { return b.current.Load() }

// Subscribe returns a channel that is ready whenever Current has changed since the last receive. A slow reader may miss
// revisions, but never the latest one, and it does not block the Builder. The channel is never closed. Call cancel to
// unsubscribe.
func (b *Builder) Subscribe() (changed <-chan struct{}, cancel func()) {
	return b.subscribers.subscribe(b)
}
