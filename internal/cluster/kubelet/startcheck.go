//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	v1 "k8s.io/api/core/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/cluster/cni"
	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/sys/busy"
	"minato/internal/sys/wake"
)

const (
	startCheckInterval   = 3 * time.Second
	runtimeStatusTimeout = 10 * time.Second
	// minTrialInterval follows a trial that succeeded, because a broken pod fails again and again.
	minTrialInterval = 30 * time.Second
	// labelTrial has the node of a trial sandbox. Such a sandbox has no labelNode, so nothing takes it for a pod.
	labelTrial = "minato.io/trial"
)

// startCheck finds out whether the node can start any pod. It inspects what all pods need. And when the sandbox of a
// pod has failed, it tries a plain sandbox, to tell a fault of the pod from a fault of the machine.
type startCheck struct {
	checkPrerequisites, runTrial func(context.Context) error
	sandboxFailed                *atomic.Bool // a sandbox has failed since the last trial
	nextTrialAt                  time.Time
}

func (c *startCheck) check(ctx context.Context) error {
	if err := c.checkPrerequisites(ctx); err != nil || time.Now().Before(c.nextTrialAt) || !c.sandboxFailed.Swap(false) {
		return err
	}
	if err := c.runTrial(ctx); err != nil {
		c.sandboxFailed.Store(true)
		return err
	}
	c.nextTrialAt = time.Now().Add(minTrialInterval)
	return nil
}

// runStartChecks keeps Config.OnStartCheck informed until ctx ends.
func (k *Kubelet) runStartChecks(ctx context.Context) {
	if k.cfg.OnStartCheck == nil {
		return
	}

	trial := trialSandbox{k.pods.services.configs}
	c := startCheck{checkPrerequisites: k.cfg.checkPrerequisites, runTrial: trial.run, sandboxFailed: &k.pods.services.sandboxFailed}
	if trial.remove(ctx) != nil { // of a process that crashed
		c.sandboxFailed.Store(true)
	}

	for broken := false; ; _ = wake.Sleep(ctx, startCheckInterval) {
		if ctx.Err() != nil {
			return
		}
		err := c.check(ctx)
		if err != nil && !broken && ctx.Err() == nil {
			k.cfg.Log.Error("no pod can start", "error", err)
		}
		broken = err != nil
		k.cfg.OnStartCheck(err)
	}
}

// checkPrerequisites returns the first missing thing that every pod needs. It writes nothing, so it wears out no SD card.
func (cfg *Config) checkPrerequisites(ctx context.Context) error {
	ctx, cancel := busy.WithTimeout(ctx, runtimeStatusTimeout, os.Getpid())
	defer cancel()

	problem := runtimeProblem(cfg.Runtime.Status(ctx, false))
	switch {
	case problem != "" && ctx.Err() != nil:
		return fmt.Errorf("containerd has not answered for %v", runtimeStatusTimeout)
	case problem != "":
		return fmt.Errorf("containerd: %s", problem)
	case cfg.Evictor.hasDiskPressure():
		return fmt.Errorf("the node has DiskPressure; free some space on the disk of %s", cfg.StateDir)
	}

	for _, binary := range cfg.RuntimeBinaries {
		if _, err := exec.LookPath(binary); err != nil {
			return err
		}
	}

	cgroups, err := cgroup.Dirs(cfg.CgroupRoot)
	if err != nil {
		return err
	}

	for _, dir := range slices.Concat(cgroups, cfg.RuntimeDirs, []string{podsDir(cfg.StateDir), cfg.PodLogsDir}) {
		if err := checkWritable(dir); err != nil {
			return err
		}
	}
	return nil
}

// checkWritable checks that a folder can be written, or be created if it is missing.
func checkWritable(dir string) error {
	err := unix.Access(dir+"/", unix.W_OK)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return checkWritable(parent)
	} else if err != nil {
		return fmt.Errorf("cannot write to %s: %w", dir, err)
	}
	return nil
}

// trialSandbox is a sandbox without any setting of a user.
type trialSandbox struct{ configs *podConfigGenerator }

func (s trialSandbox) cgroupPath() string {
	return filepath.Join(s.configs.runtime.cgroupRoot, "trial-"+s.configs.runtime.node)
}

// run starts the sandbox and removes it.
func (s trialSandbox) run(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx) // never leave a sandbox half created
	if err := s.remove(ctx); err != nil {
		return err
	}
	defer s.remove(ctx) // after an error, the next trial removes it

	if err := cgroup.SetLimits(s.cgroupPath(), cgroup.Limits{CPUShares: 1024, CPUPeriod: 100_000}); err != nil {
		return err
	}

	r := s.configs.runtime
	_, err := r.RunPodSandbox(ctx, &cri.PodSandboxConfig{
		Metadata:    &cri.PodSandboxMetadata{Name: "trial", Namespace: "minato", Uid: r.node},
		Labels:      map[string]string{labelTrial: r.node},
		Annotations: map[string]string{cni.AnnotationNode: r.node},
		Linux: &cri.LinuxPodSandboxConfig{
			CgroupParent:    s.cgroupPath(),
			SecurityContext: s.configs.sandboxSecurityContext(new(v1.Pod)),
		},
	}, "")
	return err
}

func (s trialSandbox) remove(ctx context.Context) error {
	r := s.configs.runtime
	sandboxes, err := r.ListPodSandbox(ctx, &cri.PodSandboxFilter{LabelSelector: map[string]string{labelTrial: r.node}})
	if err != nil {
		return err
	}
	for _, sandbox := range sandboxes {
		if err := r.RemovePodSandbox(ctx, sandbox.Id); err != nil { // stops it too
			return err
		}
	}
	return cgroup.Remove(s.cgroupPath())
}
