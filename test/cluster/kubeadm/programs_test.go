//go:build linux

package kubeadm

import (
	"flag"
	"os"
	"path/filepath"
	"testing"
)

var peersTo = flag.String("peers-to", "", "link kube-router's engine into this folder, for bench/compare")

func TestThePeersBuild(t *testing.T) {
	buildPrograms(t)
	if *peersTo == "" {
		return
	}
	if err := os.Symlink(cacheDir(t)+"policies", filepath.Join(*peersTo, "policies")); err != nil {
		t.Fatal(err)
	}
}
