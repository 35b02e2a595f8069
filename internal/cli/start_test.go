package cli

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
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

func TestCertificateLifetimeHasLimits(t *testing.T) {
	for text, valid := range map[string]bool{"": true, "10s": true, "87600h": true, "9s": false, "-1h": false,
		"30d": false, "87601h": false} {
		if _, err := parseLifetime(text); (err == nil) != valid {
			t.Errorf("%q: %v", text, err)
		}
	}
}
