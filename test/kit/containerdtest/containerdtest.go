//go:build linux

// Package containerdtest runs tests against a real containerd in new network, mount and PID namespaces, with a private
// /run and no external network. When the test process exits, everything in these namespaces is killed.
//
// It needs root, containerd and runc, and skips the test otherwise. It does not isolate cgroups: an Env creates its
// cgroups below Config.CgroupRoot, and deletes them when the test ends.
package containerdtest

import (
	"context"
	"errors"
	"log/slog"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/cluster/containerd"
	"minato/internal/cluster/images"
	"minato/test/kit/testenv"
)

// inNamespaceEnv is the environment variable that marks the test binary as re-executed in the new namespaces.
const inNamespaceEnv = "MINATO_CONTAINERDTEST"

// Main should be called from TestMain. If the process is privileged, it re-executes the tests in new namespaces.
func Main(m *testing.M) {
	if !testenv.IsPrivileged() {
		os.Exit(m.Run())
	}

	// This is the re-executed child, which is already in the new namespaces.
	if os.Getenv(inNamespaceEnv) != "" {
		if err := setUpNamespaces(); err != nil {
			panic(err)
		}
		os.Exit(m.Run())
	}

	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), inNamespaceEnv+"=1")
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWPID,
		Pdeathsig:  syscall.SIGKILL,
	}

	err := cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		os.Exit(max(1, exit.ExitCode())) // ExitCode is -1 after a signal
	}
	if err != nil {
		panic(err)
	}
}

// setUpNamespaces mounts the private file systems and brings up the loopback interface.
func setUpNamespaces() error {
	if err := os.MkdirAll("/var/lib/cni", 0o755); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}

	for target, fs := range map[string]string{"/proc": "proc", "/run": "tmpfs", "/var/lib/cni": "tmpfs"} {
		if err := unix.Mount(fs, target, fs, 0, ""); err != nil {
			return err
		}
	}

	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	return netlink.LinkSetUp(lo)
}

// Env is a containerd with an image store as its registry mirror.
type Env struct {
	Config containerd.Config
	Daemon *containerd.Daemon
	Store  *images.Store
	Log    *slog.Logger
}

// Start creates an Env with a running containerd, and deletes it when the test ends.
func Start(t *testing.T) *Env {
	t.Helper()
	env := Prepare(t)
	daemon, err := containerd.Start(t.Context(), env.Config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(daemon.Close)
	env.Daemon = daemon
	return env
}

const mirrorAuth = "Bearer test"

// Prepare is like Start, but does not start containerd.
func Prepare(t *testing.T) *Env {
	t.Helper()
	testenv.RequireContainers(t)

	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	dir := t.TempDir()
	store, err := images.Open(filepath.Join(dir, "images"), log)
	if err != nil {
		t.Fatal(err)
	}
	if err := store.EnsurePauseImage(); err != nil {
		t.Fatal(err)
	}

	mirror := httptest.NewServer(store.MirrorHandler(mirrorAuth))
	t.Cleanup(mirror.Close)

	runDir, err := os.MkdirTemp("/run", "containerdtest-") // t.TempDir is too long for the path of a socket
	if err != nil {
		t.Fatal(err)
	}

	config := containerd.Config{
		Dir:        filepath.Join(dir, "containerd"),
		RunDir:     runDir,
		CgroupRoot: "/minato-" + filepath.Base(runDir),
		PauseImage: images.PauseImage,
		MirrorURL:  mirror.URL,
		MirrorAuth: mirrorAuth,
		Log:        log,
	}

	t.Cleanup(func() {
		if err := containerd.Delete(context.Background(), config); err != nil { // t.Context is already canceled
			t.Error(err)
		}
	})
	return &Env{Config: config, Store: store, Log: log}
}
