package cli

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"minato/internal/run/instance"
)

func TestBackgroundStartThatHangsIsEnded(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	cmd := exec.CommandContext(t.Context(), "sleep", "60")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	err = awaitStart(t.Context(), cmd, r, time.Millisecond, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "gave up waiting") {
		t.Errorf("got %v", err)
	}
	if cmd.Wait() == nil {
		t.Error("the process was not killed")
	}
}

func TestTheFormerProgramDoesNotUndoAnotherCommand(t *testing.T) {
	inst := instance.Instance{Name: "lab", StateDir: filepath.Join(t.TempDir(), "state"), RunDir: t.TempDir()}
	old := &predecessor{inst: inst, pid: os.Getppid()}
	startWith := func(script string) error {
		return old.rollBackOnError(t.Context(),
			startDetached(t.Context(), inst, exec.Command("sh", "-c", script), io.Discard),
			io.Discard)
	}
	if err := startWith("exit 143"); !errors.Is(err, errStartStopped) {
		t.Errorf("after SIGTERM: %v", err)
	}
	unlock, err := inst.Lock()
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if err := startWith("exit 1"); !errors.Is(err, instance.ErrAlreadyRunning) {
		t.Errorf("beside a third process: %v", err)
	}
	if _, saved, err := inst.LoadConfig(); saved || err != nil {
		t.Errorf("the former settings were saved: %v", err)
	}
}

func TestCertificateLifetimeHasLimits(t *testing.T) {
	for text, valid := range map[string]bool{"": true, "10s": true, "87600h": true, "9s": false, "-1h": false,
		"30d": false, "87601h": false} {
		if _, err := parseLifetime(text); (err == nil) != valid {
			t.Errorf("%q: %v", text, err)
		}
	}
}
