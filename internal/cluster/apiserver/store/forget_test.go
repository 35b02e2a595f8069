package store

import (
	"runtime"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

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
	<-client.Watch(t.Context(), "small", clientv3.WithRev(1)) // etcd reads the events of all keys for it
	inUse := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := inUse()

	revision, err := s.advance(t.Context())
	must(t, err)
	(&housekeeper{Store: s}).forget(t.Context(), revision)
	await(t, "free memory", func() bool { return before-inUse() > events*size*3/4 })
}
