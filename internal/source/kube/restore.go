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

// restoreAwareLister is a lister that notices when etcd was restored from an older copy. An API server accepts a watch from a
// version that it has not reached, and then sends nothing.
type restoreAwareLister struct {
	lister
	watchEndsAt time.Time // when the API ends the last watch; zero after a list
	sawOutage   bool      // a connection was refused since the last list
}

// watchEndTolerance is how close to its timeout a watch must end to count as unbroken.
const watchEndTolerance = 5 * time.Second

func (r *restoreAwareLister) List(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	return r.lister.List(ctx, r.prepareList(ctx, o))
}

func (r *restoreAwareLister) Watch(ctx context.Context, o metav1.ListOptions) (w watch.Interface, err error) {
	if o.SendInitialEvents != nil {
		o = r.prepareList(ctx, o)
	} else if isSpecificVersion(o.ResourceVersion) && (r.sawOutage || (!r.watchEndsAt.IsZero() && time.Since(r.watchEndsAt).Abs() > watchEndTolerance)) {
		err = r.checkResumable(ctx, o.ResourceVersion)
	}
	if err == nil {
		r.watchEndsAt = time.Now().Add(time.Duration(ptr.Deref(o.TimeoutSeconds, 0)) * time.Second)
		w, err = r.lister.Watch(ctx, o)
	}
	r.sawOutage = r.sawOutage || utilnet.IsConnectionRefused(err)
	return w, err
}

// prepareList returns the options for a list. After a restore, it is a consistent read.
func (r *restoreAwareLister) prepareList(ctx context.Context, o metav1.ListOptions) metav1.ListOptions {
	r.watchEndsAt = (time.Time{})
	r.sawOutage = false
	if isSpecificVersion(o.ResourceVersion) {
		if lost, _ := r.isVersionLost(ctx, o.ResourceVersion); lost { // the list itself reports errors
			o.ResourceVersion = ""
		}
	}
	return o
}

// checkResumable decides about a watch that has broken. Its error makes the reflector list again, or wait.
func (r *restoreAwareLister) checkResumable(ctx context.Context, version string) error {
	switch lost, err := r.isVersionLost(ctx, version); {
	case apierrors.IsTimeout(err): // a server that lags; a list would only add to its load
		return apierrors.NewTooManyRequestsError(err.Error())
	case err != nil:
		return err
	case lost || r.sawOutage: // during an outage, a restored etcd may have passed the version again
		return apierrors.NewResourceExpired("the API may have other content now")
	}
	return nil
}

// isVersionLost reports whether the API is behind a version that it has had. The read is consistent, so the cache of a server
// that lags does not count.
func (r *restoreAwareLister) isVersionLost(ctx context.Context, version string) (bool, error) {
	page, err := r.lister.List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return false, err
	}
	newest, _ := meta.NewAccessor().ResourceVersion(page) // it has none if its kind is gone
	order, err := resourceversion.CompareResourceVersion(newest, version)
	if order < 0 {
		klog.InfoS("the API has gone back, as after a restore of etcd; listing again", "from", version, "to", newest)
	}
	return order < 0 || err != nil, nil
}

// isSpecificVersion is false for the values that mean the newest version, and any version.
func isSpecificVersion(v string) bool { return v != "" && v != "0" }
