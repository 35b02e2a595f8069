package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"minato/examples"
	"minato/internal/cli/tutorial"
	"minato/internal/cli/tutorial/guide"
)

// tutorialHost implements guide.Host. It runs a lesson's commands on this machine, in the directory with the lesson's
// files.
type tutorialHost struct {
	baseDir  string // parent directory of all lessons for this instance
	dir      string // directory of the current lesson
	out      io.Writer
	terminal *os.File
	reader   *bufio.Reader // buffers input from terminal
}

// newHost returns a host for running lessons. It writes kubectl and minato wrapper scripts that select the current
// instance. It fails if the instance is not running.
func (t *tutorialRun) newHost(ctx context.Context) (*tutorialHost, error) {
	inst, err := t.Instance()
	if err != nil {
		return nil, err
	}
	if _, err := t.options.fetchNodes(ctx); err != nil { // only to check that the instance is running
		return nil, err
	}

	cacheDir, err := os.UserCacheDir()
	if err != nil {
		return nil, fmt.Errorf("set HOME or XDG_CACHE_HOME, where the files of lessons are kept: %w", err)
	}

	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find the program itself: %w", err)
	}

	h := &tutorialHost{baseDir: filepath.Join(cacheDir, "minato", "tutorial", inst.Name), out: t.out}
	h.dir = h.baseDir
	if err := os.MkdirAll(h.binDir(), 0o755); err != nil {
		return nil, fmt.Errorf("make the folder of the lessons: %w", err)
	}

	flags := []string{"--name", inst.Name, "--state-dir", inst.StateDir}
	wrappers := map[string][]string{
		"kubectl": append([]string{exe, "kubectl"}, flags...),
		"minato":  append([]string{exe}, flags...),
	}
	for name, argv := range wrappers {
		script := "#!/bin/sh\nexec " + tutorial.ShellJoin(argv...) + " \"$@\"\n"
		if err := os.WriteFile(filepath.Join(h.binDir(), name), []byte(script), 0o755); err != nil {
			return nil, fmt.Errorf("write the program %s for lessons: %w", name, err)
		}
	}
	return h, nil
}

func (h *tutorialHost) binDir() string  { return filepath.Join(h.baseDir, "bin") }
func (h *tutorialHost) envFile() string { return filepath.Join(h.dir, "env") }

// writeLessonFiles writes a lesson's files to its directory. It also writes an env file, which the user can source in
// another terminal.
func (h *tutorialHost) writeLessonFiles(lesson tutorial.Lesson, values map[string]string) error {
	h.dir = filepath.Join(h.baseDir, lesson.Name)
	if err := os.MkdirAll(h.dir, 0o755); err != nil {
		return fmt.Errorf("make the folder of the lesson: %w", err)
	}

	envScript := "cd " + tutorial.ShellJoin(h.dir) + "\nPATH=" + tutorial.ShellJoin(h.binDir()) + ":$PATH\n"
	files := map[string]string{"env": envScript}
	for _, name := range lesson.Files {
		text, err := examples.Files.ReadFile(lesson.ExampleDir + "/" + name)
		if err != nil {
			return fmt.Errorf("example %s/%s: %w", lesson.ExampleDir, name, err)
		}
		files[name] = string(text)
		for _, replacement := range lesson.Replacements {
			files[name] = strings.ReplaceAll(files[name], replacement.Old, tutorial.Expand(replacement.New, values))
		}
	}

	for name, text := range files {
		if err := os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o644); err != nil {
			return fmt.Errorf("write a file of the lesson: %w", err)
		}
	}
	return nil
}

func (h *tutorialHost) removeLessonFiles(l tutorial.Lesson) error {
	if err := os.RemoveAll(filepath.Join(h.baseDir, l.Name)); err != nil {
		return fmt.Errorf("remove the files of the lesson: %w", err)
	}
	return nil
}

// shellCommand returns a command that runs line with sh in the lesson's directory, with the wrapper scripts first on
// the PATH.
func (h *tutorialHost) shellCommand(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.Dir = h.dir
	cmd.Env = append(os.Environ(), "PATH="+h.binDir()+":"+os.Getenv("PATH"),
		"no_proxy=*", "NO_PROXY=*") // lessons connect only to the cluster

	// Kill the whole process group on cancellation. Otherwise, children of the shell would keep its output open.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	return cmd
}

// Run implements guide.Host.
func (h *tutorialHost) Run(ctx context.Context, line string) (int, error) {
	cmd := h.shellCommand(ctx, line)
	cmd.Stdout, cmd.Stderr = h.out, h.out
	return commandExitCode(ctx, cmd.Run())
}

// commandExitCode converts the result of exec.Cmd.Run to an exit code. It returns an error only if the command could
// not run or ctx is done.
func commandExitCode(ctx context.Context, err error) (int, error) {
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return 0, ctx.Err()
	case errors.As(err, &exit):
		return exit.ExitCode(), nil
	case err != nil:
		return 0, fmt.Errorf("run a command of the lesson: %w", err)
	}
	return 0, nil
}

// Capture implements guide.Host.
func (h *tutorialHost) Capture(ctx context.Context, command string) (tutorial.CommandResult, error) {
	cmd := h.shellCommand(ctx, command)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	code, err := commandExitCode(ctx, cmd.Run())
	return tutorial.CommandResult{Stdout: stdout.String(), Stderr: stderr.String(), ExitCode: code}, err
}

// ReadLine implements guide.Host. It uses poll, because a blocked read would leave a goroutine behind.
func (h *tutorialHost) ReadLine(ctx context.Context, timeout time.Duration) (string, bool, error) {
	if h.reader == nil {
		h.reader = bufio.NewReader(h.terminal)
	}

	deadline := time.Now().Add(timeout)
	for h.reader.Buffered() == 0 {
		hasInput, err := waitForInput(h.terminal, 100*time.Millisecond)
		switch {
		case ctx.Err() != nil || err != nil:
			return "", false, errors.Join(ctx.Err(), err)
		case hasInput: // a terminal delivers complete lines
			return toReadLineResult(h.reader.ReadString('\n'))
		case time.Now().After(deadline):
			return "", false, nil
		}
	}
	return toReadLineResult(h.reader.ReadString('\n'))
}

// toReadLineResult converts the result of reading a line from the terminal to the return values of ReadLine.
func toReadLineResult(line string, err error) (string, bool, error) {
	switch {
	case errors.Is(err, io.EOF): // Ctrl-D
		return "", false, guide.ErrQuit
	case err != nil:
		return "", false, fmt.Errorf("read the terminal: %w", err)
	}
	return strings.TrimSpace(line), true, nil
}

// waitForInput waits up to timeout for f to become readable, and reports whether it did.
func waitForInput(f *os.File, timeout time.Duration) (bool, error) {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLIN}}, int(timeout.Milliseconds()))
	if err != nil && !errors.Is(err, unix.EINTR) {
		return false, fmt.Errorf("wait for the terminal: %w", err)
	}
	return n > 0, nil
}
