package agent

import "testing"

func TestAThirdAgentDoesNotGetTheNodeDuringAHandover(t *testing.T) {
	c := Config{StateDir: t.TempDir()}
	wait := func() error { return nil }
	endOld, err := c.tryNodeLock(wait)
	if endOld == nil {
		t.Fatalf("the first agent gets no lock: %v", err)
	}
	endNew, err := c.tryNodeLock(func() error {
		endOld()
		third, err := c.tryNodeLock(wait)
		if third != nil {
			t.Error("the third agent has the lock")
		}
		return err
	})
	if endNew == nil {
		t.Fatalf("the new agent gets no lock: %v", err)
	}
	endNew()
}
