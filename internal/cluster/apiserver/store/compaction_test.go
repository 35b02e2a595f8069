package store

import (
	"testing"
	"time"

	"k8s.io/apiserver/pkg/storage/etcd3"
)

func TestTheCachesLearnWhichRevisionsAreGone(t *testing.T) {
	s := start(t, t.TempDir())
	defer s.Stop()
	client := s.NewClient()
	defer client.Close()
	version, revision, _, err := etcd3.Compact(t.Context(), client, 0, 0) // the first call deletes nothing
	if err == nil {
		_, _, _, err = etcd3.Compact(t.Context(), client, version, revision)
	}
	if err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(time.Minute); s.CompactRevision() != revision; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("revision %d is said to be gone, want %d", s.CompactRevision(), revision)
		}
	}
}
