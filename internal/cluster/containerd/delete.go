//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/cluster/mounts"
)

// hostWideDirs lists the directories that containerd and libcni create regardless of their configuration, innermost
// first. They are removed only if empty.
var hostWideDirs = []string{"/run/containerd/s", "/run/containerd/fifo", "/run/containerd",
	cniResultsDir, "/var/lib/cni"}

// Delete stops the instance's containerd and its pods, and removes everything they leave behind: processes, mounts,
// sockets and directories. It is a no-op if there is nothing to remove. It continues after errors and returns all of
// them.
func Delete(ctx context.Context, cfg Config) error {
	errs := []error{cfg.stopAndCleanUp(ctx)}
	for _, dir := range []string{cfg.RunDir, cfg.Dir} {
		errs = append(errs, os.RemoveAll(dir))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("delete containerd: %w", err)
	}
	return nil
}

// Stop stops all pods of the instance, with a grace period of one second, and then containerd. It also cleans up after
// a crash of minato or containerd. Images are kept.
func Stop(ctx context.Context, cfg Config) error {
	if err := cfg.stopAndCleanUp(ctx); err != nil {
		return fmt.Errorf("stop containerd: %w", err)
	}
	return nil
}

// InUse reports whether the instance's containerd is running or may still have containers.
func InUse(cfg Config) bool {
	files := cfg.filePaths()
	return files.runningPID() != 0 || len(files.bundleDirs()) > 0
}

// stopAndCleanUp stops the pods and containerd, and then removes whatever a crash may have left behind.
func (c Config) stopAndCleanUp(ctx context.Context) error {
	files := c.filePaths()
	bundles := files.bundleDirs() // list the bundles now, because removing the pods deletes them
	var errs []error
	if pid := files.runningPID(); pid != 0 {
		if err := removePods(ctx, c); err != nil {
			c.Log.Warn("removing pods through the CRI failed; killing them", "error", err)
		}
		errs = append(errs, terminateProcess(ctx, pid))
	}

	errs = append(errs,
		files.killContainers(ctx),
		files.killShims(ctx),
		files.removeShimSockets(),
		mounts.UnmountBelow(c.Dir, c.RunDir),
		removeCNIResults(bundles),
		removeWritableLayers(files.rootDir),
		os.RemoveAll(files.stateDir),
		os.RemoveAll(files.runcStateDir),
	)
	if c.CgroupRoot != "" {
		errs = append(errs, cgroup.Remove(c.CgroupRoot))
	}

	// Another containerd may still use the host-wide directories, so a directory that is not empty is no error.
	for _, file := range append(slices.Clip(hostWideDirs), files.pidFile, files.socket, files.socket+".ttrpc") {
		err := os.Remove(file)
		inUse := errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, unix.EBUSY) // EBUSY: a mount point
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !inUse {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// removePods stops and removes all sandboxes through the CRI, so that the CNI plugin tears down their networks.
func removePods(ctx context.Context, cfg Config) error {
	ctx, cancel := context.WithTimeout(WithoutLogging(ctx), time.Minute)
	defer cancel()

	runtime, err := Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer runtime.Close(ctx)

	if err := stopContainers(ctx, runtime); err != nil {
		return err
	}

	sandboxes, err := runtime.ListPodSandbox(ctx, nil)
	if err != nil {
		return err
	}

	var g errgroup.Group
	g.SetLimit(8)
	for _, sandbox := range sandboxes {
		g.Go(func() error {
			if err := runtime.StopPodSandbox(ctx, sandbox.Id); err != nil {
				return err
			}
			return runtime.RemovePodSandbox(ctx, sandbox.Id)
		})
	}
	return g.Wait()
}

// stopContainers stops all containers with a grace period of one second.
func stopContainers(ctx context.Context, runtime internalapi.RuntimeService) error {
	running := &cri.ContainerFilter{State: &cri.ContainerStateValue{State: cri.ContainerState_CONTAINER_RUNNING}}
	containers, err := runtime.ListContainers(ctx, running)
	if err != nil {
		return err
	}

	var wg sync.WaitGroup
	for _, container := range containers {
		wg.Go(func() { runtime.StopContainer(ctx, container.Id, 1) }) // StopPodSandbox later kills any survivor
	}
	wg.Wait()
	return nil
}
