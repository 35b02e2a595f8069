package spool

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
)

const mb = 1 << 20

var (
	alice, bob = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	discard    = slog.New(slog.DiscardHandler)
)

func noise(n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func TestABodyHasAllThatWasRead(t *testing.T) {
	roomy := Limits{MinFreeDisk: 1}
	for name, c := range map[string]struct {
		limits       Limits
		noFolder     bool
		size, memory int
		filed, full  bool
	}{
		"empty":                       {limits: roomy},
		"less than a block":           {limits: roomy, size: blockSize - 1},
		"a block":                     {limits: roomy, size: blockSize, filed: true},
		"in memory":                   {limits: roomy, size: 2 * mb, memory: 2 * mb},
		"in memory and in a file":     {limits: roomy, size: 2*mb + 7, memory: 100_000, filed: true},
		"beyond the limit for memory": {limits: Limits{Memory: mb, MinFreeDisk: 1}, size: mb, memory: mb, filed: true},
		"beyond the limit for the disk": {limits: Limits{Disk: 2 * mb, MinFreeDisk: 1}, size: 2 * mb,
			filed: true, full: true},
		"small without a folder":     {limits: roomy, noFolder: true, size: mb},
		"large without a folder":     {limits: roomy, noFolder: true, size: 2 * mb, full: true},
		"beyond the limit for files": {limits: Limits{Files: 1, MinFreeDisk: 1}, size: 2 * mb, full: true},
		"small on a full disk":       {limits: Limits{MinFreeDisk: math.MaxInt64}, size: mb},
		"large on a full disk":       {limits: Limits{MinFreeDisk: math.MaxInt64}, size: 2 * mb, full: true},
	} {
		t.Run(name, func(t *testing.T) {
			folder := t.TempDir()
			s := New(filepath.Join(folder, map[bool]string{true: "missing"}[c.noFolder]), c.limits, discard)
			want, b := noise(c.size), s.NewBody(alice, int64(c.memory))
			rest := bytes.NewReader(want)
			if err := b.Fill(iotest.HalfReader(rest)); errors.Is(err, ErrFull) != c.full || err != nil && !c.full {
				t.Fatalf("Fill: %v", err)
			}
			if names, _ := os.ReadDir(folder); len(names) > 0 || b.fileBytes > 0 != c.filed {
				t.Errorf("%d bytes are in a file, and the folder has %v", b.fileBytes, names)
			}
			content := b.Content()
			want = want[:len(want)-rest.Len()]
			for range 2 {
				got := content.Bytes
				if content.Stream != nil {
					got, _ = io.ReadAll(content.Open())
				}
				if !bytes.Equal(got, want) || content.Length != int64(len(want)) {
					t.Errorf("%d bytes with length %d differ from the %d that were read", len(got), content.Length, len(want))
				}
			}
			b.Close()
			b.Close()
			if s.memoryBudget.free != s.limits.Memory || s.diskBudget.free != s.limits.Disk ||
				len(s.memoryBudget.heldByClient)+len(s.diskBudget.heldByClient) > 0 {
				t.Errorf("after Close, the memory has %v and the disk %v", s.memoryBudget.heldByClient, s.diskBudget.heldByClient)
			}
			if content.Stream != nil {
				if n, err := content.Open().Read(make([]byte, 1)); n > 0 || !errors.Is(err, os.ErrClosed) {
					t.Errorf("after Close, Read returns %d, %v", n, err)
				}
			}
		})
	}
}

func TestOneClientLeavesRoomForOthers(t *testing.T) {
	for name, addresses := range map[string][]string{
		"IPv4": {"192.0.2.1", "192.0.2.1", "192.0.2.1"}, "a network of IPv6": {"2001:db8::1", "2001:db8::2", "2001:db8::3"},
	} {
		s := New(t.TempDir(), Limits{Memory: 1, Disk: 8 * mb, MinFreeDisk: 1}, discard)
		fill := func(client netip.Addr, size int) error {
			b := s.NewBody(client, 0)
			t.Cleanup(b.Close)
			return b.Fill(bytes.NewReader(make([]byte, size)))
		}
		for _, a := range addresses {
			if err := fill(netip.MustParseAddr(a), 8*mb); !errors.Is(err, ErrFull) {
				t.Errorf("%s: the large body gets %v", name, err)
			}
		}
		if err := fill(bob, 2*mb); err != nil {
			t.Errorf("%s: the next client gets %v", name, err)
		}
	}
}

func TestAMissingFolderIsLoggedOnce(t *testing.T) {
	var log strings.Builder
	s := New(filepath.Join(t.TempDir(), "missing"), Limits{}, slog.New(slog.NewTextHandler(&log, nil)))
	for range 3 {
		b := s.NewBody(alice, 0)
		b.Fill(bytes.NewReader(make([]byte, 2*mb)))
		b.Close()
	}
	if strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), "make the folder writable") {
		t.Error(log.String())
	}
}
