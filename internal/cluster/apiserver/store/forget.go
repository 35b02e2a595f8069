package store

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// burst is the number of revisions between two ticks from which it is worth freeing what etcd keeps of them.
const burst = 200

// forget frees what etcd keeps in memory of a burst of writes. The revision must be the one that advance has made.
func (h *housekeeper) forget(ctx context.Context, revision int64) {
	h.etcd.Server.ForceSnapshot() // lets it drop the entries of its log
	// etcd keeps all events that it has read for the last watch that lagged, until it reads for another one.
	client := h.NewClient()
	defer client.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	<-client.Watch(ctx, compactKey, clientv3.WithRev(revision))
}
