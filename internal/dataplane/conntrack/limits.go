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

// defaultLimits returns kube-proxy's defaults, from k8s.io/kubernetes/pkg/proxy/apis/config/v1alpha1.
//
// They override two timeouts of the kernel. With its close_wait timeout of one minute, a client that has half-closed
// its connection would lose a later response. With its established timeout of five days, connections that were never
// closed would fill the table.
func defaultLimits() Limits {
	return Limits{
		MaxPerCore:         new(32 << 10),
		MinEntries:         new(128 << 10),
		EstablishedTimeout: new(24 * time.Hour),
		CloseWaitTimeout:   new(time.Hour),
		UDPTimeout:         new(time.Duration),
		UDPStreamTimeout:   new(time.Duration),
		BeLiberal:          new(bool),
	}
}

// SetLimits applies the limits in the node's network namespace. A sysctl that cannot be written keeps its value, and a
// warning is logged.
func (c *Cleaner) SetLimits(l Limits) {
	_ = c.netns.Do(func() error {
		l.writeSysctls(sysctlDir, countOnlineCPUs(), c.log)
		return nil
	})
}

// IsLiberal reports whether conntrack accepts TCP packets outside the window, either already or after SetLimits(l).
func (c *Cleaner) IsLiberal(l Limits) bool {
	l = l.WithDefaults(defaultLimits())
	return *l.BeLiberal || c.readSysctl("nf_conntrack_tcp_be_liberal") == "1"
}

// countOnlineCPUs returns the number of online CPUs, including those that this process may not run on.
func countOnlineCPUs() int {
	online, _ := filepath.Glob("/sys/devices/system/cpu/cpu[0-9]*/topology")
	return max(len(online), runtime.NumCPU())
}

// maxEntries returns the value for nf_conntrack_max, or 0 to leave it unchanged. l must come from WithDefaults.
func (l Limits) maxEntries(cpus int) int {
	const maxScaledEntries = 1 << 20

	scaled := *l.MaxPerCore * cpus
	switch {
	case scaled == 0:
		return 0
	case scaled > maxScaledEntries:
		return maxScaledEntries
	default:
		return max(scaled, *l.MinEntries)
	}
}

// writeSysctls writes the limits to the nf_conntrack_* files in dir, which must end in a slash.
func (l Limits) writeSysctls(dir string, cpus int, log *slog.Logger) {
	get := func(name string) int {
		text, _ := os.ReadFile(dir + "nf_conntrack_" + name)
		n, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		return n
	}

	// set writes a sysctl and reports whether it now has the value. A value of 0 means "leave unchanged".
	set := func(name string, value int) bool {
		if value == 0 {
			return false
		}
		if get(name) == value {
			return true
		}

		err := writeSysctl(dir+"nf_conntrack_"+name, strconv.Itoa(value))
		if err != nil {
			log.Warn("conntrack keeps its own setting", "setting", "nf_conntrack_"+name, "wanted", value, "error", err)
		}
		return err == nil
	}

	isSizeExplicit := l.MaxPerCore != nil || l.MinEntries != nil
	l = l.WithDefaults(defaultLimits())

	// Always write a configured nf_conntrack_max. Write the default only if it is higher than the current value, which the
	// administrator may have raised. Then grow the hash table to match.
	const entriesPerBucket = 4
	entries := l.maxEntries(cpus)
	if isSizeExplicit || get("max") < entries {
		applied := set("max", entries)
		if applied && get("buckets") < entries/entriesPerBucket {
			set("buckets", entries/entriesPerBucket)
		}
	}

	set("tcp_timeout_established", int(*l.EstablishedTimeout/time.Second))
	set("tcp_timeout_close_wait", int(*l.CloseWaitTimeout/time.Second))
	set("udp_timeout", int(*l.UDPTimeout/time.Second))
	set("udp_timeout_stream", int(*l.UDPStreamTimeout/time.Second))
	if *l.BeLiberal {
		set("tcp_be_liberal", 1)
	}
}

// writeSysctl writes a sysctl in the calling thread's network namespace. /proc/sys is read-only in an unprivileged
// container, so the manifests in deploy/ also mount the directory below /host for minato-agent.
func writeSysctl(file, value string) error {
	err := os.WriteFile(file, []byte(value), 0)
	if errors.Is(err, unix.EROFS) {
		err = os.WriteFile("/host"+file, []byte(value), 0)
	}
	return err
}
