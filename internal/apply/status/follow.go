package status

import (
	"context"

	"minato/internal/model"
)

// Source provides the snapshots that the components apply. source.Builder implements it.
type Source interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// Follow passes each new revision of s to SetLatestRevision, which keeps Entry.BehindSince up to date. It runs until
// ctx is canceled.
func (b *Board) Follow(ctx context.Context, s Source) error {
	changed, cancel := s.Subscribe()
	defer cancel()

	for {
		b.SetLatestRevision(s.Current().Revision)
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}
