package gateway

import (
	"context"
	"fmt"
	"sync"
	"time"

	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/client-go/util/workqueue"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/sys/guard"
)

const (
	// Each queue reads and writes objects at no more than this rate.
	objectsPerSecond = 100
	objectsBurst     = 200

	bulkWorkers = 4
	// reconcileTimeout limits how long one object can block the queue, for example while an admission webhook hangs.
	reconcileTimeout = 30 * time.Second
	// maxUnreportedFailures is how often an object may fail before the failure is reported. Conflicts are normal while an
	// object is new.
	maxUnreportedFailures = 4
)

// queue is a work queue of objects to reconcile. A failed object is retried with exponential backoff of up to a minute.
type queue struct {
	workqueue.TypedRateLimitingInterface[model.ObjectRef]
	name    string
	api     statuswriter.API
	limiter flowcontrol.RateLimiter

	mu           sync.Mutex
	failures     map[model.ObjectRef]error
	shownFailure model.ObjectRef // the object whose failure is on the status board
}

func newQueue(name string, api statuswriter.API) *queue {
	backoff := workqueue.NewTypedItemExponentialFailureRateLimiter[model.ObjectRef](20*time.Millisecond, time.Minute)
	return &queue{
		TypedRateLimitingInterface: workqueue.NewTypedRateLimitingQueue(backoff),
		name:                       name,
		api:                        api,
		limiter:                    flowcontrol.NewTokenBucketRateLimiter(objectsPerSecond, objectsBurst),
		failures:                   map[model.ObjectRef]error{},
	}
}

func (q *queue) run(ctx context.Context, workers int, reconcile func(context.Context, model.ObjectRef) error) {
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for {
				ref, shutDown := q.Get()
				if shutDown || ctx.Err() != nil {
					return
				}
				q.processItem(ctx, ref, reconcile)
			}
		})
	}

	<-ctx.Done()
	q.ShutDown()
	running.Wait()
	q.api.Board.SetFindings("status of " + q.name) // clear this queue's errors; the next leader reports its own
}

// processItem reconciles one object, and requeues it after an error or a panic.
func (q *queue) processItem(ctx context.Context, ref model.ObjectRef,
	reconcile func(context.Context, model.ObjectRef) error) {
	defer q.Done(ref)

	timeoutCtx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()

	var err error
	if failure := guard.Run(func() { err = reconcile(timeoutCtx, ref) }); failure != nil {
		err = failure
	}

	switch {
	case ctx.Err() != nil: // shutting down, so do not retry
	case err == nil:
		q.Forget(ref)
		q.recordResult(ref, nil)
	default:
		q.AddRateLimited(ref)
		if q.NumRequeues(ref) > maxUnreportedFailures {
			q.recordResult(ref, err)
		}
	}
}

// recordResult records whether reconciling an object has failed. It logs each failing object once, and shows one of the
// current failures on the status board.
func (q *queue) recordResult(ref model.ObjectRef, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()

	_, known := q.failures[ref]
	switch {
	case err == nil && !known:
		return
	case err == nil:
		delete(q.failures, ref)
	default:
		q.failures[ref] = err
		if !known {
			q.api.Log.Warn("cannot write an object of the Gateway API; trying again", "object", ref, "error", err)
		}
	}

	// Keep showing the same object while it fails. Once it recovers, show another failing one.
	if q.failures[q.shownFailure] == nil {
		for failed := range q.failures { // pick any
			q.shownFailure = failed
			break
		}
	}

	var findings []status.Observation
	if err := q.failures[q.shownFailure]; err != nil {
		text := fmt.Sprintf("%s: %v", q.shownFailure, err)
		if len(q.failures) > 1 {
			text += fmt.Sprintf("; and %d more", len(q.failures)-1)
		}
		findings = append(findings, status.Observation{Subsystem: q.name, Text: text})
	}
	q.api.Board.SetFindings("status of "+q.name, findings...)
}
