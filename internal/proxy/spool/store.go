// Package spool holds the bodies of requests until they are complete: in memory, and beyond that in files without a
// name. It never refuses a body. If it has no room, it says so, and the caller streams the rest.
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

// Limits are in bytes, for all bodies of a Store together. The zero value of each is its default.
type Limits struct {
	Memory      int64 // 32 MB, beside one block for each body
	Disk        int64 // 1 GB
	MinFreeDisk int64 // stays free in the file system, for others: 512 MB
	Files       int   // their number: 1,024
}

// Store has the room for the bodies of a process.
type Store struct {
	dir                 string
	limits              Limits
	memory, disk, files budget

	log        *slog.Logger
	warnNoFile sync.Once
	warnFull   rate.Sometimes
}

// New returns a Store with files in a folder. The folder need not be usable.
func New(dir string, limits Limits, log *slog.Logger) *Store {
	limits = Limits{cmp.Or(limits.Memory, 32<<20), cmp.Or(limits.Disk, 1<<30), cmp.Or(limits.MinFreeDisk, 512<<20), cmp.Or(limits.Files, 1024)}
	return &Store{
		dir:      dir,
		limits:   limits,
		memory:   budget{free: limits.Memory},
		disk:     budget{free: limits.Disk},
		log:      log,
		files:    budget{free: int64(limits.Files)},
		warnFull: rate.Sometimes{Interval: time.Hour},
	}
}

// Fits reports whether there can ever be room for a body of this length.
func (s *Store) Fits(length int64) bool { return length <= s.limits.Disk/2 }

// createFile returns a file without a name, so that it ends with the process at the latest; nil if there is none.
func (s *Store) createFile() *os.File {
	f, err := os.OpenFile(s.dir, os.O_RDWR|os.O_EXCL|unix.O_TMPFILE, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) {
		if f, err = os.CreateTemp(s.dir, "body"); err == nil {
			if err = os.Remove(f.Name()); err != nil {
				f.Close()
			}
		}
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

// hasFreeSpace reports whether the file system of a file has more space than it must keep.
func (s *Store) hasFreeSpace(f *os.File) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(int(f.Fd()), &fs) == nil && int64(fs.Bavail)*int64(fs.Bsize) > s.limits.MinFreeDisk
}

func (s *Store) reportFull() {
	s.warnFull.Do(func() {
		s.log.Warn("ingress: no room to buffer a request body, so it is streamed", "folder", s.dir)
	})
}

// budget shares bytes or files among clients. A client gets more only while it would hold no more than stays free.
// So it gets half at most, and however long it keeps that, there is room for the next one.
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
