package cli

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cli/doctor"
	"minato/internal/run"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
)

func doctorCommand(o *options) *cobra.Command {
	return client.DoctorCommand(&o.Options, func(c *cobra.Command) ([]doctor.Finding, error) {
		inst, err := o.Instance()
		if err != nil {
			return nil, err
		}

		// Without permission to read the saved settings, check with the defaults and mark the results that depend on them.
		cfg, _, err := inst.LoadConfig()
		configUnreadable := errors.Is(err, fs.ErrPermission)
		if err != nil && !configUnreadable {
			return nil, err
		}
		if cfg, err = cfg.Complete(instance.DefaultNodes); err != nil {
			return nil, err
		}

		host, opts := doctorInputs(inst, cfg)
		opts.RootCommand = sudoCommandLine(os.Args[1:])
		findings := doctor.Run(c.Context(), host, opts)
		if configUnreadable {
			findings = markChecksNeedingRoot(findings, inst, opts.RootCommand)
		}
		if opts.InstanceRunning {
			findings = append(findings, doctor.InstanceFindings(c.Context(), inst.ControlSocket())...)
		}
		return findings, nil
	})
}

// markChecksNeedingRoot replaces the findings that depend on the instance's settings with a warning to run as root. It
// is used when the user lacks permission to read those settings.
func markChecksNeedingRoot(findings []doctor.Finding, inst instance.Instance, rootCommand string) []doctor.Finding {
	for i, f := range findings {
		if slices.Contains([]string{"ranges", "firewall", "port 10250", "port 80", "API port"}, f.Check) {
			findings[i] = doctor.Finding{
				Check:   f.Check,
				Level:   doctor.Warn,
				Fix:     "run it as root: " + rootCommand,
				Message: "cannot be checked: only root can read the settings in " + inst.StateDir,
			}
		}
	}
	return findings
}

// doctorInputs returns the machine that doctor checks, and the requirements of the instance.
func doctorInputs(inst instance.Instance, cfg instance.Config) (doctor.Host, doctor.Options) {
	host := doctor.Host{
		IPv6:    cfg.HasIPv6(),
		IsNode:  cfg.HostIsNode,
		Network: run.NetworkConfig(inst, cfg, slog.New(slog.DiscardHandler)),
	}
	opts := doctor.Options{
		StateDir:        inst.StateDir,
		APIPort:         cfg.APIPort,
		HostIsNode:      cfg.HostIsNode,
		InstanceRunning: client.IsRunning(inst),
	}
	return host, opts
}

// checkMachine returns an error if this machine cannot run the instance. The first start runs all doctor checks; later
// starts run only the quick ones.
func checkMachine(ctx context.Context, inst instance.Instance, cfg instance.Config) error {
	return progress.RunWithTimeout("the checks of `minato doctor`", 2*time.Minute, func() error {
		host, opts := doctorInputs(inst, cfg)
		if _, exists, err := inst.LoadConfig(); err == nil && exists {
			return doctor.FatalError(doctor.RunQuick(ctx, host, opts))
		}
		return doctor.FatalError(doctor.Run(ctx, host, opts))
	})
}
