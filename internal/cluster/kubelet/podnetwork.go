//go:build linux

package kubelet

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// PodNetwork holds the paths that make up the network of a running pod.
type PodNetwork struct {
	Netns, ResolvConf, Hosts string
	ProcNetDir               string // the directory that the pod sees as /proc/net
}

// PodNetwork finds the network of a pod that runs on this node.
func (k *Kubelet) PodNetwork(ctx context.Context, namespace, name string) (PodNetwork, error) {
	runtime := k.runtimeWatcher.runtime
	id := podIdentity{namespace: namespace, name: name}
	// Select the sandbox by node, namespace and name. The pod's UID is not known here, so drop its empty label.
	labels := runtime.podLabels(id)
	for key, value := range labels {
		if value == "" {
			delete(labels, key)
		}
	}

	sandboxes, err := runtime.ListPodSandbox(ctx, &cri.PodSandboxFilter{
		LabelSelector: labels,
		State:         &cri.PodSandboxStateValue{State: cri.PodSandboxState_SANDBOX_READY},
	})
	if err != nil {
		return PodNetwork{}, fmt.Errorf("find the sandbox of pod %s: %w", id, err)
	}
	if len(sandboxes) == 0 {
		return PodNetwork{}, fmt.Errorf("pod %s does not run on %s", id, runtime.node)
	}

	// Only the verbose status has the process ID, in a JSON document under the key "info".
	status, err := runtime.PodSandboxStatus(ctx, sandboxes[0].Id, true)
	if err != nil {
		return PodNetwork{}, fmt.Errorf("read the sandbox of pod %s: %w", id, err)
	}

	var sandbox struct {
		Pid int `json:"pid"`
	}
	err = json.Unmarshal([]byte(status.Info["info"]), &sandbox)
	if err != nil || sandbox.Pid == 0 {
		return PodNetwork{}, fmt.Errorf("the sandbox of pod %s has no process", id)
	}

	procDir := "/proc/" + strconv.Itoa(sandbox.Pid)
	uid := identityFromLabels(sandboxes[0].Labels).uid
	return PodNetwork{
		Netns:      procDir + "/ns/net",
		ResolvConf: procDir + "/root/etc/resolv.conf",
		ProcNetDir: procDir + "/net",
		Hosts:      filepath.Join(podsDir(k.cfg.StateDir), string(uid), "etc-hosts"),
	}, nil
}
