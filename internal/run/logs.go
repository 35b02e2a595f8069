package run

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/logfile"
)

// logCheckInterval is how often the sizes of the logs are checked. An access log can grow by megabytes in a second.
const logCheckInterval = time.Second

// rotateLogs limits the size of the minato and containerd logs until ctx is done. The containerd log includes the
// output of its shims.
func (r *runner) rotateLogs(ctx context.Context) error {
	tick := time.NewTicker(logCheckInterval)
	defer tick.Stop()

	failing := false
	for {
		err := errors.Join(logfile.Rotate(r.inst.LogFile(), unix.Stdout, unix.Stderr),
			logfile.Trim(r.containerdConfig().LogFile()))
		if err != nil && !failing {
			r.opt.Log.Warn("rotating the logs failed; trying again", "error", err)
		}
		failing = err != nil

		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}
