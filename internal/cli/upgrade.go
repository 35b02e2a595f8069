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

// upAfterBackup is run.Up, but first saves a cluster whose last start had another version of Kubernetes. A process that
// is to be replaced serves the backup itself, and goes on if that fails.
func upAfterBackup(ctx context.Context, inst instance.Instance, cfg instance.Config,
	opts run.Options) (*run.RunningInstance, error) {
	saved, exists, err := inst.LoadConfig()
	if err != nil {
		return nil, err
	}
	if exists && saved.KubernetesVersion != kubeversion.Minor && (opts.Replace || !client.IsRunning(inst)) {
		if err := backUpOnce(ctx, inst, opts.Progress); err != nil {
			return nil, fmt.Errorf("the cluster was not upgraded, because its backup has failed: %w", err)
		}
	}
	cfg.KubernetesVersion = kubeversion.Minor
	return run.Up(ctx, inst, cfg, opts)
}

// backUpOnce keeps the backup of an earlier attempt, which may have damaged the cluster.
func backUpOnce(ctx context.Context, inst instance.Instance, progress io.Writer) error {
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

// predecessor is the process that `up --replace` takes over from. It ends even if its successor fails.
type predecessor struct {
	inst        instance.Instance
	pid         int
	binary      *os.File // an upgrade has usually deleted it
	savedConfig instance.Config
	launch      launchSettings
}

// findPredecessor returns nil if the instance does not run, or could not be started again.
func findPredecessor(inst instance.Instance, stderr io.Writer) *predecessor {
	running := client.IsRunning(inst) // first, because the number of a holder that has ended may be a stranger's
	pid, err := inst.LockHolder()
	if err != nil || !running {
		return nil
	}

	p := &predecessor{inst: inst, pid: pid}
	if p.savedConfig, _, err = inst.LoadConfig(); err == nil {
		p.launch, err = readLaunchSettings(pid)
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

// rollBackOnError takes the result of the successor's start. After a failure, it runs the predecessor's program again,
// with its settings. It may be called on nil.
func (p *predecessor) rollBackOnError(ctx context.Context, startErr error, stderr io.Writer) error {
	if p == nil {
		return startErr
	}
	defer p.binary.Close()
	if startErr == nil || ctx.Err() != nil || errors.Is(startErr, errStopped) || isReadyInProcess(p.inst, p.pid) {
		return startErr
	}
	fmt.Fprintln(stderr, "minato: the start has failed; rolling back to the previous binary and its settings")
	if err := p.restart(ctx, stderr); err != nil {
		return fmt.Errorf("%w; the rollback has failed too, and pods continue to run: %w", startErr, err)
	}
	return fmt.Errorf("%w; the previous binary runs the cluster again, in the background", startErr)
}

func (p *predecessor) restart(ctx context.Context, stderr io.Writer) error {
	if err := p.restoreSettings(); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(p.inst.RunDir, "former")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	link := filepath.Join(dir, "minato") // gives the process its name
	if err := os.Symlink(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), p.binary.Fd()), link); err != nil {
		return err
	}
	return p.launch.startReplacement(ctx, p.inst, link, stderr)
}

// restoreSettings fails if a third process has taken the instance meanwhile.
func (p *predecessor) restoreSettings() error {
	if err := p.inst.MakeDirs(); err != nil {
		return err
	}
	if unlock, err := p.inst.Lock(); err == nil {
		defer unlock()
	} else if holder, _ := p.inst.LockHolder(); holder != p.pid {
		return err
	}
	return p.inst.SaveConfig(p.savedConfig)
}
