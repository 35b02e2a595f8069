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

// SnapshotSource provides the latest snapshot and signals changes. source.Builder implements it.
type SnapshotSource interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// API holds the dependencies that all writers share. Every field except FormerNetworks is required.
type API struct {
	Client kubernetes.Interface
	Source SnapshotSource
	Board  *status.Board
	Log    *slog.Logger
	Events record.EventRecorder // see StartEventRecorder
	// FormerNetworks are the subnets that the nodes were in before they moved to another network.
	FormerNetworks []netip.Prefix
}

// StartEventRecorder returns a recorder that sends Events to the API server until stop is called.
func StartEventRecorder(client kubernetes.Interface) (recorder record.EventRecorder, stop func()) {
	// client-go caches 4,096 Events by default to detect repeats, and never frees them. minato records a lasting problem
	// only once, so a small cache is enough and saves memory.
	b := record.NewBroadcaster(record.WithCorrelatorOptions(record.CorrelatorOptions{LRUCacheSize: 32}))
	b.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("")})
	return b.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "minato"}), b.Shutdown
}

// WatchSnapshots calls reconcile for every new complete snapshot, and for every signal on wakeup. If reconcile returns
// a positive delay, it is called again after that delay, with due set to true.
//
// If reconcile panics, the objects that caused the panic are quarantined (left out of later snapshots), and reconcile
// is retried with due set to true. WatchSnapshots returns nil when ctx is canceled.
func (a API) WatchSnapshots(ctx context.Context, wakeup <-chan struct{},
	reconcile func(s *model.Snapshot, due bool) (requeueAfter time.Duration)) error {
	changed, cancel := a.Source.Subscribe()
	defer cancel()

	timer := time.NewTimer(0)
	timer.Stop() // armed only when reconcile asks for a delay
	defer timer.Stop()

	var lastGood *model.Snapshot // the last snapshot that was reconciled without a panic
	due := false
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-wakeup:
		case <-timer.C:
			due = true
		}

		s := a.Source.Current()
		if !s.Complete {
			continue
		}

		var requeueAfter time.Duration
		failure := guard.Run(func() { requeueAfter = reconcile(s, due) })
		if failure == nil {
			lastGood = s
			due = false
		} else {
			a.Log.Error("a bug in minato interrupted the writing of statuses and Events; trying again", "error", failure)
			if source, ok := a.Source.(apply.Isolator); ok {
				source.QuarantinePanickingObjects(lastGood, dryrun.NewPlanner(dryrun.Config{}))
			}
			requeueAfter = retryDelay
			due = true
		}

		if requeueAfter > 0 {
			timer.Reset(requeueAfter)
		}
	}
}

// newRecorder returns an Event recorder for one writer. onDue, if not nil, is called for each problem that lasts long
// enough to get an Event.
func (a API) newRecorder(onDue func(model.ConfigObject, events.Warning)) *events.Recorder {
	return events.New(events.Config{Client: a.Client, Events: a.Events, Log: a.Log, OnPersistentProblem: onDue})
}

// shorterWait returns the shorter of two delays. A delay of 0 counts as unset.
func shorterWait(a, b time.Duration) time.Duration {
	if a == 0 || (b > 0 && b < a) {
		return b
	}
	return a
}
