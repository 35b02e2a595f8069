//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"

	"minato/internal/cluster/kubelet/manifests"
)

const (
	// manifestRescanInterval is how often the manifests are read even without a change notification, as upstream.
	manifestRescanInterval = 20 * time.Second
	// mirrorSyncTimeout is how long to wait at startup for the list of mirror pods before static pods start anyway.
	mirrorSyncTimeout = 5 * time.Second
)

// staticPods runs the pods that are defined by manifest files, and represents them in the API by mirror pods. A static
// pod starts once no other pod of the same name is running. It terminates like a pod that was deleted in the API.
type staticPods struct {
	client   kubernetes.Interface
	node     *nodeUpdater
	dir      string // Config.ManifestDir
	workers  *podWorkers
	mirrors  *mirrorPods
	recorder *recorder
	log      *slog.Logger

	firstSyncDone  chan struct{}                    // closed after the first sync
	wanted         map[types.NamespacedName]*v1.Pod // pods that the manifests define
	running        map[types.NamespacedName]*v1.Pod // pods that have a worker
	terminating    map[types.UID]bool               // running pods that were told to stop
	reportedErrors map[string]string                // manifest errors already reported, by file
}

func newStaticPods(cfg Config, node *nodeUpdater, workers *podWorkers, mirrors *mirrorPods,
	recorder *recorder) *staticPods {
	return &staticPods{
		client:        cfg.Client,
		node:          node,
		dir:           cfg.ManifestDir,
		workers:       workers,
		mirrors:       mirrors,
		recorder:      recorder,
		log:           cfg.Log,
		firstSyncDone: make(chan struct{}),
		running:       make(map[types.NamespacedName]*v1.Pod),
		terminating:   make(map[types.UID]bool),
	}
}

// run runs the static pods until ctx is done.
func (s *staticPods) run(ctx context.Context) {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		s.log.Error("cannot create the folder for static pod manifests", "error", err)
	}

	var watching sync.WaitGroup
	defer watching.Wait()

	// Manifest changes reuse the signal mirrors.changed, because the loop below already waits for it.
	watching.Go(func() {
		if err := manifests.Watch(ctx, s.dir, s.mirrors.changed.Notify); err != nil {
			s.log.Warn("cannot watch the static pod manifests; reading them periodically", "error", err, "period",
				manifestRescanInterval)
		}
	})

	select { // static pods have to start even if the API does not answer
	case <-s.mirrors.synced:
	case <-ctx.Done():
	case <-time.After(mirrorSyncTimeout):
	}

	var syncedOnce bool
	for ctx.Err() == nil {
		next := manifestRescanInterval
		if err := s.sync(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("syncing static pods failed; trying again", "error", err)
			next = time.Second
		}

		if !syncedOnce {
			syncedOnce = true
			close(s.firstSyncDone) // lets Kubelet.watchPods look for orphaned pods
		}

		select {
		case <-ctx.Done():
		case <-s.mirrors.changed:
		case <-time.After(next):
		}
	}
}

// sync makes the workers and mirror pods match the manifests.
func (s *staticPods) sync(ctx context.Context) error {
	if err := s.readManifests(); err != nil {
		return err
	}

	mirrors := s.mirrors.snapshot()
	// Stop each pod whose manifest was removed or changed; a changed manifest has a new UID. Forget the pod once its
	// worker has exited.
	for name, pod := range s.running {
		want := s.wanted[name]
		outdated := want == nil || want.UID != pod.UID
		if outdated && !s.terminating[pod.UID] {
			if err := s.terminatePod(ctx, pod, mirrors[name]); err != nil {
				return err
			}
		}
		if s.terminating[pod.UID] && !s.workers.hasPodNamed(name) {
			delete(s.running, name)
			delete(s.terminating, pod.UID)
		}
	}

	// Start a new static pod only after every older pod with the same name is gone.
	for name, pod := range s.wanted {
		if s.running[name] == nil && !s.workers.hasPodNamed(name) {
			s.running[name] = pod
		}
	}

	for name, pod := range s.running {
		if !s.terminating[pod.UID] {
			s.workers.updatePod(ctx, identityOfPod(pod), withMirrorStatus(pod, mirrors[name]))
		}
	}
	return s.syncMirrors(ctx, mirrors)
}

