// Package recording lets upstream's Event recorders forget. Each remembers thousands of Events for ever, to count their
// repetitions, and those of a burst keep many pages of the heap.
package recording

import (
	"context"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/record"

	"minato/internal/sys/wake"
)

// quietTime is how long upstream combines similar Events.
const quietTime = 10 * time.Minute

// Forgetful returns b, changed so that its recordings start afresh after quietTime without an Event. They end with ctx.
func Forgetful(ctx context.Context, b record.EventBroadcaster) record.EventBroadcaster {
	return forgetful{b, ctx.Done()}
}

type forgetful struct {
	record.EventBroadcaster
	done <-chan struct{}
}

func (f forgetful) StartRecordingToSink(sink record.EventSink) watch.Interface {
	recording, recorded, handle := f.EventBroadcaster.StartRecordingToSink(sink), wake.New(), watch.NewProxyWatcher(nil)
	watcher := f.StartEventWatcher(func(*v1.Event) { recorded.Notify() })
	go func() {
		defer watcher.Stop()
		defer func() { recording.Stop() }()
		var quiet <-chan time.Time
		for {
			select {
			case <-f.done:
				return
			case <-handle.StopChan():
				return
			case <-recorded:
				quiet = time.After(quietTime)
			case <-quiet:
				old := recording // both may get an Event now; the API keeps only one of a name
				recording = f.EventBroadcaster.StartRecordingToSink(sink)
				old.Stop()
			}
		}
	}()
	return handle
}
