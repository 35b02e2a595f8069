//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"sync"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

// terminate ends the pod: it stops the containers within their grace period, removes the network, deletes the API
// object, and removes the files. After an error it can be called again.
func (w *worker) terminate(ctx context.Context) error {
	if w.pod == nil { // the runtime has the pod, the API has not
		w.pod = &v1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: w.id.namespace, Name: w.id.name, UID: w.id.uid}}
	}

	runtime, err := w.observe(ctx)
	if err != nil {
		return err
	}

	w.watch(runtime)
	w.reportUnlessGone(runtime, false)
	if err := w.stop(ctx, runtime); err != nil {
		return err
	}
	if err := w.runtime.stopSandboxes(ctx, runtime); err != nil {
		return err
	}
	if runtime, err = w.observe(ctx); err != nil {
		return err
	}
	if live(runtime) { // started in the meantime
		return errors.New("some containers are still running")
	}

	w.watch(runtime)
	w.reportUnlessGone(runtime, true)
	if err := w.deleteObject(ctx); err != nil {
		return err
	}

	w.statuses.forget(w.id.uid)
	w.starter.images.forgetPod(w.id.uid)
	w.tokens.forget(w.id.uid)
	w.certificates.forget(w.id.uid)
	return w.disk.remove(context.WithoutCancel(ctx), w.id, runtime) // quick, so it ignores the end of ctx
}

// reportUnlessGone reports the status while the API still has the pod.
func (w *worker) reportUnlessGone(runtime *kubecontainer.PodStatus, stopped bool) {
	if _, gone := w.desired.get(); !gone {
		w.report(runtime, stopped, nil)
	}
}

// stop stops the containers. Meanwhile it updates the status, and applies a grace period that was shortened.
func (w *worker) stop(ctx context.Context, runtime *kubecontainer.PodStatus) error {
	stopped := make(chan error, 1)
	var hurries sync.WaitGroup
	defer hurries.Wait()

	pod := w.pod
	go func() { // every way out of the loop waits for it
		w.stopper.waitWithdrawn(ctx, pod, runtime)
		stopped <- w.stopper.stopAll(ctx, pod, runtime)
	}()

	for {
		select {
		case err := <-stopped:
			return err
		case <-w.desired.changed:
		}

		if seconds, shorter := w.shorter(); shorter {
			for _, s := range runtime.ContainerStatuses {
				hurries.Go(func() { w.runtime.StopContainer(ctx, s.ID.ID, seconds) }) // stopAll has the errors
			}
		}

		if now, err := w.observe(ctx); err == nil {
			w.watch(now)
			w.reportUnlessGone(now, false)
		}
	}
}

// shorter takes up the newest specification and returns its grace period if it has become shorter.
func (w *worker) shorter() (seconds int64, ok bool) {
	before := w.pod.DeletionGracePeriodSeconds
	w.latest()
	now := w.pod.DeletionGracePeriodSeconds
	if before == nil || now == nil || *now >= *before {
		return 0, false
	}
	return max(*now, int64(minGrace.Seconds())), true
}

// deleteObject writes the last status and then deletes the pod from the API. It never deletes another pod of the same
// name.
func (w *worker) deleteObject(ctx context.Context) error {
	if _, gone := w.desired.get(); gone || w.pod.DeletionTimestamp == nil { // nobody has asked for the deletion
		return nil
	}
	if err := w.statuses.flush(ctx, w.id.uid); err != nil {
		return err
	}
	if isStatic(w.pod) {
		return nil // staticPods.syncMirrors does it
	}

	err := w.client.CoreV1().Pods(w.id.namespace).Delete(ctx, w.id.name, metav1.DeleteOptions{
		GracePeriodSeconds: new(int64),
		Preconditions:      &metav1.Preconditions{UID: &w.id.uid},
	})
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return fmt.Errorf("delete the pod: %w", err)
	}
	return nil
}
