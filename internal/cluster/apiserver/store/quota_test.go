package store

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"minato/test/kit/poll"
)

const testQuota = 8 << 20

var large = strings.Repeat("v", 256<<10)

func startWithQuota(t *testing.T, dir string) (*Store, func(clientv3.Op) error) {
	t.Helper()
	s, err := Start(t.Context(), Config{Dir: dir, Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Quota: testQuota})
	if err != nil {
		t.Fatal(err)
	}
	client := s.NewClient()
	t.Cleanup(func() { client.Close(); s.Stop() })
	return s, func(op clientv3.Op) error {
		_, err := client.Txn(t.Context()).Then(op).Commit()
		return err
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestHistoryIsCompactedBySize(t *testing.T) {
	s, do := startWithQuota(t, t.TempDir())
	for range 3 * testQuota / len(large) {
		must(t, do(clientv3.OpPut("key", large)))
	}
	poll.Until(t, "a compaction", func() bool { return s.CompactRevision() > 0 && s.CheckQuota() == nil })
}

func TestAFullStoreLetsTheUserDeleteAndRecovers(t *testing.T) {
	s, do := startWithQuota(t, t.TempDir())
	must(t, do(clientv3.OpPut("pod", "running")))
	for i := range testQuota/len(large) + 1 {
		if err := do(clientv3.OpPut(fmt.Sprint("large", i), large)); !errors.Is(err, rpctypes.ErrNoSpace) {
			must(t, err)
		}
	}
	poll.Until(t, "a full store", func() bool { return s.CheckQuota() != nil })
	for _, key := range []string{"new", "pod"} {
		if err := do(clientv3.OpPut(key, large)); !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Errorf("a large value for %s: %v", key, err)
		}
	}
	must(t, do(clientv3.OpPut("pod", "running, and being deleted")))
	must(t, do(clientv3.OpDelete("large", clientv3.WithPrefix())))
	poll.Until(t, "room", func() bool { return s.CheckQuota() == nil })
	must(t, do(clientv3.OpPut("new", large)))
}

func TestAStoreWithAnAlarmAndMoreThanTheQuotaOpensWhole(t *testing.T) {
	const live = 2 * testQuota / (256 << 10)
	dir := t.TempDir()
	old := start(t, dir)
	client := old.NewClient()
	for i := range 3 * live {
		_, err := client.Put(t.Context(), fmt.Sprint("large", i%live), large)
		must(t, err)
	}
	_, err := old.etcd.Server.Alarm(t.Context(), &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_ACTIVATE,
		MemberID: uint64(old.etcd.Server.MemberID()), Alarm: etcdserverpb.AlarmType_NOSPACE})
	must(t, err)
	old.etcd.Server.Backend().ForceCommit() // Size only counts committed writes
	before := old.etcd.Server.Backend().Size()
	client.Close()
	old.Stop()

	s, do := startWithQuota(t, dir)
	must(t, do(clientv3.OpPut("new", large)))
	n := 0
	for o, err := range s.Dump(t.Context()) {
		if must(t, err); string(o.Value) == large {
			n++
		}
	}
	if after := s.etcd.Server.Backend().Size(); n != live+1 || after > before/2 {
		t.Errorf("%d of %d objects; the database had %d bytes and has %d", n, live+1, before, after)
	}
}
