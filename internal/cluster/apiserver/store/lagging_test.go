package store

import (
	"runtime"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"minato/test/kit/poll"
)

// etcd 3.6.8 kept them until it read for another such watch.
func TestTheEventsOfALaggingWatchAreFreed(t *testing.T) {
	const events, size = 40, 512 << 10
	s := start(t, t.TempDir())
	defer s.Stop()
	client := s.NewClient()
	defer client.Close()
	for range events {
		_, err := client.Put(t.Context(), "large", strings.Repeat("v", size))
		must(t, err)
	}
	_, err := client.Put(t.Context(), "small", "")
	must(t, err)
	inUse := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	s.etcd.Server.KV().Commit() // so that no pending write is freed in place of the events
	before := inUse()
	<-client.Watch(t.Context(), "small", clientv3.WithRev(1)) // etcd reads the events of all keys for it
	poll.Until(t, "free memory", func() bool { return inUse()-before < events*size/4 })
}
