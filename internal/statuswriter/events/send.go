package events

import (
	"context"
	"fmt"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/flowcontrol"

	"minato/internal/model"
	"minato/internal/text/redact"
)

const (
	eventsPerSecond = 50
	eventsBurst     = 100
	retryDelay      = time.Second
)

// Start records Events in the background until ctx is canceled or stop is called. stop waits for the goroutine to exit.
func (r *Recorder) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { r.run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// run sends each Event when it is due, at a limited rate, and requeues it after a failure.
func (r *Recorder) run(ctx context.Context) {
	limit := flowcontrol.NewTokenBucketRateLimiter(eventsPerSecond, eventsBurst)
	for ctx.Err() == nil {
		e, wait := r.popDue()
		if e == nil {
			sleep(ctx, wait, r.queueChanged)
			continue
		}

		err := r.send(ctx, e)
		if err == nil {
			_ = limit.Wait(ctx) // fails only at shutdown
		} else if ctx.Err() == nil {
			r.cfg.Log.Warn("cannot send an Event; trying again", "object", e.object, "error", err)
			r.mu.Lock()
			e.isRetry = true
			r.enqueueLocked(e, retryDelay)
			r.mu.Unlock()
			sleep(ctx, retryDelay, nil) // pause, because the next Event would probably fail too
		}
	}
}

// sleep waits until ctx is canceled, woken receives, or d has passed. A d of 0 means no timeout.
func sleep(ctx context.Context, d time.Duration, woken <-chan struct{}) {
	var due <-chan time.Time
	if d > 0 {
		due = time.After(d)
	}
	select {
	case <-ctx.Done():
	case <-woken:
	case <-due:
	}
}

// send records the Event for an entry, unless its object no longer exists.
func (r *Recorder) send(ctx context.Context, e *entry) (err error) {
	if r.cfg.OnPersistentProblem != nil && !e.isRetry {
		r.cfg.OnPersistentProblem(e.object, e.Warning)
	}

	ref := ObjectReference(e.object)
	if ref.UID == "" {
		ref.UID, err = r.lookUpUID(ctx, ref)
	}

	switch {
	case ref.Kind == "", apierrors.IsNotFound(err): // there is no object to record the Event on
	case err == nil, apierrors.IsForbidden(err): // even without a UID, `kubectl get events` shows the Event
		r.cfg.Events.Event(ref, corev1.EventTypeWarning, e.Reason, redact.Text(e.Text))
	default:
		return fmt.Errorf("read the object: %w", err)
	}
	return nil
}

// lookUpUID returns the UID by which `kubectl describe` finds the Events of an object. Snapshots lack it for Services
// and for the ConfigMaps of DNS.
func (r *Recorder) lookUpUID(ctx context.Context, ref *corev1.ObjectReference) (uid types.UID, err error) {
	var obj metav1.Object
	switch ref.Kind {
	case "Service":
		obj, err = r.cfg.Client.CoreV1().Services(ref.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	case "ConfigMap":
		obj, err = r.cfg.Client.CoreV1().ConfigMaps(ref.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	}
	if obj == nil || err != nil {
		return "", err
	}
	return obj.GetUID(), nil
}

// ServiceObject returns the ConfigObject that identifies a Service.
func ServiceObject(name model.ServiceName) model.ConfigObject {
	return model.ConfigObject{APIVersion: "v1", Kind: "Service", Name: name}
}

// ObjectReference converts a ConfigObject to the reference that an Event needs.
func ObjectReference(o model.ConfigObject) *corev1.ObjectReference {
	return &corev1.ObjectReference{
		APIVersion: o.APIVersion,
		Kind:       o.Kind,
		Namespace:  o.Name.Namespace,
		Name:       o.Name.Name,
		UID:        types.UID(o.UID),
	}
}
