package node

import (
	"context"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/model"
)

// hookedDataplane restores direct server return, and calls DataplaneConfig.BeforeProgram, before it programs a
// snapshot.
type hookedDataplane struct {
	*kernel.Applier
	dsr           *dsr.Applier // may be nil
	beforeProgram func(*model.Snapshot)
}

func (h hookedDataplane) Program(ctx context.Context, next *model.Snapshot) (map[model.ServiceName]error, error) {
	if h.dsr != nil {
		h.dsr.Restore()
	}
	if h.beforeProgram != nil {
		h.beforeProgram(next)
	}
	return h.Applier.Program(ctx, next)
}
