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
	// maxGrowthWhenFull is how much one update may add to an object in a full store. It is enough for a status, and for the
	// steps of a deletion.
	maxGrowthWhenFull = 4 << 10
)

// QuotaForMemory returns the quota for a process with the given memory. An object is in memory several times: in the
// database's mapping, in the watch cache and in informers. The heap also grows to twice its live size.
func QuotaForMemory(memory int64) int64 { return min(max(memory/8, minQuota), maxQuota) }

// quotaMeter counts writes, and refuses growth while the store is full. It replaces etcd's own quota, which also counts
// history and free pages, and whose alarm refuses even the updates that are needed to delete a pod or a namespace.
type quotaMeter struct {
	bytesWritten  atomic.Int64 // bytes
	hasFreedSpace atomic.Bool  // an object was deleted or has shrunk
	writeSignal   wake.Signal

	quota      int64
	hardLimit  int64        // above it, no object may grow at all
	sizeIfFull atomic.Int64 // the size of a full store, and otherwise 0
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

		// Small updates pass until the store reaches its ceiling. An object that shrinks may end the full state, so tell the
		// housekeeper.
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

// CheckQuota returns an error with the cause and the fix while the objects alone exceed the quota.
func (s *Store) CheckQuota() error {
	if size := s.meter.sizeIfFull.Load(); size > 0 {
		return s.meter.fullError(size)
	}
	return nil
}

// setUpQuota sets the quota and the limits that derive from it, and enforces them once. It first clears the NOSPACE alarm
// of a store that was filled under etcd's own quota.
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

// loadMinQuota returns the lower limit for the quota: the store's size when it first got a quota, plus a quarter. The
// first call saves that value in dir. Objects from a backup, or from a release with a larger quota, thus never make a
// store full.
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
