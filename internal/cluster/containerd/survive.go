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

// oomScore is the oom_score_adj of Kubernetes' kubelet and runtime: the kernel kills every pod before them.
const oomScore = -999

// PIDs returns the processes that outlive this program: the instance's containerd and its shims.
func PIDs(cfg Config) []int {
	f := cfg.filePaths()
	if pid := f.runningPID(); pid != 0 {
		return append(f.shimPIDs(), pid)
	}
	return f.shimPIDs()
}

// shimPIDs returns the shims of this instance. Their arguments include the socket of its containerd, as do those of a
// user's client for containerd.
func (f paths) shimPIDs() []int { return findProcesses("containerd-shim", f.socket) }

// LowerOOMScores protects this process and Processes from the OOM killer. A containerd that starts later inherits the
// score. Containers and the commands in them do not, because runc gives them their own.
func LowerOOMScores(cfg Config) error {
	set := func(pid, score int) error {
		return os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte(strconv.Itoa(score)), 0)
	}

	err := set(os.Getpid(), oomScore)
	if err != nil {
		return err
	}

	f := cfg.filePaths()
	if pid := f.runningPID(); pid != 0 {
		err = set(pid, oomScore)
	}

	for _, pid := range f.shimPIDs() {
		err = errors.Join(err, set(pid, oomScore+1)) // as a new shim sets it
	}
	return err
}

// RestartIfCrashed starts containerd with its last configuration if it has died and left containers, so that they can
// be stopped gracefully. No Daemon may supervise it.
func RestartIfCrashed(ctx context.Context, cfg Config) error {
	f := cfg.filePaths()
	if f.runningPID() != 0 || len(f.shimPIDs()) == 0 {
		return nil
	}
	pid, ended, err := f.startProcess()
	if err != nil {
		return err
	}
	return f.waitUntilReady(ctx, pid, ended)
}

// connectTimeout is how long a containerd that hangs delays Connect.
const connectTimeout = 20 * time.Second

// Connect connects to the running containerd in order to stop pods. The caller must close the connection.
func Connect(ctx context.Context, cfg Config) (internalapi.RuntimeService, error) {
	f := cfg.filePaths()
	ctx, cancel := busy.WithTimeout(ctx, connectTimeout, f.runningPID())
	defer cancel()
	runtime, err := f.connectRuntime(ctx)
	if err != nil && errors.Is(context.Cause(ctx), context.DeadlineExceeded) { // gRPC only reports a cancellation
		err = fmt.Errorf("no answer for %v", connectTimeout)
	}
	return runtime, err
}

// WithoutLogging returns a context that keeps the CRI client from logging its errors to the user's terminal.
func WithoutLogging(ctx context.Context) context.Context { return klog.NewContext(ctx, klog.Logger{}) }
