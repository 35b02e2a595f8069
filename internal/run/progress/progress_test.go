package progress

import (
	"strings"
	"testing"
	"time"
)

func TestStepThatHangsEndsWithItsName(t *testing.T) {
	p := New(nil)
	p.stepTimeout = time.Millisecond
	err := p.Step("volumes", func() error { <-t.Context().Done(); return nil })
	if err == nil || !strings.Contains(err.Error(), "waiting for volumes") {
		t.Errorf("got %v", err)
	}
}
