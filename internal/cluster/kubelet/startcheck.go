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
	// minTrialInterval is the pause after a trial sandbox has started successfully. Without the pause, a broken pod that
	// keeps failing would trigger one trial sandbox after another.
	minTrialInterval = 30 * time.Second
	// labelTrial is the label of a trial sandbox; its value is the node's name. A trial sandbox lacks labelNode, so the
	// kubelet never mistakes it for a pod.
	labelTrial = "minato.io/trial"
)

// nodeStartCheck detects when the node cannot start any pod. It checks the prerequisites that all pods share. After a
// pod's sandbox has failed, it also starts a trial sandbox, to tell a broken pod from a broken machine.
type nodeStartCheck struct {
	checkPrerequisites, runTrial func(context.Context) error
	sandboxFailed                *atomic.Bool // a sandbox has failed since the last trial
	nextTrialAt                  time.Time
}

// check returns why no pod can start, or nil. If a pod's sandbox has failed, it starts a trial sandbox to find out
// whether the node is at fault.
func (c *nodeStartCheck) check(ctx context.Context) error {
	if err := c.checkPrerequisites(ctx); err != nil {
		return err
	}
	if time.Now().Before(c.nextTrialAt) {
		return nil
	}

	needsTrial := c.sandboxFailed.Swap(false)
	if !needsTrial {
		return nil
	}

	if err := c.runTrial(ctx); err != nil {
		c.sandboxFailed.Store(true) // repeat the trial at every check until it succeeds
		return err
	}
	c.nextTrialAt = time.Now().Add(minTrialInterval)
	return nil
}

// runStartChecks periodically passes the result of a nodeStartCheck to Config.OnPodStartCheck, until ctx is done.
func (k *Kubelet) runStartChecks(ctx context.Context) {
	if k.cfg.OnPodStartCheck == nil {
		return
	}

	trial := trialSandbox{k.pods.deps.configGenerator}
	c := nodeStartCheck{
		checkPrerequisites: k.cfg.checkPrerequisites,
		runTrial:           trial.run,
		sandboxFailed:      &k.pods.deps.sandboxFailed,
	}
	// Remove a trial sandbox that a crash may have left. If that fails, schedule a trial, which retries the removal.
	if err := trial.remove(ctx); err != nil {
		c.sandboxFailed.Store(true)
	}

	var broken bool // the last check failed; only the first failure in a row is logged
	for ctx.Err() == nil {
		err := c.check(ctx)
		if err != nil && !broken && ctx.Err() == nil {
			k.cfg.Log.Error("no pod can start", "error", err)
		}
		broken = err != nil
		k.cfg.OnPodStartCheck(err)

		_ = wake.Sleep(ctx, startCheckInterval)
	}
}

// checkPrerequisites returns an error if something that every pod needs is missing: the runtime, disk space, a binary
// or a writable directory. It writes nothing, so it does not wear out SD cards.
func (cfg *Config) checkPrerequisites(ctx context.Context) error {
	// This timeout is extended while this process is busy, so that a slow machine is not mistaken for a hung runtime.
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

// checkWritable returns an error unless dir is writable or, if it is missing, can be created.
func checkWritable(dir string) error {
	err := unix.Access(dir+"/", unix.W_OK)
	parent := filepath.Dir(dir)
	if errors.Is(err, fs.ErrNotExist) && parent != dir {
		return checkWritable(parent)
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w", dir, err)
	}
	return nil
}

// trialSandbox is a minimal sandbox without user settings. Starting it tests whether the node can run pods at all.
type trialSandbox struct{ configGenerator *podConfigGenerator }

func (s trialSandbox) cgroupPath() string {
	return filepath.Join(s.configGenerator.runtime.cgroupRoot, "trial-"+s.configGenerator.runtime.node)
}

// run starts the sandbox and removes it.
func (s trialSandbox) run(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx) // never leave a sandbox half created
	if err := s.remove(ctx); err != nil {
		return err
	}
	defer s.remove(ctx) // if this fails, the next trial removes the sandbox

	if err := cgroup.SetLimits(s.cgroupPath(), cgroup.Limits{CPUShares: 1024, CPUPeriod: 100_000}); err != nil {
		return err
	}

	r := s.configGenerator.runtime
	_, err := r.RunPodSandbox(ctx, &cri.PodSandboxConfig{
		Metadata:    &cri.PodSandboxMetadata{Name: "trial", Namespace: "minato", Uid: r.node},
		Labels:      map[string]string{labelTrial: r.node},
		Annotations: map[string]string{cni.AnnotationNode: r.node},
		Linux: &cri.LinuxPodSandboxConfig{
			CgroupParent:    s.cgroupPath(),
			SecurityContext: s.configGenerator.sandboxSecurityContext(new(v1.Pod)),
		},
	}, "")
	return err
}

func (s trialSandbox) remove(ctx context.Context) error {
	r := s.configGenerator.runtime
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
