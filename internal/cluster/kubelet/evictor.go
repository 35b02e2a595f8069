//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	goruntime "runtime"
	"slices"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	"k8s.io/kubernetes/pkg/kubelet/eviction"
	evictionapi "k8s.io/kubernetes/pkg/kubelet/eviction/api"
	"k8s.io/kubernetes/pkg/kubelet/lifecycle"
	"k8s.io/utils/clock"
)

const (
	// diskCheckInterval is how often the free disk space is checked. A pod can write gigabytes within seconds.
	diskCheckInterval = time.Second
	// storageCheckInterval is how often pods with storage limits are measured. Measuring walks all their files.
	storageCheckInterval = 10 * time.Second
	// pressureTransitionDelay is how long nodes keep the condition DiskPressure after the disk was last nearly full.
	pressureTransitionDelay = 5 * time.Minute
	// layerRemovalTimeout is how long to wait for containerd, which frees disk space some time after removing a container.
	layerRemovalTimeout = 10 * time.Second
	// maxEvictionThreshold is the most free space, in bytes, at which pods are still evicted. Upstream uses only
	// percentages, which on a large, mostly full disk would evict pods while many gigabytes are left.
	maxEvictionThreshold = 2 << 30
)

var errNoDiskStats = errors.New("cannot read the free space of the disk")

// Evictor evicts pods that exceed their storage limits. When the disk is nearly full, it also evicts the pods that use
// the most space.
//
// It wraps upstream's eviction manager. All nodes share one disk, and so one Evictor. Separate Evictors would each
// evict their own node's largest pod, even a tiny one.
type Evictor struct {
	readDiskStats func() *stats.FsStats // returns nil if the disk cannot be read
	log           *slog.Logger
	manager       eviction.Manager
	admitHandler  lifecycle.PodAdmitHandler

	minFreeBytes, minFreeInodes uint64 // pods are evicted below these thresholds

	// nextStorageCheckAt is when pods with storage limits are measured next. Only the manager's goroutine uses it.
	nextStorageCheckAt time.Time

	mu    sync.Mutex
	nodes []evictorNode
}

// evictorNode is a node whose pods the Evictor can evict.
type evictorNode struct {
	*podWorkers
	disk     podDisk
	recorder *recorder
}

// NewEvictor returns an Evictor for the disk that holds dir. The Evictor removes unused images before it evicts pods.
func NewEvictor(dir string, images eviction.ImageGC, log *slog.Logger) (*Evictor, error) {
	return newEvictor(func() *stats.FsStats { return diskStats(dir) }, images, log)
}

// newEvictor sets up upstream's eviction manager with absolute thresholds, computed from the size of the disk.
func newEvictor(readDiskStats func() *stats.FsStats, images eviction.ImageGC, log *slog.Logger) (*Evictor, error) {
	disk := readDiskStats()
	if disk == nil {
		return nil, errNoDiskStats
	}

	thresholdBytes := func(percent uint64) uint64 { return min(*disk.CapacityBytes/100*percent, maxEvictionThreshold) }
	e := &Evictor{
		readDiskStats: readDiskStats,
		log:           log,
		minFreeBytes:  thresholdBytes(15),
		minFreeInodes: *disk.Inodes / 100 * 5,
	}

	var thresholds []evictionapi.Threshold
	// The percentages are upstream's defaults (eviction.DefaultEvictionHard).
	for signal, minFree := range map[evictionapi.Signal]uint64{
		evictionapi.SignalNodeFsAvailable:  thresholdBytes(10),
		evictionapi.SignalImageFsAvailable: e.minFreeBytes,
		evictionapi.SignalNodeFsInodesFree: e.minFreeInodes,
	} {
		thresholds = append(thresholds, evictionapi.Threshold{
			Signal:   signal,
			Operator: evictionapi.OpLessThan,
			Value:    evictionapi.ThresholdValue{Quantity: resource.NewQuantity(int64(minFree), resource.BinarySI)},
		})
	}

	config := eviction.Config{PressureTransitionPeriod: pressureTransitionDelay, Thresholds: thresholds}
	const enforceStorageLimits = true
	e.manager, e.admitHandler = eviction.NewManager(diskSummaryProvider{e}, config, e.evictPod,
		images, e, evictionEventRecorder{e},
		&v1.ObjectReference{}, clock.RealClock{}, enforceStorageLimits)
	return e, nil
}

// Run checks the disk until ctx is done.
func (e *Evictor) Run(ctx context.Context) error {
	isCleanedUp := func(pod *v1.Pod) bool { return e.isSpaceReclaimed(ctx, pod) }
	e.manager.Start(ctx, diskSummaryProvider{e}, e.activePods, isCleanedUp, diskCheckInterval)
	<-ctx.Done()
	return nil
}

// addNode makes a node's pods subject to eviction. It does nothing on a nil Evictor.
func (e *Evictor) addNode(n evictorNode) {
	if e == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.nodes = append(e.nodes, n)
}

func (e *Evictor) listNodes() []evictorNode {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.nodes)
}

func (e *Evictor) hasDiskPressure() bool { return e != nil && e.manager.IsUnderDiskPressure() }

// Admit refuses pods while there is DiskPressure.
func (e *Evictor) Admit(ctx context.Context, a *lifecycle.PodAdmitAttributes) lifecycle.PodAdmitResult {
	if e == nil {
		return lifecycle.PodAdmitResult{Admit: true}
	}
	return e.admitHandler.Admit(ctx, a)
}

