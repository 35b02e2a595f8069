//go:build linux

package compare

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

var heapProfiles = flag.String("heap-profiles", "",
	"folder for the heap profiles of minato after TestDNS and the requests of TestIngress; needs curl")

// saveHeap writes the heap profile of the agent in a world. It does nothing for other programs.
func (w *world) saveHeap(t *testing.T, peer string) {
	if *heapProfiles == "" || !strings.HasPrefix(peer, "minato") {
		return
	}
	container, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	netnstest.Run(t, w.node, "curl", "-fsS", "--noproxy", "*", "--abstract-unix-socket", "minato-control/"+container,
		"-o", filepath.Join(*heapProfiles, filepath.Base(t.Name())+" "+peer), "http://localhost/profile/heap")
}
