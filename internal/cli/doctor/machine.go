//go:build linux

package doctor

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/version"
)

// MinFreeDiskBytes is the free disk space, in bytes, that an instance needs to start.
const MinFreeDiskBytes = 256 << 20

// The minimum requirements for running an instance.
const (
	minContainerdVersion = "1.6"
	minMemoryBytes       = 384 << 20
)

// Values below these cause a warning.
const (
	recommendedMemoryBytes      = 768 << 20
	recommendedDiskBytes        = 2 << 30
	recommendedInotifyInstances = 128
	recommendedOpenFiles        = 16384
)

func checkKernelVersion(_ context.Context, s System, _ Options) (Finding, error) {
	data, err := s.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return Finding{}, err
	}
	release := strings.TrimSpace(string(data))
	if version.IsOlder(release, version.MinimumKernel) {
		return failFinding("boot Linux "+version.MinimumKernel+" or newer", "Linux %s", release)
	}
	return okFinding("Linux %s", release)
}

// checkPrivileges checks that the user may start a cluster. A user who is not root only gets a warning, because the
// machine itself is fine.
func checkPrivileges(_ context.Context, s System, opts Options) (Finding, error) {
	finding, err := checkRootPrivileges(s)
	if err == nil && finding.Level == OK && !s.IsRoot() {
		return warnFinding(opts.runAsRootFix(), "you are not root; `minato up` and some of these checks need root")
	}
	return finding, err
}

// checkRootPrivileges checks that root may change networks, mounts and cgroups, which a container can forbid. The check
// itself does not need root: it only reads the capability bounding set and the cgroup mounts.
func checkRootPrivileges(s System) (Finding, error) {
	const fixPrivileged = "in a container, start the container with --privileged (Compose: privileged: true)"
	status, err := s.ReadFile("/proc/self/status")
	if err != nil {
		return Finding{}, err
	}

	// The bounding set is a hexadecimal bit mask, with one bit for each capability.
	var boundingSet uint64
	_, line, _ := strings.Cut(string(status), "CapBnd:")
	if _, err := fmt.Sscanf(line, "%x", &boundingSet); err != nil {
		return Finding{}, fmt.Errorf("read the capabilities: %w", err)
	}
	const needed uint64 = 1<<unix.CAP_SYS_ADMIN | 1<<unix.CAP_NET_ADMIN
	if boundingSet&needed != needed {
		return failFinding(fixPrivileged, "even root lacks CAP_SYS_ADMIN or CAP_NET_ADMIN")
	}

	mounts, err := s.ReadFile("/proc/mounts")
	if err != nil {
		return Finding{}, err
	}

	// Find the read-only mounts. Ignore tmpfs: with cgroup v1, /sys/fs/cgroup is a read-only tmpfs, but the cgroup mounts
	// below it are writable.
	readOnly := map[string]bool{}
	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); len(fields) > 3 {
			mountPoint, fsType, options := fields[1], fields[2], fields[3]
			readOnly[mountPoint] = fsType != "tmpfs" && strings.HasPrefix(options+",", "ro,")
		}
	}

	for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/memory"} {
		if readOnly[dir] {
			return failFinding(fixPrivileged, "%s is read-only", dir)
		}
	}

	if isRootless(s) {
		return checkRootlessIDs(s)
	}
	return okFinding("root may change networks, mounts and cgroups")
}

// checkContainerd checks that containerd, its shim and runc are installed, and that containerd is new enough.
func checkContainerd(ctx context.Context, s System, _ Options) (Finding, error) {
	const fixInstall = "install containerd and runc: apt-get install containerd runc"
	for _, program := range []string{"containerd", "containerd-shim-runc-v2", "runc"} {
		if _, err := s.LookPath(program); err != nil {
			return failFinding(fixInstall, "%s is not on the PATH", program)
		}
	}

	text, err := s.Output(ctx, "containerd", "--version")
	if err != nil {
		return failFinding(fixInstall, "containerd --version: %v", err)
	}

	words := strings.Fields(text) // containerd github.com/containerd/containerd 1.6.20~ds1 ...
	if len(words) < 3 {
		return warnFinding(fixInstall, "containerd --version prints %q", strings.TrimSpace(text))
	}
	if version.IsOlder(words[2], minContainerdVersion) {
		return failFinding("install containerd "+minContainerdVersion+" or newer", "containerd %s", words[2])
	}

	// The version of runc is only shown, not checked.
	runc := "runc"
	if text, err := s.Output(ctx, "runc", "--version"); err == nil {
		runc, _, _ = strings.Cut(text, "\n")
	}
	return okFinding("containerd %s, %s", words[2], strings.Replace(runc, "version ", "", 1))
}

const fixEnableMemoryCgroup = "add cgroup_enable=memory to the kernel's command line and reboot (on a Raspberry Pi: " +
	"/boot/firmware/cmdline.txt)"