// activePods returns the pods of all nodes that can be evicted.
func (e *Evictor) activePods() (pods []*v1.Pod) {
	for _, n := range e.listNodes() {
		pods = append(pods, n.admittedPods()...)
	}
	return pods
}

// isDiskLow reports whether the free space or the free inodes are currently below the eviction thresholds.
func (e *Evictor) isDiskLow() bool {
	disk := e.readDiskStats()
	return disk != nil && e.isBelowThreshold(disk)
}

func (e *Evictor) isBelowThreshold(disk *stats.FsStats) bool {
	return *disk.AvailableBytes < e.minFreeBytes || *disk.InodesFree < e.minFreeInodes
}

// evictPod is the eviction manager's callback. It passes the eviction on to the pod's worker.
func (e *Evictor) evictPod(pod *v1.Pod, _ bool, _ *int64, updateStatus func(*v1.PodStatus)) error {
	// The eviction manager reveals its reason only by writing it into a status, so let it write into a copy.
	status := pod.Status.DeepCopy()
	updateStatus(status)

	for _, n := range e.listNodes() {
		if w := n.findWorker(pod.UID); w != nil {
			w.desired.markEvicted(&failureCause{
				eventType:  v1.EventTypeWarning,
				reason:     status.Reason,
				message:    status.Message,
				disruption: disruptionCondition(status),
			})
		}
	}
	return nil
}

// isSpaceReclaimed reports whether the containers of an evicted pod are gone and the disk has enough free space again.
// The eviction manager waits for this before it evicts the next pod, because containerd frees space with a delay.
func (e *Evictor) isSpaceReclaimed(ctx context.Context, pod *v1.Pod) bool {
	runtime := e.listNodes()[0].disk.runtime // all nodes share the runtime
	containers, err := runtime.listPodContainers(ctx, pod.UID)
	return err == nil && len(containers) == 0 && !e.isDiskLow()
}

// DeleteAllUnusedContainers removes the containers and volumes of pods that have succeeded or failed.
func (e *Evictor) DeleteAllUnusedContainers(ctx context.Context) error {
	var removed int
	var errs []error
	for _, n := range e.listNodes() {
		for _, pod := range n.Pods() {
			if isTerminal(pod.Status.Phase) {
				count, err := n.disk.reclaimSpace(ctx, pod.UID)
				removed += count
				errs = append(errs, err)
			}
		}
	}

	if removed > 0 { // containerd frees the space asynchronously, so wait for it
		_ = wait.PollUntilContextTimeout(ctx, 100*time.Millisecond, layerRemovalTimeout, true,
			func(context.Context) (bool, error) { return !e.isDiskLow(), nil })
	}
	return errors.Join(errs...)
}

// diskSummaryProvider reports disk usage to upstream's eviction manager.
type diskSummaryProvider struct{ *Evictor }

// Get returns the disk usage. The summary includes pods with storage limits once per storageCheckInterval, and all pods
// when the disk is nearly full.
//
// The eviction manager cannot be stopped, so Get exits the calling goroutine once ctx is done.
func (s diskSummaryProvider) Get(ctx context.Context, _ bool) (*stats.Summary, error) {
	if ctx.Err() != nil {
		goruntime.Goexit()
	}

	disk := s.readDiskStats()
	if disk == nil {
		return nil, errNoDiskStats
	}

	summary := &stats.Summary{Node: stats.NodeStats{
		Fs:               disk,
		Runtime:          &stats.RuntimeStats{ImageFs: disk, ContainerFs: disk},
		SystemContainers: []stats.ContainerStats{{Name: stats.SystemContainerPods}}, // required, or upstream logs an error
	}}

	limitsCheckDue := !time.Now().Before(s.nextStorageCheckAt)
	if limitsCheckDue {
		s.nextStorageCheckAt = time.Now().Add(storageCheckInterval)
	}

	for _, n := range s.listNodes() {
		for _, pod := range n.admittedPods() {
			needsMeasuring := s.isBelowThreshold(disk) || (limitsCheckDue && hasStorageLimit(pod))
			if !needsMeasuring {
				continue
			}

			podStats, err := n.disk.measurePod(ctx, pod)
			if err != nil && ctx.Err() == nil {
				s.log.Warn("measuring a pod's disk usage failed", "pod", formatPod(pod), "error", err)
			}
			summary.Pods = append(summary.Pods, podStats)
		}
	}
	return summary, nil
}

func (s diskSummaryProvider) GetCPUAndMemoryStats(ctx context.Context) (*stats.Summary, error) {
	return s.Get(ctx, false)
}

func (diskSummaryProvider) HasDedicatedImageFs(context.Context) (bool, error)     { return false, nil }
func (diskSummaryProvider) HasDedicatedContainerFs(context.Context) (bool, error) { return false, nil }

// evictionEventRecorder records the eviction manager's node Events on every node. It drops Events about pods, which
// their workers record.
type evictionEventRecorder struct{ *Evictor }

func (n evictionEventRecorder) Event(_ runtime.Object, kind, reason, message string) {
	for _, node := range n.listNodes() {
		node.recorder.Event(node.recorder.node, kind, reason, message)
	}
}

func (n evictionEventRecorder) Eventf(o runtime.Object, kind, reason, format string, args ...any) {
	n.Event(o, kind, reason, fmt.Sprintf(format, args...))
}

func (evictionEventRecorder) AnnotatedEventf(runtime.Object, map[string]string, string, string, string, ...any) {
}
