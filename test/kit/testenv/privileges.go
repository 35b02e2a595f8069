//go:build linux

package testenv

import (
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// RequirePrivileges is for tests that create namespaces, mounts or cgroups.
func RequirePrivileges(t testing.TB) {
	t.Helper()
	RequireRoot(t)
	if !IsPrivileged() {
		SkipUnsupported(t,
			"root lacks CAP_SYS_ADMIN or CAP_NET_ADMIN; run `make test` on the host, or with docker --privileged")
	}
}

// RequireContainers is for tests that start containerd, or a command that checks for it.
func RequireContainers(t testing.TB) {
	t.Helper()
	RequirePrivileges(t)
	RequireBinary(t, "containerd")
	RequireBinary(t, "runc")
}

// IsPrivileged reports whether [RequirePrivileges] would let a test run.
func IsPrivileged() bool { return os.Geteuid() == 0 && probeCapabilities() == nil }

// probeCapabilities starts a process in new namespaces. Reading the capability bits is not enough, because seccomp or
// AppArmor may still deny the operations.
var probeCapabilities = sync.OnceValue(func() error {
	cmd := exec.Command("/bin/sh", "-c", ":")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Unshareflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS, // CLONE_NEWNS also makes Go call mount
		AmbientCaps:  []uintptr{unix.CAP_NET_ADMIN},
	}
	return cmd.Run()
})
