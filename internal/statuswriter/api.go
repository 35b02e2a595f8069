package statuswriter

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source/dryrun"
	"minato/internal/statuswriter/events"
	"minato/internal/sys/guard"
)

// SnapshotSource has the newest snapshot; source.Builder is one.
type SnapshotSource interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// API is what all writers work with. All but FormerNetworks must be set.
type API struct {
	Client kubernetes.Interface
	Source SnapshotSource
	Board  *status.Board
	Log    *slog.Logger
	Events record.EventRecorder // see StartEventRecorder
	// FormerNetworks are those that the nodes have left; see ipam.ExplainOutsideSubnet.
	FormerNetworks []netip.Prefix
}

// StartEventRecorder makes an EventRecorder that sends Events to the API, until stop is called.
func StartEventRecorder(client kubernetes.Interface) (recorder record.EventRecorder, stop func()) {
	// To count repetitions, upstream keeps 4,096 Events for ever, and each one keeps pages of the heap. A problem that
	// lasts is not repeated here.
	b := record.NewBroadcaster(record.WithCorrelatorOptions(record.CorrelatorOptions{LRUCacheSize: 32}))
	b.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")})
	return b.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "minato"}), b.Shutdown
}

// WatchSnapshots calls round with every new complete snapshot, and whenever woken receives. It also calls round after
// the time that the last round returned, with due; 0 means not to. It ends with ctx, and then returns nil. After a
// panic, the objects that cause it are set aside, and the next round is due.
func (a API) WatchSnapshots(ctx context.Context, wakeup <-chan struct{},
	reconcile func(s *model.Snapshot, due bool) (again time.Duration)) error {
	changed, cancel := a.Source.Subscribe()
	defer cancel()

	timer := time.NewTimer(0)
	timer.Stop()
	defer timer.Stop()

	var lastGood *model.Snapshot // of the last round without a panic
	for due := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-wakeup:
		case <-timer.C:
			due = true
		}

		s := a.Source.Current()
		again := time.Duration(0)
		if !s.Complete {
			continue
		}

		if failure := guard.Run(func() { again = reconcile(s, due) }); failure == nil {
			lastGood = s
			due = false
		} else {
			a.Log.Error("a bug in minato interrupted the writing of statuses and Events; trying again", "error", failure)
			if source, ok := a.Source.(apply.Isolator); ok {
				source.Isolate(lastGood, dryrun.NewPlanner(dryrun.Config{}))
			}
			again = retryDelay
			due = true
		}

		if again > 0 {
			timer.Reset(again)
		}
	}
}

// newRecorder makes the recorder for the problems that one writer finds. onDue may be nil.
func (a API) newRecorder(onDue func(model.ConfigObject, events.Warning)) *events.Recorder {
	return events.New(events.Config{Client: a.Client, Events: a.Events, Log: a.Log, OnDue: onDue})
}

// shorterWait returns the shorter of two waits, of which 0 means "no wait".
func shorterWait(a, b time.Duration) time.Duration {
	if a == 0 || (b > 0 && b < a) {
		return b
	}
	return a
}
