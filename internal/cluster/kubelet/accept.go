//go:build linux

package kubelet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/prometheus/procfs"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

const acceptPollInterval = 10 * time.Millisecond

// waitPendingConnsAccepted waits until the pod has accepted all pending TCP connections, or ctx is done. The kernel
// resets pending connections when their listener is closed, and many servers close it as soon as they get the stop
// signal.
func (s *containerStopper) waitPendingConnsAccepted(ctx context.Context, observed *kubecontainer.PodStatus) {
	proc, err := s.sandboxProcDir(ctx, observed)
	for err == nil {
		var pending bool
		pending, err = hasUnacceptedConns(proc)
		if err != nil || !pending {
			break
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(acceptPollInterval):
		}
	}

	if err != nil && ctx.Err() == nil {
		s.log.Debug("cannot check for unaccepted connections; stopping the pod anyway", "pod", observed.Name, "error", err)
	}
}

// sandboxProcDir returns the /proc directory of the process that holds the pod's namespaces.
func (s *containerStopper) sandboxProcDir(ctx context.Context, observed *kubecontainer.PodStatus) (string, error) {
	if len(observed.SandboxStatuses) == 0 {
		return "", errors.New("the pod has no sandbox")
	}

	// Only the verbose status has the process ID, in a JSON document under the key "info".
	response, err := s.runtime.PodSandboxStatus(ctx, observed.SandboxStatuses[0].Id, true)
	if err != nil {
		return "", fmt.Errorf("read the status of the sandbox: %w", err)
	}

	var info struct {
		PID int `json:"pid"`
	}
	if err := json.Unmarshal([]byte(response.Info["info"]), &info); err != nil || info.PID == 0 {
		return "", errors.New("the runtime did not return the process of the sandbox")
	}
	return fmt.Sprintf("/proc/%d", info.PID), nil
}

// hasUnacceptedConns reports whether any TCP listener in the network namespace of a process has connections waiting to
// be accepted. For a listener, the kernel reports their number as the length of the receive queue (see get_tcp4_sock in
// net/ipv4/tcp_ipv4.c).
func hasUnacceptedConns(procDir string) (bool, error) {
	process, err := procfs.NewFS(procDir)
	if err != nil {
		return false, err
	}

	//lint:ignore SA1019 netlink would have to enter the namespace
	sockets, err := process.NetTCP()
	if err != nil {
		return false, err
	}

	//lint:ignore SA1019 netlink would have to enter the namespace
	sockets6, err := process.NetTCP6()
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a kernel without IPv6 does not have the file
		return false, err
	}

	const listening = 0x0A // the kernel's TCP_LISTEN state
	for _, s := range append(sockets, sockets6...) {
		if s.St == listening && s.RxQueue > 0 {
			return true, nil
		}
	}
	return false, nil
}
