package teardown

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"minato/internal/cluster/containerd"
	"minato/internal/cluster/images/imagegc"
	"minato/internal/cluster/kubelet"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
	"minato/internal/sys/logfile"
)

// FreeDiskSpace tries to make minFree bytes available, unless the instance is running. It trims the logs, then removes
// all containers, and then removes emptyDir volumes, largest first. It stops as soon as enough space is free. The pods
// restart with the instance.
func FreeDiskSpace(ctx context.Context, inst instance.Instance, minFree uint64, out io.Writer) error {
	cfg, exists, err := inst.LoadConfig()
	if err != nil || !exists {
		return err
	}

	disk, err := imagegc.StatDisk(inst.StateDir)
	if err != nil || disk.Available >= minFree {
		return err
	}
	if err := os.MkdirAll(inst.RunDir, 0o755); err != nil {
		return fmt.Errorf("make the run folder: %w", err)
	}

	unlock, err := inst.Lock()
	if errors.Is(err, instance.ErrAlreadyRunning) {
		return nil // a running instance evicts pods itself
	}
	if err != nil {
		return err
	}
	defer unlock()

	p := progress.New(out)
	p.Printf("the disk of %s is full (%d MiB free): removing what the pods have written",
		inst.StateDir, disk.Available>>20)
	runtimeLog := containerd.Config{Dir: inst.ContainerdDir()}.LogFile()
	if err := errors.Join(logfile.Trim(inst.LogFile()), logfile.Trim(runtimeLog)); err != nil {
		p.Printf("  shortening the logs failed: %v", err)
	}

	disk, err = imagegc.StatDisk(inst.StateDir)
	if err != nil {
		return err
	}
	if disk.Available >= minFree {
		p.Printf("  shortened the logs of minato and containerd, which was enough")
		return nil
	}

	if err := RemoveRuntimeState(ctx, inst, p); err != nil {
		return err
	}

	before := disk.Available
	if disk, err = imagegc.StatDisk(inst.StateDir); err != nil {
		return err
	}
	p.Printf("  removed all containers: %d MiB", (max(disk.Available, before)-before)>>20)

	var leftovers []kubelet.EmptyDirUsage
	for _, n := range cfg.Nodes {
		dir := inst.NodeDir(n.Name)
		usage, err := kubelet.ListEmptyDirUsage(dir, filepath.Join(dir, "logs"))
		if err != nil {
			return fmt.Errorf("look for volumes of pods: %w", err)
		}
		leftovers = append(leftovers, usage...)
	}

	slices.SortFunc(leftovers, func(a, b kubelet.EmptyDirUsage) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for _, l := range leftovers {
		disk, err = imagegc.StatDisk(inst.StateDir)
		if err != nil || disk.Available >= minFree {
			return err
		}
		if err := l.RemoveVolumes(); err != nil {
			return fmt.Errorf("remove the volumes of pod %s: %w", l.Pod, err)
		}
		p.Printf("  removed the emptyDir volumes of pod %s: %d MiB", l.Pod, l.Bytes>>20)
	}
	return nil
}
