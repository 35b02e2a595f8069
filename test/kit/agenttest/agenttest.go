//go:build linux

// Package agenttest builds minato-agent, and runs it in the network namespace of a test.
package agenttest

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

// Version is what Binary reports as its version.
const Version = "v9.8.7-test"

var build = sync.OnceValues(func() (string, error) {
	return testenv.BuildShared("minato/cmd/minato-agent", "-ldflags=-s -w -X minato/internal/sys/version.stamp="+Version)
})

// Binary returns the path of minato-agent, built from this checkout.
func Binary(t testing.TB) string {
	t.Helper()
	path, err := build()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// BinaryForAllUsers returns a copy of Binary that every user may run. Other users may be unable to enter the checkout.
func BinaryForAllUsers(t testing.TB) string {
	t.Helper()
	file := filepath.Join(testenv.PublicTempDir(t), "minato-agent")
	// If this process wrote the file, a child of a parallel test could inherit it, and running it would fail as busy.
	netnstest.Run(t, netns.NS{}, "install", Binary(t), file)
	return file
}

// Start runs minato-agent on a machine until the test ends.
func Start(t testing.TB, machine netns.NS, args ...string) *netnstest.Process {
	t.Helper()
	return netnstest.StartProcess(t, machine, exec.Command(Binary(t), args...))
}

// HeartbeatKey returns a file for --heartbeat-key-file. All of these files have the same key.
func HeartbeatKey(t testing.TB) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, bytes.Repeat([]byte("k"), 32), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}
