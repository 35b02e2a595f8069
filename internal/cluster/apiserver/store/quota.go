package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"minato/internal/sys/atomicfile"
	"minato/internal/sys/wake"
)

const (
	minQuota = 128 << 20
	maxQuota = 2 << 30 // etcd's default
	// maxGrowthWhenFull is how many bytes one update may add to an object in a full store. It is enough to update a
	// status, or to mark an object for deletion.
	maxGrowthWhenFull = 4 << 10
)

// QuotaForMemory returns the store's quota for a process with the given memory: one eighth of it, within limits. Each
// object is in memory several times (database, watch cache, informers), and Go's heap grows to twice its live size.
func QuotaForMemory(memory int64) int64 { return min(max(memory/8, minQuota), maxQuota) }

// quotaMeter counts writes, and refuses growth while the store is full. It replaces etcd's own quota, which has two
// problems: it counts old revisions and free pages, and it refuses even the updates needed to delete a pod or a
// namespace.
type quotaMeter struct {
	bytesWritten  atomic.Int64
	hasFreedSpace atomic.Bool // an object was deleted or has shrunk
	writeSignal   wake.Signal

	quota      int64
	hardLimit  int64        // above this size, a full store refuses even small growth
	sizeIfFull atomic.Int64 // the store's size in bytes while it is full; 0 otherwise
}

// admit returns an error if the store is full and ops would create an object or enlarge one too much. Deletions always
// pass.
func (m *quotaMeter) admit(ctx context.Context, kv etcdserverpb.KVServer, ops []*etcdserverpb.RequestOp) error {
	size := m.sizeIfFull.Load()
	if size == 0 {
		return nil
	}

	for _, op := range ops {
		put := op.GetRequestPut()
		if put == nil {
			continue
		}

		old, err := kv.Range(ctx, &etcdserverpb.RangeRequest{Key: put.Key, Serializable: true})
		if err != nil {
			return err
		}
		if len(old.Kvs) == 0 { // a new object
			return m.fullError(size)
		}

		// Allow small growth until the store reaches its hard limit. If an object shrinks a lot, record that, because the
		// store may no longer be full.
		growth := len(put.Value) - len(old.Kvs[0].Value)
		if growth > maxGrowthWhenFull || (growth > 0 && size > m.hardLimit) {
			return m.fullError(size)
		}
		if growth < -maxGrowthWhenFull {
			m.hasFreedSpace.Store(true)
		}
	}
	return nil
}

// fullError returns the error for a refused write. It starts with etcd's own message, which users search for.
func (m *quotaMeter) fullError(size int64) error {
	return fmt.Errorf("%w: the store is full (%d MiB of %d MiB), so objects cannot be created or enlarged; delete "+
		"large ones, such as ConfigMaps, Secrets or custom resources", rpctypes.ErrNoSpace, size>>20, m.quota>>20)
}

// recordWrites records operations that etcd has carried out, or may still carry out.
func (m *quotaMeter) recordWrites(ops []*etcdserverpb.RequestOp) {
	for _, op := range ops {
		if op.GetRequestRange() != nil {
			continue
		}
		m.bytesWritten.Add(int64(proto.Size(op)))
		if op.GetRequestDeleteRange() != nil {
			m.hasFreedSpace.Store(true)
		}
		m.writeSignal.Notify()
	}
}

// CheckQuota returns an error while the store is full. The error tells the user how to free space.
func (s *Store) CheckQuota() error {
	if size := s.meter.sizeIfFull.Load(); size > 0 {
		return s.meter.fullError(size)
	}
	return nil
}

// setUpQuota sets the quota and the limits that derive from it, and enforces them once. It first clears etcd's NOSPACE
// alarm, which is left over if the store once exceeded etcd's own quota.
func (h *housekeeper) setUpQuota(ctx context.Context, quota int64) error {
	alarmed := false
	for _, alarm := range h.etcd.Server.Alarms() {
		if alarm.Alarm != etcdserverpb.AlarmType_NOSPACE {
			continue
		}
		alarmed = true
		_, err := h.etcd.Server.Alarm(ctx, &etcdserverpb.AlarmRequest{
			Action:   etcdserverpb.AlarmRequest_DEACTIVATE,
			MemberID: alarm.MemberID,
			Alarm:    alarm.Alarm,
		})
		if err != nil {
			return fmt.Errorf("clear the alarm of the store: %w", err)
		}
	}

	// Delete the history of a large store first, so that the limits below are based on the objects alone.
	if alarmed || h.sizeInUse() > quota/2 {
		h.requestSnapshot() // so that the next start need not read the whole log
		if err := h.deleteAllHistory(ctx); err != nil {
			return err
		}
	}

	savedMinQuota, err := loadMinQuota(h.dir, h.sizeInUse())
	if err != nil {
		return err
	}

	h.meter.quota = max(quota, savedMinQuota)
	h.meter.hardLimit = max(h.meter.quota, h.sizeInUse()) * 5 / 4
	h.compactAfterBytes = min(h.meter.quota/8, maxCompactAfterBytes)
	return h.enforceQuota(ctx, recheckIfShrunk)
}

// loadMinQuota returns the lower limit for the quota. The first call sets it to 125% of the store's size, and saves it
// in dir. This way a store does not start out full if its objects come from a backup, or from a release with a larger
// quota.
func loadMinQuota(dir string, inUse int64) (int64, error) {
	file := filepath.Join(dir, "least-quota")
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("read the quota: %w", err)
	}
	if least, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
		return least, nil
	}
	least := inUse * 5 / 4
	if err := atomicfile.Write(file, fmt.Appendln(nil, least)); err != nil {
		return 0, fmt.Errorf("save the quota: %w", err)
	}
	return least, nil
}
