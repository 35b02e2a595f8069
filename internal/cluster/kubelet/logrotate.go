//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"time"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// The kubelet's containerLogMaxSize, containerLogMaxFiles and containerLogMonitorInterval.
const (
	maxLogSize        = 10 << 20
	maxLogFiles       = 5
	logRotateInterval = 10 * time.Second
)

// logSuffixLayout is the time layout of the suffix that is appended to the name of a rotated log.
const logSuffixLayout = ".20060102-150405"

// rotateLogs rotates the logs of running containers until ctx is done. As in upstream, `kubectl logs` only shows the
// newest file.
func rotateLogs(ctx context.Context, runtime *nodeRuntime, log *slog.Logger) {
	tick := time.NewTicker(logRotateInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		containers, err := runtime.listNodeContainers(ctx,
			&cri.ContainerStateValue{State: cri.ContainerState_CONTAINER_RUNNING})
		for _, c := range containers {
			err = errors.Join(err, rotateLog(ctx, runtime, c))
		}
		if err != nil && ctx.Err() == nil {
			log.Warn("rotating container logs failed", "error", err)
		}
	}
}

// rotateLog makes the runtime start a new file if the log has reached maxLogSize.
func rotateLog(ctx context.Context, runtime *nodeRuntime, c *cri.Container) error {
	logDir := runtime.logDir(identityFromLabels(c.Labels))
	attempt := strconv.Itoa(int(c.GetMetadata().GetAttempt()))
	file := filepath.Join(logDir, c.GetMetadata().GetName(), attempt+".log")
	fi, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) {
		// An earlier rotation renamed the file, but could not reopen it. The runtime still writes to the rotated file.
		return runtime.ReopenContainerLog(ctx, c.Id)
	}
	if err != nil || fi.Size() < maxLogSize {
		return err
	}

	rotated, err := filepath.Glob(file + ".*") // sorted by name, so oldest first
	if err != nil {
		return err
	}

	// Name the rotated file after the current time, but make it sort last even if the clock was set back.
	timestamp := time.Now().UTC().Truncate(time.Second)
	for _, name := range rotated {
		if previous, err := time.Parse(logSuffixLayout, filepath.Ext(name)); err == nil && !timestamp.After(previous) {
			timestamp = previous.Add(time.Second)
		}
	}

	if err := os.Rename(file, file+timestamp.Format(logSuffixLayout)); err != nil {
		return err
	}
	if err := runtime.ReopenContainerLog(ctx, c.Id); err != nil {
		return fmt.Errorf("reopen the log of container %s: %w", c.GetMetadata().GetName(), err)
	}

	// Remove the oldest files, so that maxLogFiles remain. That total includes the file just renamed and the new log.
	excess := max(0, len(rotated)-(maxLogFiles-2))
	for _, old := range rotated[:excess] {
		err = errors.Join(err, os.Remove(old))
	}
	return err
}
