//go:build linux

package netnstest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/poll"
)

// Shell runs lines of Bash in a namespace, and returns their standard output. If one fails, the test ends.
func Shell(t testing.TB, ns netns.NS, lines ...string) string {
	t.Helper()
	return Run(t, ns, "bash", "-ec", strings.Join(lines, "\n")) // in a guest, sh prefers the ip of BusyBox
}

// Shellf is like Shell, with the formatting of package fmt.
func Shellf(t testing.TB, ns netns.NS, format string, args ...any) string {
	t.Helper()
	return Shell(t, ns, fmt.Sprintf(format, args...))
}

// shownLogBytes is how much of the end of each process's output a failed test prints.
const shownLogBytes = 16 << 10

// Process is a program that runs in the background.
type Process struct {
	*exec.Cmd
	Ended <-chan struct{} // is closed when the program has exited

	t       testing.TB
	logFile string
}

// StartProcess starts a command in a namespace. It is killed when the test ends. A failed test prints its output.
func StartProcess(t testing.TB, ns netns.NS, cmd *exec.Cmd) *Process {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	cmd.Stdout, cmd.Stderr = log, log
	if err := Start(ns, cmd); err != nil {
		t.Fatal(err)
	}

	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait() // ProcessState has the result
		close(ended)
	}()

	p := &Process{Cmd: cmd, Ended: ended, t: t, logFile: log.Name()}
	t.Cleanup(func() {
		p.Stop(os.Kill)
		if t.Failed() {
			output := p.Log()
			t.Logf("%s in %s:\n%s", filepath.Base(cmd.Path), ns, output[max(0, len(output)-shownLogBytes):])
		}
	})
	return p
}

// Signal sends a signal to the program, which must still run.
func (p *Process) Signal(signal os.Signal) {
	p.t.Helper()
	if err := p.Process.Signal(signal); err != nil {
		p.t.Fatal(err)
	}
}

// Pid returns the program's process ID.
func (p *Process) Pid() int { return p.Process.Pid }

// Stop sends a signal, and waits until the program has exited.
func (p *Process) Stop(signal os.Signal) {
	_ = p.Process.Signal(signal) // it may have exited already
	<-p.Ended
}

// Log returns the program's output so far.
func (p *Process) Log() string {
	p.t.Helper()
	output, err := os.ReadFile(p.logFile)
	if err != nil {
		p.t.Error(err)
	}
	return string(output)
}

// AwaitLog waits until the output matches a regular expression. The program must still run then.
func (p *Process) AwaitLog(pattern string) {
	p.t.Helper()
	wanted := regexp.MustCompile(pattern)
	poll.Until(p.t, pattern+" in the log", func() bool {
		select {
		case <-p.Ended:
			p.t.Fatalf("%s has exited: %s", filepath.Base(p.Path), p.ProcessState)
		default:
		}
		return wanted.MatchString(p.Log())
	})
}
