//go:build linux

package xtables

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// LockFile is the lock with which iptables-legacy prevents concurrent changes to a table.
const LockFile = "/run/xtables.lock"

// ErrBusy means that another process is changing the tables. Try again later.
var ErrBusy = errors.New("another program is changing iptables")

// The socket options, which have the same numbers for IPv4 and IPv6.
const (
	optGetInfo, optGetEntries     = 64, 65
	optSetReplace, optAddCounters = 64, 65
)

const counterSize = 16 // packets and bytes

// Edit reads a table of iptables-legacy and calls edit. A table that is not in use is neither created nor edited.
//
// If edit reports a change, Edit takes LockFile, reads the table again and calls edit a second time. Then it replaces
// the table in one step, and the rules keep their counters. The first read takes no lock, because iptables without
// --wait fails while another process holds it. If LockFile does not exist, the kernel detects a concurrent change only
// if it alters the number of rules.
func Edit(ns netns.NS, ipv6 bool, name string, edit func(*Table) (changed bool)) error {
	err := ns.Do(func() error {
		if used, err := tableExists(ipv6, name); err != nil || !used {
			return err
		}

		s, err := openSocket(ipv6)
		if err != nil {
			return err
		}
		defer unix.Close(s.fd)

		// Read without the lock first, and stop if nothing needs to change. If this read fails, retry below with the lock.
		t := &Table{Name: name, IPv6: ipv6}
		if s.readTable(t) == nil && !edit(t) {
			return nil
		}

		if lock, err := os.Open(LockFile); err == nil {
			defer lock.Close()
			if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
				return err
			}
		}

		// Read and edit again, because the table may have changed before the lock was taken.
		t = &Table{Name: name, IPv6: ipv6}
		if err := s.readTable(t); err != nil || !edit(t) {
			return err
		}
		return s.replaceTable(t)
	})
	if errors.Is(err, unix.EAGAIN) { // the lock is taken, or the kernel has noticed a concurrent change
		return ErrBusy
	}
	if err != nil {
		return fmt.Errorf("edit table %s of iptables-legacy: %w", name, err)
	}
	return nil
}

// tableExists reports whether a table exists in the thread's namespace. It reads /proc, because asking the kernel for
// the table directly would create it.
func tableExists(ipv6 bool, name string) (bool, error) {
	file := "/proc/thread-self/net/ip_tables_names"
	if ipv6 {
		file = "/proc/thread-self/net/ip6_tables_names"
	}
	names, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) { // the iptables module is not loaded
		return false, nil
	}
	return slices.Contains(strings.Fields(string(names)), name), err
}

type socket struct{ fd, level int }

func openSocket(ipv6 bool) (socket, error) {
	family, level := unix.AF_INET, unix.SOL_IP
	if ipv6 {
		family, level = unix.AF_INET6, unix.SOL_IPV6
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	return socket{fd, level}, err
}

func (s socket) getOption(option int, b []byte) error {
	size := uint32(len(b))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(s.fd), uintptr(s.level), uintptr(option),
		uintptr(unsafe.Pointer(&b[0])), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

func (s socket) setOption(option int, b []byte) error {
	return unix.SetsockoptString(s.fd, s.level, option, string(b))
}

// newRequest returns the start of a request, which is the name of the table.
func (t *Table) newRequest() []byte {
	b := make([]byte, 32)
	copy(b, t.Name)
	return b
}

// newListRequest allocates a request whose header has the table's name and the given number, followed by size bytes of
// payload. list is the payload part of request.
func (t *Table) newListRequest(number uint32, size int) (request, list []byte) {
	request = append(byteOrder.AppendUint32(t.newRequest(), number), make([]byte, 4+size)...)
	return request, request[len(request)-size:]
}

// readTable fills t from the kernel. It first asks for the table's size, and then for its entries.
func (s socket) readTable(t *Table) error {
	var info struct { // ipt_getinfo
		Name          [32]byte
		Valid         uint32
		First, Last   [len(builtinChains)]uint32
		Entries, Size uint32
	}

	b := make([]byte, binary.Size(info))
	copy(b, t.newRequest())
	if err := s.getOption(optGetInfo, b); err != nil {
		return err
	}
	if _, err := binary.Decode(b, byteOrder, &info); err != nil {
		return err
	}

	request, entries := t.newListRequest(info.Size, int(info.Size))
	if err := s.getOption(optGetEntries, request); err != nil {
		return err
	}
	return t.decode(tableLayout{ValidHooks: info.Valid, ChainStarts: info.First}, entries)
}

// replaceTable writes t to the kernel in one step, and then restores the counters of the rules that were kept.
func (s socket) replaceTable(t *Table) error {
	h, entries, rules, err := t.encode()
	if err != nil {
		return err
	}

	request, err := binary.Append(t.newRequest(), byteOrder, h) // ipt_replace
	if err != nil {
		return err
	}

	oldCounters := make([]byte, counterSize*t.entryCount) // the kernel writes the old table's counters to this address
	var pinner runtime.Pinner
	pinner.Pin(&oldCounters[0])
	defer pinner.Unpin()

	request = byteOrder.AppendUint32(request, uint32(t.entryCount))
	request = byteOrder.AppendUint64(request, uint64(uintptr(unsafe.Pointer(&oldCounters[0]))))
	if err := s.setOption(optSetReplace, append(request, entries...)); err != nil {
		return err
	}

	// The new table starts with zero counters. Add the old values to the rules that were kept.
	request, counters := t.newListRequest(h.EntryCount, counterSize*len(rules))
	for i, r := range rules {
		if r.originalPosition > 0 { // the rule was in the old table
			copy(counters[counterSize*i:], oldCounters[counterSize*(r.originalPosition-1):counterSize*r.originalPosition])
		}
	}
	return s.setOption(optAddCounters, request)
}
