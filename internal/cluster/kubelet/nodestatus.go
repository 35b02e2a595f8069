//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"maps"
	"os"
	goruntime "runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/component-base/version"
	nodeutil "k8s.io/component-helpers/node/util"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

const (
	maxPods = 110
	// conditionHeartbeatInterval is how often unchanged Node conditions get a new heartbeat time. It can be long,
	// because the Lease shows that the node is alive.
	conditionHeartbeatInterval = 5 * time.Minute
)

// machineCapacity returns the capacity of the machine. Virtual nodes share the machine, and each reports its full
// capacity.
func machineCapacity() (v1.ResourceList, error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return nil, err
	}

	var fs unix.Statfs_t
	if err := unix.Statfs("/", &fs); err != nil {
		return nil, err
	}

	return v1.ResourceList{
		v1.ResourceCPU:              *resource.NewQuantity(int64(goruntime.NumCPU()), resource.DecimalSI),
		v1.ResourceMemory:           *resource.NewQuantity(int64(info.Totalram)*int64(info.Unit), resource.BinarySI),
		v1.ResourceEphemeralStorage: *resource.NewQuantity(int64(fs.Blocks)*fs.Bsize, resource.BinarySI),
		v1.ResourcePods:             *resource.NewQuantity(maxPods, resource.DecimalSI),
	}, nil
}

// fillStatus updates s with the node's current state. It keeps extended resources that other clients have added to the
// capacity, and makes them allocatable.
func (n *nodeUpdater) fillStatus(ctx context.Context, s *v1.NodeStatus) {
	capacity := make(v1.ResourceList)
	maps.Copy(capacity, s.Capacity)
	maps.Copy(capacity, n.capacity)
	s.Capacity, s.Allocatable = capacity, capacity

	s.Addresses = nil
	for _, a := range n.addresses {
		s.Addresses = append(s.Addresses, v1.NodeAddress{Type: v1.NodeInternalIP, Address: a.String()})
	}
	s.Addresses = append(s.Addresses, v1.NodeAddress{Type: v1.NodeHostName, Address: n.name})

	s.DaemonEndpoints.KubeletEndpoint.Port = Port
	s.NodeInfo = n.nodeInfo(ctx)

	runtimeStatus, err := n.runtime.Status(ctx, false) // an error makes the node NotReady below
	s.Features = nil
	if f := runtimeStatus.GetFeatures(); f != nil { // nil before containerd 2.0
		s.Features = &v1.NodeFeatures{SupplementalGroupsPolicy: &f.SupplementalGroupsPolicy}
	}
	if images, err := n.images.ListImages(ctx, nil); err == nil {
		s.Images = nodeImages(images)
	}

	// minato never evicts pods for lack of memory or PIDs, so these two pressure conditions are always false.
	setCondition(s, v1.NodeMemoryPressure, v1.ConditionFalse, "KubeletHasSufficientMemory",
		"kubelet has sufficient memory available")
	if n.hasDiskPressure() {
		setCondition(s, v1.NodeDiskPressure, v1.ConditionTrue, "KubeletHasDiskPressure", "kubelet has disk pressure")
	} else {
		setCondition(s, v1.NodeDiskPressure, v1.ConditionFalse, "KubeletHasNoDiskPressure", "kubelet has no disk pressure")
	}
	setCondition(s, v1.NodePIDPressure, v1.ConditionFalse, "KubeletHasSufficientPID",
		"kubelet has sufficient PID available")

	problem := runtimeProblem(runtimeStatus, err)
	if n.shuttingDown.Load() {
		problem = "node is shutting down"
	}
	if problem != "" {
		setCondition(s, v1.NodeReady, v1.ConditionFalse, "KubeletNotReady", problem)
		return
	}
	setCondition(s, v1.NodeReady, v1.ConditionTrue, "KubeletReady", "kubelet is posting ready status")
}

// setCondition adds or updates a Node condition. An unchanged condition keeps its timestamps, except for a heartbeat
// every conditionHeartbeatInterval.
func setCondition(s *v1.NodeStatus, kind v1.NodeConditionType, status v1.ConditionStatus, reason, message string) {
	now := metav1.Now()
	c := v1.NodeCondition{
		Type:               kind,
		Status:             status,
		Reason:             reason,
		Message:            message,
		LastHeartbeatTime:  now,
		LastTransitionTime: now,
	}

	_, old := nodeutil.GetNodeCondition(s, kind)
	if old == nil {
		s.Conditions = append(s.Conditions, c)
		return
	}

	if old.Status == status {
		c.LastTransitionTime = old.LastTransitionTime
		unchanged := old.Reason == reason && old.Message == message
		if unchanged && now.Sub(old.LastHeartbeatTime.Time) < conditionHeartbeatInterval {
			c.LastHeartbeatTime = old.LastHeartbeatTime
		}
	}
	*old = c
}

// runtimeProblem returns why the container runtime cannot run pods, or "" if it can.
func runtimeProblem(response *cri.StatusResponse, err error) string {
	if err != nil {
		return "container runtime is down: " + err.Error()
	}
	for _, c := range response.GetStatus().GetConditions() {
		if !c.Status && (c.Type == cri.RuntimeReady || c.Type == cri.NetworkReady) {
			return fmt.Sprintf("container runtime %s: %s %s", c.Type, c.Reason, c.Message)
		}
	}
	return ""
}

// nodeImages returns the largest images, for the Node's status.
func nodeImages(images []*cri.Image) []v1.ContainerImage {
	const maxImages = 50 // kubelet's nodeStatusMaxImages
	slices.SortFunc(images, func(a, b *cri.Image) int { return int(b.Size) - int(a.Size) })

	var list []v1.ContainerImage
	for _, image := range images[:min(len(images), maxImages)] {
		list = append(list, v1.ContainerImage{
			Names:     append(slices.Clone(image.RepoDigests), image.RepoTags...),
			SizeBytes: int64(image.Size),
		})
	}
	return list
}

func (n *nodeUpdater) nodeInfo(ctx context.Context) v1.NodeSystemInfo {
	info := v1.NodeSystemInfo{
		MachineID:       firstLine("/etc/machine-id"),
		SystemUUID:      firstLine("/sys/class/dmi/id/product_uuid"),
		BootID:          firstLine("/proc/sys/kernel/random/boot_id"),
		KernelVersion:   firstLine("/proc/sys/kernel/osrelease"),
		OSImage:         osImage(),
		KubeletVersion:  version.Get().GitVersion,
		OperatingSystem: goruntime.GOOS,
		Architecture:    goruntime.GOARCH,
	}
	if r, err := n.runtime.Version(ctx, ""); err == nil {
		info.ContainerRuntimeVersion = r.RuntimeName + "://" + r.RuntimeVersion
	}
	return info
}

// firstLine returns the first line of a file, or "" if the file cannot be read.
func firstLine(file string) string {
	data, err := os.ReadFile(file)
	if err != nil {
		return "" // not every machine has this file
	}
	line, _, _ := strings.Cut(string(data), "\n")
	return strings.TrimSpace(line)
}

// osImage returns the name of the operating system (os-release(5)).
func osImage() string {
	data, err := os.ReadFile("/etc/os-release")
	if err != nil {
		return goruntime.GOOS
	}
	for line := range strings.Lines(string(data)) {
		if name, ok := strings.CutPrefix(line, "PRETTY_NAME="); ok {
			return strings.Trim(strings.TrimSpace(name), `"'`)
		}
	}
	return goruntime.GOOS
}
