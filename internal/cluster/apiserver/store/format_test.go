package store

import (
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/version"
)

// The etcd in minato 0.7 calls itself 3.6, and refuses to start with a later version in its files.
func TestTheFilesKeepTheVersionOfEarlierReleases(t *testing.T) {
	s := start(t, t.TempDir())
	defer s.Stop()
	etcd := s.etcd.Server
	decided := func() bool {
		return etcd.ClusterVersion() != nil && etcd.StorageVersion() != nil && etcd.StorageVersion().Equal(*etcd.ClusterVersion())
	}
	for deadline := time.Now().Add(time.Minute); !decided(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("etcd chooses no version")
		}
	}
	if got := etcd.StorageVersion().String(); got != "3.6.0" {
		t.Errorf("the files have version %s", got)
	}
}

// pinStorageVersion is right only while etcd writes nothing that 3.6 cannot read.
func TestTheFormatWasCheckedForThisEtcd(t *testing.T) {
	if version.APIVersion != "3.7" {
		t.Errorf("check etcd %s as docs/design/decisions/0013-store-format.md says", version.APIVersion)
	}
}
