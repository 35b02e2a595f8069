//go:build linux

package kubelet

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"
)

func TestATrialTellsABrokenPodFromABrokenMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var machine error
		trials := 0
		c := nodeStartCheck{checkPrerequisites: func(context.Context) error { return nil }, sandboxFailed: new(atomic.Bool),
			runTrial: func(context.Context) error { trials++; return machine }}
		expect := func(what string, want int) {
			t.Helper()
			if err := c.check(t.Context()); !errors.Is(err, machine) || trials != want {
				t.Errorf("%s: %v after %d trials, want %v after %d", what, err, trials, machine, want)
			}
		}
		expect("no failure", 0)
		c.sandboxFailed.Store(true)
		expect("a broken pod", 1)
		c.sandboxFailed.Store(true)
		expect("the same pod again", 1)
		synctest.Sleep(minTrialInterval)
		machine = unix.EROFS
		expect("a broken machine", 2)
		expect("no pod tries any more", 3)
		machine = nil
		expect("repaired", 4)
	})
}

func TestAMissingFolderIsWritableIfItCanBeMade(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "cni")
	if err := checkWritable(dir + "/results"); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(dir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkWritable(dir + "/results"); !errors.Is(err, unix.ENOTDIR) {
		t.Errorf("below a file: %v", err)
	}
}
