//go:build linux

package kubelet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/record"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/cluster/kubelet/probe"
	"minato/internal/cluster/kubelet/volumes"
	"minato/internal/sys/netns"
)

// PauseSync keeps the kubelet from syncing its pods until ctx is done, and returns once no sync is in progress.
// Containers that stop meanwhile are neither restarted nor reported, so a shutdown does not fail or complete a Job.
func (k *Kubelet) PauseSync(ctx context.Context) {
	k.pods.deps.pauseCount.Add(1)
	context.AfterFunc(ctx, func() {
		k.pods.deps.pauseCount.Add(-1)
		for _, w := range k.pods.listWorkers() {
			w.desired.changed.Notify()
		}
	})

	for _, w := range k.pods.listWorkers() {
		w.desired.interruptSync(ctx)
	}
}

// stopSpecFile is a file in each pod's directory. It holds the parts of the pod's spec that containerStopper needs, so
// that a Shutdown works without the API.
const stopSpecFile = "stop.json"

// saveStopSpec writes stopSpecFile. It does not sync the file, because no container survives a power failure.
func saveStopSpec(dir string, pod *v1.Pod) error {
	trim := func(containers []v1.Container) (trimmed []v1.Container) {
		for _, c := range containers {
			trimmed = append(trimmed,
				v1.Container{Name: c.Name, Ports: c.Ports, Lifecycle: c.Lifecycle, RestartPolicy: c.RestartPolicy})
		}
		return trimmed
	}

	data, err := json.Marshal(v1.PodSpec{
		InitContainers:                trim(pod.Spec.InitContainers),
		Containers:                    trim(pod.Spec.Containers),
		HostNetwork:                   pod.Spec.HostNetwork,
		TerminationGracePeriodSeconds: pod.Spec.TerminationGracePeriodSeconds,
	})
	if err != nil {
		return err
	}

	file := filepath.Join(dir, stopSpecFile)
	if old, _ := os.ReadFile(file); bytes.Equal(old, data) {
		return nil
	}
	return errors.Join(os.MkdirAll(dir, 0o750), os.WriteFile(file, data, 0o600))
}

// loadStopSpec reads stopSpecFile. On error, it also returns a spec with the default grace period of Kubernetes.
func loadStopSpec(dir string) (spec v1.PodSpec, err error) {
	data, err := os.ReadFile(filepath.Join(dir, stopSpecFile))
	if err == nil {
		err = json.Unmarshal(data, &spec)
	}
	if err != nil {
		spec = v1.PodSpec{TerminationGracePeriodSeconds: new(int64(v1.DefaultTerminationGracePeriodSeconds))}
	}
	return spec, err
}

// Shutdown stops the pods of a node without the API. The node's kubelet must be stopped, or paused by
// Kubelet.PauseSync.
type Shutdown struct {
	NodeName       string
	Address        netip.Addr
	Netns          netns.NS
	StateDir       string
	Runtime        internalapi.RuntimeService
	MaxGracePeriod time.Duration             // caps the grace period of each pod
	Warn           func(pod, message string) // may be called concurrently
}

// RunningPod is a pod that a Shutdown has to stop.
type RunningPod struct {
	Name        string        // namespace/name
	GracePeriod time.Duration // at most Shutdown.MaxGracePeriod

	pod     *v1.Pod
	stopper *containerStopper
}

// RunningPods lists the pods that have a running container.
func (s Shutdown) RunningPods(ctx context.Context) ([]RunningPod, error) {
	runtime := &nodeRuntime{RuntimeService: s.Runtime, node: s.NodeName}
	containers, err := runtime.listNodeContainers(ctx,
		&cri.ContainerStateValue{State: cri.ContainerState_CONTAINER_RUNNING})
	if err != nil {
		return nil, err
	}

	// Without the API, Events cannot be recorded. Discard them, and pass hook failures to s.Warn instead.
	noEvents := &recorder{EventRecorderLogger: &record.FakeRecorder{}}
	stopper := &containerStopper{
		runtime:      runtime,
		probeMonitor: new(probe.Monitor),
		recorder:     noEvents,
		hooks: &hookRunner{
			runtime:  runtime,
			dial:     s.Netns.DialContext,
			nodeIP:   s.Address.String(),
			recorder: noEvents,
		},
		onHookFailed: func(pod *v1.Pod, failure string) { s.Warn(identityOfPod(pod).String(), failure) },
	}

	pods := make(map[podIdentity]RunningPod)
	for _, c := range containers {
		id := identityFromLabels(c.Labels)
		if _, listed := pods[id]; listed {
			continue
		}

		// Rebuild the pod from the container's labels and the parts of the spec that its worker saved on disk.
		pod := &v1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: id.namespace, Name: id.name, UID: id.uid}}
		podDir := volumes.Volumes{Dir: podsDir(s.StateDir)}.PodDir(id.uid)
		pod.Spec, err = loadStopSpec(podDir)
		if err != nil {
			s.Warn(id.String(), fmt.Sprintf("using the default grace period and no hooks, because its own are unknown: %v", err))
		}

		period := min(gracePeriod(pod, nil, killReasonOther), s.MaxGracePeriod)
		pod.DeletionGracePeriodSeconds = new(int64(math.Ceil(period.Seconds()))) // round up: 0 would skip the hooks
		pods[id] = RunningPod{Name: id.String(), GracePeriod: period, pod: pod, stopper: stopper}
	}
	return slices.Collect(maps.Values(pods)), nil
}

// Stop stops the containers of the pod as its deletion would. The sandbox and the volumes stay.
func (p RunningPod) Stop(ctx context.Context) error {
	status, err := p.stopper.runtime.readPodStatus(ctx, identityOfPod(p.pod))
	if err != nil {
		return err
	}
	return p.stopper.stopAll(ctx, p.pod, status)
}
