package kube

import (
	"context"
	"sync"

	"minato/internal/model"
	"minato/internal/source"
)

// watchReferenced watches each object of an Input by its name while the snapshots refer to it, so that no other one is ever
// requested. It ends with ctx.
func (w *watcher) watchReferenced(ctx context.Context, b *source.Builder, in source.Input) {
	type watched struct {
		users int // objects that name it
		stop  context.CancelFunc
	}

	changed, cancel := b.Subscribe()
	defer cancel()

	var running sync.WaitGroup
	defer running.Wait()

	all := map[model.ObjectName]*watched{}
	last := model.EmptySnapshot()
	use := func(name model.ObjectName) {
		if all[name] == nil {
			life, stop := context.WithCancel(ctx)
			all[name] = &watched{stop: stop}
			one := in
			one.Query = source.QueryByName(name)
			s := newReflectorStore(w.queue, one)
			s.name = name
			// There may be thousands of these, so they keep client-go's longer back-off.
			running.Go(func() { w.newReflector(s, nil).RunWithContext(life) })
		}
		all[name].users++
	}

	for _, name := range in.StaticRefs {
		use(name)
	}

	for {
		next := b.Current()
		added, removed := in.DiffRefs(last, next)
		for _, name := range added {
			use(name)
		}

		for _, name := range removed {
			all[name].users--
			if all[name].users == 0 {
				all[name].stop()
				delete(all, name)
				w.queue.push(false, func(b *source.Batch) { in.Delete(b, name) })
			}
		}

		last = next
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
