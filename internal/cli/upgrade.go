package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"minato/internal/cli/client"
	"minato/internal/cluster/apiserver/kubeversion"
	"minato/internal/run"
	"minato/internal/run/instance"
)

// upAfterBackup is run.Up, but first saves a cluster whose last start had another version of Kubernetes. A process that
// is to be replaced serves the backup itself, and goes on if that fails.
func upAfterBackup(ctx context.Context, inst instance.Instance, cfg instance.Config,
	o run.Options) (*run.Running, error) {
	saved, exists, err := inst.Load()
	if err != nil {
		return nil, err
	}
	if exists && saved.Kubernetes != kubeversion.Minor && (o.Replace || !client.Running(inst)) {
		file := inst.UpgradeBackup(kubeversion.Minor)
		fmt.Fprintf(o.Progress, "minato: saving %s before the first start with Kubernetes %s\n", file, kubeversion.Minor)
		if _, _, err := writeBackup(ctx, inst, file); err != nil {
			return nil, fmt.Errorf("the cluster was not upgraded, because its backup has failed: %w", err)
		}
	}
	cfg.Kubernetes = kubeversion.Minor
	return run.Up(ctx, inst, cfg, o)
}

// predecessor is the process that `up --replace` takes over from. It ends even if its successor fails.
type predecessor struct {
	inst    instance.Instance
	pid     int
	program *os.File // an upgrade has usually deleted it
	saved   instance.Config
	launch  launch
}

// findPredecessor returns nil if the instance does not run, or could not be started again.
func findPredecessor(inst instance.Instance, stderr io.Writer) *predecessor {
	pid, err := inst.Holder()
	if err != nil || !client.Running(inst) {
		return nil
	}
	p := &predecessor{inst: inst, pid: pid}
	if p.saved, _, err = inst.Load(); err == nil {
		p.launch, err = readLaunch(pid)
	}
	if err == nil {
		p.program, err = os.Open(fmt.Sprintf("/proc/%d/exe", pid))
	}
	if err != nil {
		fmt.Fprintf(stderr, "minato: if this start fails, the running program cannot be started again: %v\n", err)
		return nil
	}
	return p
}

// restartAfter takes the result of the successor's start. After a failure, it runs the predecessor's program again,
// with its settings. It may be called on nil.
func (p *predecessor) restartAfter(ctx context.Context, failure error, stderr io.Writer) error {
	if p == nil {
		return failure
	}
	defer p.program.Close()
	if failure == nil || ctx.Err() != nil || readyIn(p.inst, p.pid) {
		return failure
	}
	fmt.Fprintln(stderr, "minato: the start has failed; going back to the former program and its settings")
	if err := p.restart(ctx, stderr); err != nil {
		return fmt.Errorf("%w; the former program has failed too, and pods continue to run: %w", failure, err)
	}
	return fmt.Errorf("%w; the former program runs the cluster again, in the background", failure)
}

func (p *predecessor) restart(ctx context.Context, stderr io.Writer) error {
	link := filepath.Join(p.inst.RunDir, "minato") // gives the process its name
	_ = os.Remove(link)                            // an error shows in Symlink
	defer os.Remove(link)
	err := errors.Join(p.inst.MakeDirs(), p.inst.Save(p.saved),
		os.Symlink(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), p.program.Fd()), link))
	if err != nil {
		return err
	}
	return p.launch.replace(ctx, p.inst, link, stderr)
}
