package kube

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apimachinery/pkg/util/resourceversion"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/klog/v2"
	"k8s.io/utils/ptr"
)

// restoreAwareLister is a lister that detects when etcd has been restored from a backup. Without it, a watch would
// hang: an API server accepts a watch from a resource version that it has not reached yet, and then sends nothing.
type restoreAwareLister struct {
	lister
	watchEndsAt time.Time // when the last watch is due to time out; zero after a list
	sawOutage   bool      // a connection was refused since the last list
}

// watchEndTolerance is how close to its timeout a watch must end to count as having ended normally.
const watchEndTolerance = 5 * time.Second

func (r *restoreAwareLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	opts = r.prepareList(ctx, opts)
	return r.lister.List(ctx, opts)
}

func (r *restoreAwareLister) Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	w, err := r.startWatch(ctx, opts)
	if utilnet.IsConnectionRefused(err) {
		r.sawOutage = true
	}
	return w, err
}

// startWatch starts a watch. If the previous watch was interrupted, it first checks that resuming is safe.
func (r *restoreAwareLister) startWatch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	switch {
	case opts.SendInitialEvents != nil: // a streamed list
		opts = r.prepareList(ctx, opts)
	case isSpecificVersion(opts.ResourceVersion) && r.wasInterrupted():
		if err := r.checkResumable(ctx, opts.ResourceVersion); err != nil {
			return nil, err
		}
	}

	// Record when the server should end the watch, so that wasInterrupted can detect an abnormal end.
	timeout := time.Duration(ptr.Deref(opts.TimeoutSeconds, 0)) * time.Second
	r.watchEndsAt = time.Now().Add(timeout)
	return r.lister.Watch(ctx, opts)
}

// wasInterrupted reports whether the API had an outage, or the previous watch did not end at its timeout.
func (r *restoreAwareLister) wasInterrupted() bool {
	if r.sawOutage {
		return true
	}
	return !r.watchEndsAt.IsZero() && time.Since(r.watchEndsAt).Abs() > watchEndTolerance
}

// prepareList resets the outage tracking, and returns the options for a list. If etcd has been restored, it clears the
// resource version in opts, so that the list returns the current state.
func (r *restoreAwareLister) prepareList(ctx context.Context, opts metav1.ListOptions) metav1.ListOptions {
	r.watchEndsAt = time.Time{}
	r.sawOutage = false

	if isSpecificVersion(opts.ResourceVersion) {
		lost, _ := r.isServerBehindVersion(ctx, opts.ResourceVersion) // the list itself will report any error
		if lost {
			opts.ResourceVersion = ""
		}
	}
	return opts
}

// checkResumable returns nil if an interrupted watch can resume from version. Otherwise it returns an error that makes
// the reflector list again, or wait and retry.
func (r *restoreAwareLister) checkResumable(ctx context.Context, version string) error {
	lost, err := r.isServerBehindVersion(ctx, version)
	switch {
	case apierrors.IsTimeout(err): // the server is lagging, and a list would only add to its load
		return apierrors.NewTooManyRequestsError(err.Error())
	case err != nil:
		return err
	case lost || r.sawOutage:
		// List again after any outage. A restored etcd may have caught up with version, which would hide the restore.
		return apierrors.NewResourceExpired("the API may have other content now")
	}
	return nil
}

// isServerBehindVersion reports whether the API server is now behind a resource version that it returned earlier. It
// uses a consistent read, so that the cache of a lagging server is not mistaken for a restore.
func (r *restoreAwareLister) isServerBehindVersion(ctx context.Context, version string) (bool, error) {
	page, err := r.lister.List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return false, err
	}

	current, _ := meta.NewAccessor().ResourceVersion(page) // empty if the kind no longer exists
	order, err := resourceversion.CompareResourceVersion(current, version)
	if order < 0 {
		klog.InfoS("the API has gone back, as after a restore of etcd; listing again", "from", version, "to", current)
	}
	// If the versions cannot be compared, assume a restore.
	return order < 0 || err != nil, nil
}

// isSpecificVersion reports whether v is an actual resource version, rather than "" (the latest) or "0" (any).
func isSpecificVersion(v string) bool { return v != "" && v != "0" }
