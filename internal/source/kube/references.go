package kube

import (
	"context"
	"sync"

	"minato/internal/model"
	"minato/internal/source"
)

// objectWatch is the reference-counted watch of a single object.
type objectWatch struct {
	refCount int
	stop     context.CancelFunc
}

// watchReferenced starts a separate watch for each object that the snapshots refer to, such as a password Secret, and
// stops it when the last reference is gone. It runs until ctx is canceled.
func (w *watcher) watchReferenced(ctx context.Context, b *source.Builder, in source.Input) {
	changed, cancel := b.Subscribe()
	defer cancel()

	var wg sync.WaitGroup
	defer wg.Wait()

	watches := map[model.ObjectName]*objectWatch{}
	addRef := func(name model.ObjectName) {
		if watches[name] == nil {
			watchCtx, stop := context.WithCancel(ctx)
			watches[name] = &objectWatch{stop: stop}
			wg.Go(func() { w.watchByName(watchCtx, in, name) })
		}
		watches[name].refCount++
	}
	removeRef := func(name model.ObjectName) {
		watches[name].refCount--
		if watches[name].refCount == 0 {
			watches[name].stop()
			delete(watches, name)
			w.queue.push(unthrottled, func(batch *source.Batch) { in.Delete(batch, name) })
		}
	}

	for _, name := range in.StaticRefs {
		addRef(name)
	}

	last := model.EmptySnapshot()
	for {
		next := b.Current()
		added, removed := in.DiffRefs(last, next)
		// Add before removing, so that a watch is not restarted when one reference replaces another.
		for _, name := range added {
			addRef(name)
		}
		for _, name := range removed {
			removeRef(name)
		}
		last = next

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// watchByName watches one object of an Input until ctx is canceled.
func (w *watcher) watchByName(ctx context.Context, in source.Input, name model.ObjectName) {
	in.Query = source.QueryByName(name)
	in.Converter = cancelableConverter{Converter: in.Converter, ctx: ctx}
	store := newReflectorStore(w.queue, in)
	store.watchedName = name

	// There may be thousands of these watches, so they keep the longer default backoff of client-go.
	w.newReflector(store, nil).RunWithContext(ctx)
}

// cancelableConverter stores nothing once its watch is canceled. A late event would otherwise restore an object that
// nothing watches any longer, and the next reference would briefly get its outdated passwords or allowlist.
type cancelableConverter struct {
	source.Converter
	ctx context.Context
}

func (c cancelableConverter) Store(b *source.Batch, obj source.Converted) {
	if c.ctx.Err() == nil {
		c.Converter.Store(b, obj)
	}
}

func (c cancelableConverter) StoreResponse(
	b *source.Batch, name model.ObjectName, objects []source.Converted, readErr error,
) {
	if c.ctx.Err() == nil {
		c.Converter.StoreResponse(b, name, objects, readErr)
	}
}
