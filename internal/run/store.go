package run

import (
	"context"
	"time"

	"minato/internal/apply/status"
)

// reportStore shows in `minato status` whether the store is full.
func (u *up) reportStore(ctx context.Context) error {
	for {
		var findings []status.Finding
		if err := u.api.Load().Full(); err != nil {
			findings = append(findings, status.Finding{Part: "store", Text: err.Error(), Broken: true})
		}
		u.board.Observe("store", findings...)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
		}
	}
}
