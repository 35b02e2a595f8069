package progress

import (
	"strings"
	"testing"
	"time"
)

func TestStepThatHangsEndsWithItsName(t *testing.T) {
	p := New(nil)
	p.stepTimeout = time.Millisecond
	err := p.Step("volumes", "done", func() error { <-t.Context().Done(); return nil })
	if err == nil || !strings.Contains(err.Error(), "waiting for volumes") {
		t.Errorf("got %v", err)
	}
}

func TestAFinishedStepPrintsItsResult(t *testing.T) {
	var out strings.Builder
	p := New(&out)
	if err := p.Step("the network to be removed", "network removed", func() error { return nil }); err != nil {
		t.Fatal(err)
	}

	p.mu.Lock() // on a slow machine, the step may still be printing that it waits
	defer p.mu.Unlock()
	if !strings.Contains(out.String(), "  network removed  ") {
		t.Errorf("got %q", &out)
	}
}
