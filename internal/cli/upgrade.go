package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"minato/internal/cli/client"
	"minato/internal/cluster/apiserver/kubeversion"
	"minato/internal/run"
	"minato/internal/run/instance"
)

// upWithUpgradeBackup starts the instance. If the cluster last ran a different Kubernetes version, it takes a backup
// first. With --replace, the backup comes from the running process, which keeps running if the backup fails.
func upWithUpgradeBackup(ctx context.Context, inst instance.Instance, cfg instance.Config,
	opts run.Options) (*run.RunningInstance, error) {
	saved, exists, err := inst.LoadConfig()
	if err != nil {
		return nil, err
	}

	versionChanged := exists && saved.KubernetesVersion != kubeversion.Minor
	// Without --replace, run.Up refuses an instance that is already running, so no backup is needed then.
	if versionChanged && (opts.Replace || !client.IsRunning(inst)) {
		if err := ensureUpgradeBackup(ctx, inst, opts.Progress); err != nil {
			return nil, fmt.Errorf("the cluster was not upgraded, because its backup has failed: %w", err)
		}
	}

	cfg.KubernetesVersion = kubeversion.Minor
	return run.Up(ctx, inst, cfg, opts)
}

// ensureUpgradeBackup writes the pre-upgrade backup unless it already exists. An existing backup is kept, because the
// earlier upgrade attempt may have damaged the cluster.
func ensureUpgradeBackup(ctx context.Context, inst instance.Instance, progress io.Writer) error {
	file := inst.UpgradeBackupPath(kubeversion.Minor)
	if _, err := os.Lstat(file); err == nil {
		_, header, err := verifyBackup(file)
		if err != nil {
			return fmt.Errorf("%s: %w; delete it to get a new one", file, err)
		}
		fmt.Fprintf(progress, "minato: keeping %s of %s\n", file, header.CreatedAt.Format(time.RFC3339))
		return nil
	}

	fmt.Fprintf(progress, "minato: saving %s before the first start with Kubernetes %s\n", file, kubeversion.Minor)
	_, _, err := writeBackup(ctx, inst, file)
	return err
}

// predecessor holds everything needed to restart the process that `up --replace` replaces. That process exits even if
// the new one fails to start.
type predecessor struct {
	inst           instance.Instance
	pid            int
	binary         *os.File // kept open because an upgrade has usually deleted the file
	savedConfig    instance.Config
	launchSettings launchSettings
}

// findPredecessor returns the process that runs the instance. It returns nil if there is none, or if the binary and
// settings needed to restart it cannot be read.
func findPredecessor(inst instance.Instance, stderr io.Writer) *predecessor {
	running := client.IsRunning(inst) // the PID in a stale lock may belong to another process
	pid, err := inst.LockHolder()
	if err != nil || !running {
		return nil
	}

	p := &predecessor{inst: inst, pid: pid}
	if p.savedConfig, _, err = inst.LoadConfig(); err == nil {
		p.launchSettings, err = readLaunchSettings(inst, pid)
	}
	if err == nil {
		p.binary, err = os.Open(fmt.Sprintf("/proc/%d/exe", pid))
	}
	if err != nil {
		fmt.Fprintf(stderr, "minato: if this start fails, the running binary cannot be started again: %v\n", err)
		return nil
	}
	return p
}

// rollBackOnError restarts the predecessor's binary with its settings if the successor's start failed with startErr. It
// returns startErr, extended by the outcome of any rollback. p may be nil.
func (p *predecessor) rollBackOnError(ctx context.Context, startErr error, stderr io.Writer) error {
	if p == nil {
		return startErr
	}
	defer p.binary.Close()

	// Do not roll back if the start succeeded, if the user stopped it, or if the predecessor is still serving.
	if startErr == nil || ctx.Err() != nil || errors.Is(startErr, errStartStopped) || isReadyInProcess(p.inst, p.pid) {
		return startErr
	}

	fmt.Fprintln(stderr, "minato: the start has failed; rolling back to the previous binary and its settings")
	if err := p.restart(ctx, stderr); err != nil {
		return fmt.Errorf("%w; the rollback has failed too, and pods continue to run: %w", startErr, err)
	}
	return fmt.Errorf("%w; the previous binary runs the cluster again, in the background", startErr)
}

// restart runs the predecessor's binary again in the background, with its previous configuration.
func (p *predecessor) restart(ctx context.Context, stderr io.Writer) error {
	if err := p.restoreSettings(); err != nil {
		return err
	}

	dir, err := os.MkdirTemp(p.inst.RunDir, "former")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	// An upgrade may have deleted the old binary, so run it through our open file descriptor. Use a symlink, so that the
	// process is named "minato".
	link := filepath.Join(dir, "minato")
	openBinary := fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), p.binary.Fd())
	if err := os.Symlink(openBinary, link); err != nil {
		return err
	}
	return p.launchSettings.startReplacement(ctx, p.inst, link, stderr)
}

// restoreSettings saves the predecessor's configuration again. It fails if a third process has locked the instance in
// the meantime.
func (p *predecessor) restoreSettings() error {
	if err := p.inst.MakeDirs(); err != nil {
		return err
	}

	// Save even without the lock if its holder is the predecessor itself.
	unlock, err := p.inst.Lock()
	if err == nil {
		defer unlock()
	} else if holder, _ := p.inst.LockHolder(); holder != p.pid {
		return err
	}
	return p.inst.SaveConfig(p.savedConfig)
}
