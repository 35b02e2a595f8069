//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	internalapi "k8s.io/cri-api/pkg/apis"
	"k8s.io/klog/v2"

	"minato/internal/sys/busy"
)

// oomScore is the oom_score_adj that Kubernetes uses for the kubelet and the container runtime, so that the kernel
// kills pods first.
const oomScore = -999

// PIDs returns the processes that outlive minato: the instance's containerd and its shims.
func PIDs(cfg Config) []int {
	files := cfg.filePaths()
	if pid := files.runningPID(); pid != 0 {
		return append(files.shimPIDs(), pid)
	}
	return files.shimPIDs()
}

// shimPIDs returns the PIDs of this instance's containerd shims, found by the socket path in their arguments. The
// binary name must match too, because a client such as ctr may be given the same path.
func (p paths) shimPIDs() []int { return findProcesses("containerd-shim", p.socket) }

// LowerOOMScores protects this process, containerd and its shims from the OOM killer. A containerd that starts later
// inherits the protection. Containers do not, because runc sets the score of their processes.
func LowerOOMScores(cfg Config) error {
	set := func(pid, score int) error {
		return os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte(strconv.Itoa(score)), 0)
	}

	err := set(os.Getpid(), oomScore)
	if err != nil {
		return err
	}

	files := cfg.filePaths()
	if pid := files.runningPID(); pid != 0 {
		err = set(pid, oomScore)
	}

	for _, pid := range files.shimPIDs() {
		err = errors.Join(err, set(pid, oomScore+1)) // the score that a new shim sets for itself
	}
	return err
}

// RestartIfCrashed restarts a containerd that has died while its containers still run, so that they can be stopped
// gracefully. It reuses the last config.toml. It must not be called while a Daemon supervises containerd.
func RestartIfCrashed(ctx context.Context, cfg Config) error {
	files := cfg.filePaths()
	if files.runningPID() != 0 || len(files.shimPIDs()) == 0 {
		return nil
	}

	pid, exited, err := files.startProcess()
	if err != nil {
		return err
	}
	return files.waitUntilReady(ctx, pid, exited)
}

// connectTimeout is how long Connect waits for an unresponsive containerd.
const connectTimeout = 20 * time.Second

// Connect connects to the running containerd in order to stop pods. The caller must close the connection.
func Connect(ctx context.Context, cfg Config) (internalapi.RuntimeService, error) {
	files := cfg.filePaths()
	ctx, cancel := busy.WithTimeout(ctx, connectTimeout, files.runningPID())
	defer cancel()

	runtime, err := files.connectRuntime(ctx)
	if err != nil && errors.Is(context.Cause(ctx), context.DeadlineExceeded) { // gRPC only reports a cancellation
		err = fmt.Errorf("no answer for %v", connectTimeout)
	}
	return runtime, err
}

// WithoutLogging returns a context that keeps the CRI client from logging its errors to the user's terminal.
func WithoutLogging(ctx context.Context) context.Context { return klog.NewContext(ctx, klog.Logger{}) }
