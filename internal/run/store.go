package run

import (
	"context"
	"time"

	"minato/internal/apply/status"
)

// reportStoreQuota checks the etcd storage quota every second until ctx is done, so that `minato status` can report
// when it is exceeded.
func reportStoreQuota(ctx context.Context, board *status.Board, checkQuota func() error) error {
	for {
		var findings []status.Observation
		if err := checkQuota(); err != nil {
			findings = append(findings, status.Observation{Subsystem: "store", Text: err.Error(), Broken: true})
		}
		board.SetFindings("store", findings...)

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
		}
	}
}
