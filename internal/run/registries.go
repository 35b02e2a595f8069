package run

import (
	"context"
	"slices"
	"time"

	"minato/internal/apply/status"
)

// watchRegistrySettings periodically reloads the registry settings and reports problems with them. The kubelets also
// reload the settings before each pull.
func (r *runner) watchRegistrySettings() {
	const period = 5 * time.Second
	if r.cfg.RegistryHostsDir == "" {
		return
	}

	var reported []status.Observation
	report := func() {
		var findings []status.Observation
		problems, err := r.containerd.Registries.Sync()
		if err != nil {
			findings = append(findings, status.Observation{Subsystem: "registries", Text: err.Error(), Broken: true})
		}
		for _, p := range problems {
			findings = append(findings, status.Observation{Subsystem: "registries", Text: p.String(), Broken: p.BreaksPulls})
		}

		for _, f := range findings {
			if !slices.Contains(reported, f) {
				r.opt.Log.Warn("the registry settings have a problem", "error", f.Text)
			}
		}

		reported = findings
		r.statusBoard.SetFindings("registries", findings...)
	}

	report()
	r.Run("registry settings", func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(period):
				report()
			}
		}
	})
}
