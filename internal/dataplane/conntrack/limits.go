//go:build linux

package conntrack

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// defaultLimits are those of k8s.io/kubernetes/pkg/proxy/apis/config/v1alpha1. The kernel's default for close_wait is
// one minute; a client that has closed its direction and waits longer for the answer would lose it. The kernel's
// default for established connections is five days; connections that were never closed would fill the table.
func defaultLimits() Limits {
	return Limits{
		MaxPerCore:         new(32 << 10),
		Min:                new(128 << 10),
		EstablishedTimeout: new(24 * time.Hour),
		CloseWaitTimeout:   new(time.Hour),
		UDPTimeout:         new(time.Duration),
		UDPStreamTimeout:   new(time.Duration),
		BeLiberal:          new(bool),
	}
}

// SetLimits sets the limits in the node's namespace. A setting that may not be changed stays, and the log says so.
func (c *Cleaner) SetLimits(l Limits) {
	_ = c.netns.Do(func() error {
		l.writeSysctls(sysctlDir, countOnlineCPUs(), c.log)
		return nil
	})
}

// IsLiberal reports whether conntrack accepts TCP packets outside of the window, now or after SetLimits.
func (c *Cleaner) IsLiberal(l Limits) bool {
	return *l.WithDefaults(defaultLimits()).BeLiberal || c.readSysctl("nf_conntrack_tcp_be_liberal") == "1"
}

// countOnlineCPUs counts the CPUs that are online, also those that this process may not use.
func countOnlineCPUs() int {
	online, _ := filepath.Glob("/sys/devices/system/cpu/cpu[0-9]*/topology")
	return max(len(online), runtime.NumCPU())
}

// maxEntries returns the value for nf_conntrack_max; 0: leave it. No field may be nil.
func (l Limits) maxEntries(cpus int) int {
	const mostScaled = 1 << 20
	switch scaled := *l.MaxPerCore * cpus; {
	case scaled == 0:
		return 0
	case scaled > mostScaled:
		return mostScaled
	default:
		return max(scaled, *l.Min)
	}
}

// writeSysctls writes the limits to the files of a folder.
func (l Limits) writeSysctls(folder string, cpus int, log *slog.Logger) {
	read := func(name string) int {
		text, _ := os.ReadFile(folder + "nf_conntrack_" + name)
		n, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		return n
	}

	set := func(name string, value int) (ok bool) {
		if value == 0 || read(name) == value {
			return value != 0
		}
		err := writeSysctl(folder+"nf_conntrack_"+name, strconv.Itoa(value))
		if err != nil {
			log.Warn("conntrack keeps its own setting", "setting", "nf_conntrack_"+name, "wanted", value, "error", err)
		}
		return err == nil
	}

	chosen := l.MaxPerCore != nil || l.Min != nil // a mere default does not lower what the administrator has raised
	l = l.WithDefaults(defaultLimits())
	const entriesPerBucket = 4
	if n := l.maxEntries(cpus); (chosen || read("max") < n) && set("max", n) && read("buckets") < n/entriesPerBucket {
		set("buckets", n/entriesPerBucket)
	}

	set("tcp_timeout_established", int(*l.EstablishedTimeout/time.Second))
	set("tcp_timeout_close_wait", int(*l.CloseWaitTimeout/time.Second))
	set("udp_timeout", int(*l.UDPTimeout/time.Second))
	set("udp_timeout_stream", int(*l.UDPStreamTimeout/time.Second))
	if *l.BeLiberal {
		set("tcp_be_liberal", 1)
	}
}

// writeSysctl writes a setting of the thread's namespace. A container that is not privileged can only read /proc/sys; deploy/
// gives that of minato-agent the same folder below /host, too.
func writeSysctl(file, value string) error {
	err := os.WriteFile(file, []byte(value), 0)
	if errors.Is(err, unix.EROFS) {
		err = os.WriteFile("/host"+file, []byte(value), 0)
	}
	return err
}