// readManifests reads the manifests, and reports each problem once.
func (s *staticPods) readManifests() error {
	pods, problems, err := manifests.Read(s.dir, s.node.name)
	if err != nil {
		return err
	}

	s.wanted = make(map[types.NamespacedName]*v1.Pod, len(pods))
	for _, pod := range pods {
		s.wanted[namespacedName(pod)] = pod
	}

	reported := make(map[string]string)
	for _, p := range problems {
		reported[p.File] = p.Err.Error()
		if s.reportedErrors[p.File] != reported[p.File] {
			s.log.Error("ignoring an invalid static pod manifest", "file", p.File, "error", p.Err)
			s.recorder.Eventf(s.recorder.node, v1.EventTypeWarning, "InvalidManifest", "Ignoring the static pod manifest %s: %v",
				p.File, p.Err)
		}
	}

	s.reportedErrors = reported
	return nil
}

// withMirrorStatus returns a static pod with the status and version of its mirror pod.
func withMirrorStatus(pod, mirror *v1.Pod) *v1.Pod {
	if mirror == nil || !isMirrorOf(mirror, pod) {
		return pod
	}
	pod = pod.DeepCopy()
	pod.Status = mirror.Status
	pod.ResourceVersion = mirror.ResourceVersion
	pod.CreationTimestamp = mirror.CreationTimestamp
	pod.Generation = mirror.Generation
	return pod
}

// terminatePod starts the graceful termination of a static pod. It deletes the mirror pod first, so that Services stop
// sending connections.
func (s *staticPods) terminatePod(ctx context.Context, pod, mirror *v1.Pod) error {
	if mirror != nil && mirror.DeletionTimestamp == nil {
		if err := s.deleteMirror(ctx, mirror, pod.Spec.TerminationGracePeriodSeconds); err != nil {
			return err
		}
	}

	s.terminating[pod.UID] = true
	now := metav1.Now()
	pod = withMirrorStatus(pod, mirror).DeepCopy()
	pod.DeletionTimestamp = &now
	pod.DeletionGracePeriodSeconds = pod.Spec.TerminationGracePeriodSeconds
	s.workers.updatePod(ctx, identityOfPod(pod), pod)
	return nil
}

// syncMirrors creates the missing mirror pods, and deletes mirror pods that are orphaned or outdated.
func (s *staticPods) syncMirrors(ctx context.Context, mirrors map[types.NamespacedName]*v1.Pod) error {
	for name, mirror := range mirrors {
		pod := s.running[name]
		if pod == nil && s.workers.hasPodNamed(name) {
			continue // an orphaned pod with this name is still terminating
		}
		if pod != nil && s.terminating[pod.UID] {
			continue // keep the mirror pod until its static pod has stopped
		}

		obsolete := pod == nil || mirror.DeletionTimestamp != nil || !isMirrorOf(mirror, pod)
		if obsolete {
			if err := s.deleteMirror(ctx, mirror, new(int64)); err != nil {
				return err
			}
		}
	}

	// The Node owns the mirror pods, so they can only be created once it is registered.
	node := s.node.lastWritten.Load()
	for name, pod := range s.running {
		if mirrors[name] == nil && !s.terminating[pod.UID] && node != nil {
			if err := s.createMirror(ctx, pod, node); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteMirror deletes a mirror pod, but not another one that has taken its name.
func (s *staticPods) deleteMirror(ctx context.Context, mirror *v1.Pod, grace *int64) error {
	err := s.client.CoreV1().Pods(mirror.Namespace).Delete(ctx, mirror.Name, metav1.DeleteOptions{
		GracePeriodSeconds: grace,
		Preconditions:      &metav1.Preconditions{UID: &mirror.UID},
	})
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return fmt.Errorf("delete the mirror pod %s/%s: %w", mirror.Namespace, mirror.Name, err)
	}
	return nil
}

// createMirror creates the mirror pod of a static pod. A rejection by the API is only logged, so that the other static
// pods still get their mirror pods.
func (s *staticPods) createMirror(ctx context.Context, pod *v1.Pod, node *v1.Node) error {
	mirror := pod.DeepCopy()
	mirror.UID = ""
	mirror.Status = v1.PodStatus{}
	mirror.Annotations[kubetypes.ConfigMirrorAnnotationKey] = string(pod.UID)
	controller := true
	mirror.OwnerReferences = []metav1.OwnerReference{{
		APIVersion: "v1",
		Kind:       "Node",
		Name:       node.Name,
		UID:        node.UID,
		Controller: &controller,
	}}

	_, err := s.client.CoreV1().Pods(mirror.Namespace).Create(ctx, mirror, metav1.CreateOptions{})
	switch {
	case err == nil, apierrors.IsAlreadyExists(err):
		return nil
	case apierrors.IsInvalid(err), apierrors.IsForbidden(err), apierrors.IsNotFound(err):
		// This happens, for example, if the namespace does not exist.
		s.log.Warn("the API rejected the mirror pod; the static pod runs without one", "pod", formatPod(pod),
			"error", err)
		return nil
	}
	return fmt.Errorf("create the mirror pod of %s: %w", formatPod(pod), err)
}
