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

// terminatePod cleans up a deleted pod. It stops the containers within their grace period, removes the network, deletes
// the API object and removes the files. It can be retried after an error.
func (w *worker) terminatePod(ctx context.Context) error {
	if w.pod == nil { // only the runtime has this pod, so build a minimal one from its identity
		w.pod = &v1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: w.id.namespace, Name: w.id.name, UID: w.id.uid}}
	}

	observed, err := w.observePod(ctx)
	if err != nil {
		return err
	}

	w.updateProbes(observed)
	w.reportStatusUnlessDeleted(observed, podActive)
	if err := w.stopGracefully(ctx, observed); err != nil {
		return err
	}
	if err := w.runtime.stopSandboxes(ctx, observed); err != nil {
		return err
	}

	observed, err = w.observePod(ctx)
	if err != nil {
		return err
	}
	if isAnythingRunning(observed) { // a container or sandbox has started in the meantime
		return errors.New("some containers are still running")
	}

	w.updateProbes(observed)
	w.reportStatusUnlessDeleted(observed, podStopped)
	if err := w.deleteFromAPI(ctx); err != nil {
		return err
	}

	w.statusWriter.forgetPod(w.id.uid)
	w.starter.images.forgetPod(w.id.uid)
	w.tokens.forgetPod(w.id.uid)
	w.certificates.forgetPod(w.id.uid)
	return w.disk.removePod(context.WithoutCancel(ctx), w.id, observed) // quick, so let it finish even during shutdown
}

func (w *worker) reportStatusUnlessDeleted(observed *kubecontainer.PodStatus, state podRunState) {
	if _, gone := w.desired.get(); !gone {
		w.reportStatus(observed, state, nil)
	}
}

// stopGracefully stops the containers of a deleted pod. While it waits, it keeps reporting the status, and applies the
// new grace period if a second deletion shortens it.
func (w *worker) stopGracefully(ctx context.Context, observed *kubecontainer.PodStatus) error {
	stopped := make(chan error, 1)
	var earlyStops sync.WaitGroup
	defer earlyStops.Wait()

	pod := w.pod
	go func() {
		w.stopper.waitEndpointsWithdrawn(ctx, pod, observed)
		stopped <- w.stopper.stopAll(ctx, pod, observed)
	}()

	for {
		select {
		case err := <-stopped:
			return err
		case <-w.desired.changed:
		}

		seconds, shortened := w.refreshGracePeriod()
		if shortened {
			// stopAll still waits with the old grace period, so send a second stop request with the shorter one.
			for _, s := range observed.ContainerStatuses {
				earlyStops.Go(func() { w.runtime.StopContainer(ctx, s.ID.ID, seconds) }) // ignore errors: stopAll reports its own
			}
		}

		if current, err := w.observePod(ctx); err == nil {
			w.updateProbes(current)
			w.reportStatusUnlessDeleted(current, podActive)
		}
	}
}

// refreshGracePeriod loads the latest version of the pod. If its deletion grace period has become shorter, it returns
// the new one and true.
func (w *worker) refreshGracePeriod() (seconds int64, shortened bool) {
	before := w.pod.DeletionGracePeriodSeconds
	w.refreshPod()
	after := w.pod.DeletionGracePeriodSeconds
	if before == nil || after == nil || *after >= *before {
		return 0, false
	}
	return max(*after, int64(minGracePeriod.Seconds())), true
}

// deleteFromAPI writes the last status and then deletes the pod from the API. It never deletes another pod of the same
// name.
func (w *worker) deleteFromAPI(ctx context.Context) error {
	_, gone := w.desired.get()
	if gone || w.pod.DeletionTimestamp == nil { // the pod is already gone, or its deletion was not requested
		return nil
	}

	if err := w.statusWriter.waitWritten(ctx, w.id.uid); err != nil {
		return err
	}
	if isStatic(w.pod) {
		return nil // staticPods.syncMirrors deletes the mirror pod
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