// checkCgroups checks that the memory controller is available. It reads cgroup.controllers for cgroup v2, and falls
// back to /proc/cgroups for v1.
func checkCgroups(_ context.Context, s System, _ Options) (Finding, error) {
	layout := "version 2"
	data, err := s.ReadFile("/sys/fs/cgroup/cgroup.controllers")
	controllers := strings.Fields(string(data))
	switch {
	case isRootless(s) && err == nil: // cgroup v2
		return checkRootlessCgroups(s, controllers)
	case isRootless(s) && !s.IsOwnedByRoot("/sys/fs/cgroup/cpu"): // cgroup v1, owned by a user outside the container
		return failFinding(fixUseCgroupV2, "version 1, which rootless containers cannot use")
	case err != nil: // only cgroup v2 has the file cgroup.controllers
		layout = "version 1"
		if data, err = s.ReadFile("/proc/cgroups"); err != nil {
			return Finding{}, err
		}
		for line := range strings.Lines(string(data)) { // subsys_name hierarchy num_cgroups enabled
			if fields := strings.Fields(line); len(fields) == 4 && fields[3] == "1" {
				controllers = append(controllers, fields[0])
			}
		}
	}

	if slices.Contains(controllers, "memory") {
		return okFinding("%s, with the memory controller", layout)
	}
	return failFinding(fixEnableMemoryCgroup, "%s, without the memory controller: containers need it", layout)
}

func checkMemory(_ context.Context, s System, opts Options) (Finding, error) {
	meminfo, err := s.ReadFile("/proc/meminfo")
	if err != nil {
		return Finding{}, err
	}

	var available uint64
	for line := range strings.Lines(string(meminfo)) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[0] == "MemAvailable:" {
			kilobytes, err := strconv.ParseUint(fields[1], 10, 64)
			if err != nil {
				return Finding{}, err
			}
			available = kilobytes << 10
		}
	}

	switch {
	case opts.InstanceRunning:
		return okFinding("%s free in addition to the running instance", formatBytes(available))
	case available < minMemoryBytes:
		return failFinding("stop other processes, or use a machine with more memory", "%s free, but at least %s is needed",
			formatBytes(available), formatBytes(minMemoryBytes))
	case available < recommendedMemoryBytes:
		return warnFinding("use one node (minato up --nodes 1) and few pods", "%s free", formatBytes(available))
	}
	return okFinding("%s free", formatBytes(available))
}

func formatBytes(bytes uint64) string {
	if bytes >= 10<<30 {
		return fmt.Sprintf("%d GiB", bytes>>30)
	}
	return fmt.Sprintf("%d MiB", bytes>>20)
}

func checkDisk(_ context.Context, s System, opts Options) (Finding, error) {
	free, readOnly, err := s.FreeSpace(opts.StateDir)
	if err != nil {
		return Finding{}, err
	}

	switch {
	case readOnly:
		return failFinding("mount it writable, or choose another directory with --state-dir",
			"%s is on a read-only file system",
			opts.StateDir)
	case free < MinFreeDiskBytes:
		return failFinding("free some space, or choose another directory with --state-dir",
			"%s free for %s, but at least %s is needed", formatBytes(free), opts.StateDir, formatBytes(MinFreeDiskBytes))
	case free < recommendedDiskBytes:
		return warnFinding("free some space for images, or choose another directory with --state-dir",
			"%s free for %s", formatBytes(free),
			opts.StateDir)
	}
	return okFinding("%s free for %s", formatBytes(free), opts.StateDir)
}

func checkFileLimits(_ context.Context, s System, _ Options) (Finding, error) {
	data, err := s.ReadFile("/proc/sys/fs/inotify/max_user_instances")
	if err != nil {
		return Finding{}, err
	}

	instances, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil {
		return Finding{}, err
	}

	files, err := s.MaxOpenFiles()
	if err != nil {
		return Finding{}, err
	}

	switch {
	case files < recommendedOpenFiles:
		return warnFinding(fmt.Sprintf("ulimit -Hn %d before you start it", 1<<20), "%d open files per process", files)
	case instances < recommendedInotifyInstances:
		return warnFinding("sysctl fs.inotify.max_user_instances=512",
			"%d inotify instances per user: log followers and controllers in pods run out of them", instances)
	}
	return okFinding("%d open files, %d inotify instances", files, instances)
}

// checkClock checks that the clock is plausible and synchronized. On a board without a battery, the clock may start in
// the past. The cluster still runs then, but the certificates of registries are not valid yet.
func checkClock(_ context.Context, s System, opts Options) (Finding, error) {
	now := s.Now()
	const fixSetClock = "image pulls and older copies of the kubeconfig can fail; " +
		"set the clock: timedatectl set-ntp true, or date -s"
	if ca := readInstanceCA(s, opts.StateDir); ca != nil && now.Before(ca.NotBefore) {
		return warnFinding(fixSetClock, "%s is before the instance was created, %s", now.UTC().Format(time.DateTime),
			ca.NotBefore.UTC().Format(time.DateTime))
	}

	if now.Year() < 2025 {
		return warnFinding(fixSetClock, "%s is in the past", now.UTC().Format(time.DateTime))
	}

	synchronized, err := s.IsClockSynchronized()
	if err != nil {
		return Finding{}, err
	}
	if !synchronized {
		return warnFinding("synchronize the clock: timedatectl set-ntp true", "%s UTC, not synchronized",
			now.UTC().Format(time.DateTime))
	}
	return okFinding("%s UTC, synchronized", now.UTC().Format(time.DateTime))
}

// readInstanceCA returns the instance's CA certificate, or nil if it is missing or invalid.
func readInstanceCA(s System, stateDir string) *x509.Certificate {
	data, err := s.ReadFile(filepath.Join(stateDir, "pki", "ca.pem"))
	if err != nil {
		return nil
	}

	block, _ := pem.Decode(data)
	if block == nil {
		return nil
	}

	ca, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}
	return ca
}
