package node

import (
	"context"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
)

// hookedDataplane calls DataplaneConfig.BeforeProgram before it programs a snapshot.
type hookedDataplane struct {
	*kernel.Applier
	beforeProgram func(*model.Snapshot)
}

func (h hookedDataplane) Program(ctx context.Context, next *model.Snapshot) (map[model.ServiceName]error, error) {
	if h.beforeProgram != nil {
		h.beforeProgram(next)
	}
	return h.Applier.Program(ctx, next)
}
