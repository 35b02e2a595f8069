package store

import (
	"context"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

func TestOnlyHeartbeatsStayInMemory(t *testing.T) {
	s, ctx := start(t, t.TempDir()), t.Context()
	defer s.Stop()
	open := func() (*HeartbeatMirror, kubernetes.Interface) {
		m, err := s.NewHeartbeatMirror(ctx, "/l/", func(_ context.Context, key string) bool { return key == "/l/node" })
		must(t, err)
		return m, m.Client().Kubernetes
	}
	m, client := open()
	watch := m.Client().Watch(ctx, "/l/", clientv3.WithPrefix(), clientv3.WithRev(m.CompactRevision()+1))
	var last int64
	put := func(key, value string, expected int64) int64 {
		t.Helper()
		answer, err := client.OptimisticPut(ctx, key, []byte(value), expected, kubernetes.PutOptions{})
		if err != nil || !answer.Succeeded || answer.Revision <= last {
			t.Fatalf("put %s after revision %d: %+v, %v", key, last, answer, err)
		}
		if last = answer.Revision; (<-watch).Events[0].Kv.ModRevision != last {
			t.Fatalf("the watch missed revision %d", last)
		}
		return last
	}
	expect := func(key, value string, at int64) int64 {
		t.Helper()
		got, err := client.Get(ctx, key, kubernetes.GetOptions{Revision: at})
		if err != nil || got.KV == nil || string(got.KV.Value) != value {
			t.Fatalf("%s at %d is %v, %v; want %s", key, at, got.KV, err, value)
		}
		return got.KV.ModRevision
	}
	leader := put("/l/leader", "b", put("/l/leader", "a", 0))
	created := put("/l/node", "0", 0)
	onDisk := s.etcd.Server.KV().Rev()
	put("/l/node", "2", put("/l/node", "1", created))
	if now := s.etcd.Server.KV().Rev(); now != onDisk {
		t.Errorf("heartbeats caused %d writes", now-onDisk)
	}
	expect("/l/node", "2", 0)
	expect("/l/node", "0", created)
	if stale, err := client.OptimisticPut(ctx, "/l/node", nil, created, kubernetes.PutOptions{}); stale.Succeeded {
		t.Errorf("a stale update succeeded: %v", err)
	}

	m.etcd.Close() // a crash
	m, client = open()
	if got := expect("/l/leader", "b", 0); got != leader || m.CompactRevision() <= last {
		t.Errorf("the leader's revision went from %d to %d, the newest from %d to %d", leader, got, last, m.revision)
	}
	watch = m.Client().Watch(ctx, "/l/", clientv3.WithPrefix(), clientv3.WithRev(m.CompactRevision()+1))
	put("/l/node", "3", expect("/l/node", "0", 0))
	must(t, m.Close(ctx))
	m, client = open()
	expect("/l/node", "3", 0)
	must(t, m.Close(ctx))
}
