// Package spool buffers request bodies until they are complete, in memory and then in anonymous temporary files. It
// never rejects a body: if it runs out of space, it returns ErrFull and the caller streams the rest.
package spool

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"
)

// Limits apply to all bodies of a Store together. Sizes are in bytes, and a zero field selects its default.
type Limits struct {
	Memory      int64 // total, not counting each body's first block; default 32 MB
	Disk        int64 // default 1 GB
	MinFreeDisk int64 // space to leave free on the file system; default 512 MB
	Files       int   // number of open files; default 1,024
}

// Store manages the memory and disk space for all buffered request bodies of a process.
type Store struct {
	dir                                  string
	limits                               Limits
	memoryBudget, diskBudget, fileBudget budget

	log        *slog.Logger
	warnNoFile sync.Once
	warnFull   rate.Sometimes
}

// New returns a Store that creates its files in dir. If dir is not writable, large bodies are streamed instead.
func New(dir string, limits Limits, log *slog.Logger) *Store {
	limits.Memory = cmp.Or(limits.Memory, 32<<20)
	limits.Disk = cmp.Or(limits.Disk, 1<<30)
	limits.MinFreeDisk = cmp.Or(limits.MinFreeDisk, 512<<20)
	limits.Files = cmp.Or(limits.Files, 1024)

	return &Store{
		dir:          dir,
		limits:       limits,
		memoryBudget: budget{free: limits.Memory},
		diskBudget:   budget{free: limits.Disk},
		log:          log,
		fileBudget:   budget{free: int64(limits.Files)},
		warnFull:     rate.Sometimes{Interval: time.Hour},
	}
}

// FitsDiskLimit reports whether there can ever be room for a body of this length.
func (s *Store) FitsDiskLimit(length int64) bool { return length <= s.limits.Disk/2 }

// createFile creates an anonymous file, which disappears at the latest when the process exits. It returns nil on
// failure.
func (s *Store) createFile() *os.File {
	f, err := os.OpenFile(s.dir, os.O_RDWR|os.O_EXCL|unix.O_TMPFILE, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) {
		f, err = createUnlinkedFile(s.dir)
	}
	if err != nil {
		s.warnNoFile.Do(func() {
			s.log.Warn("ingress: cannot create files for request bodies, so bodies above 1 MB are streamed; "+
				"make the folder writable", "folder", s.dir, "error", err)
		})
		return nil
	}
	return f
}

// createUnlinkedFile is the fallback for file systems without O_TMPFILE.
func createUnlinkedFile(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "body")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// hasFreeSpace reports whether the file system that holds f has more than MinFreeDisk available.
func (s *Store) hasFreeSpace(f *os.File) bool {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &fs); err != nil {
		return false
	}
	return int64(fs.Bavail)*int64(fs.Bsize) > s.limits.MinFreeDisk
}

func (s *Store) reportFull() {
	s.warnFull.Do(func() {
		s.log.Warn("ingress: no room to buffer a request body, so it is streamed", "folder", s.dir)
	})
}

// budget shares a number of bytes or files among clients. A client may never hold more than remains free afterwards. So
// the first client gets at most half, the second at most a quarter, and so on.
type budget struct {
	mu           sync.Mutex
	free         int64
	heldByClient map[netip.Addr]int64
}

func (b *budget) acquire(client netip.Addr, n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.heldByClient[client]+n > b.free-n {
		return false
	}

	if b.heldByClient == nil {
		b.heldByClient = map[netip.Addr]int64{}
	}
	b.heldByClient[client] += n
	b.free -= n
	return true
}

func (b *budget) release(client netip.Addr, n int64) {
	if n == 0 {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.free += n
	b.heldByClient[client] -= n
	if b.heldByClient[client] == 0 {
		delete(b.heldByClient, client)
	}
}
