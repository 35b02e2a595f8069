package lifecycle

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"minato/internal/sys/handover"
)

// events records what happens, in order.
type events struct {
	mu  sync.Mutex
	all []string
}

func (e *events) add(event string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.all = append(e.all, event)
}

func (e *events) list() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.all)
}

// until returns a component that runs until its context ends.
func (e *events) until(name string) func(context.Context) error {
	return func(ctx context.Context) error {
		<-ctx.Done()
		e.add(name + " ended")
		return nil
	}
}

func start(t *testing.T, ctx context.Context, sockets *handover.Set) (*Process, *events) {
	p, e := New(ctx, sockets, slog.New(slog.NewTextHandler(t.Output(), nil))), &events{}
	for _, name := range []string{"first", "second"} {
		p.OnClose(func() { e.add(name + " closed") })
	}
	p.Run("worker", e.until("worker"))
	p.Serve("server", e.until("server"))
	return p, e
}

func TestAComponentThatEndsByItselfEndsTheProcess(t *testing.T) {
	failure := errors.New("no disk")
	for name, c := range map[string]struct {
		err  error
		want string
	}{"with an error": {failure, "store: no disk"}, "without one": {nil, "store: ended by itself"}} {
		t.Run(name, func(t *testing.T) {
			p, e := start(t, t.Context(), handover.New())
			p.Serve("store", func(context.Context) error { return c.err })
			err := p.Wait(filepath.Join(t.TempDir(), "s"), func() { t.Error("handed over") })
			if err == nil || err.Error() != c.want || c.err != nil && !errors.Is(err, c.err) {
				t.Errorf("got %v, want %s", err, c.want)
			}
			got := e.list()
			if len(got) == 4 {
				slices.Sort(got[:2]) // components end in any order
			}
			if want := []string{"server ended", "worker ended", "second closed", "first closed"}; !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestAProcessThatIsToldToEndHasNoError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	p, _ := start(t, ctx, handover.New())
	p.Run("slow", func(ctx context.Context) error { <-ctx.Done(); return errors.New("interrupted") })
	cancel()
	if err := p.Wait(filepath.Join(t.TempDir(), "s"), func() { t.Error("handed over") }); err != nil {
		t.Error(err)
	}
}

func TestClientsAreServedUntilTheNextProcessIsReady(t *testing.T) {
	path, sockets := filepath.Join(t.TempDir(), "s"), handover.New()
	p, e := start(t, t.Context(), sockets)
	ended := make(chan error, 1)
	go func() { ended <- p.Wait(path, func() { e.add("released") }) }()
	var next *handover.Set
	for deadline := time.Now().Add(time.Minute); next == nil; time.Sleep(time.Millisecond) {
		var err error
		if next, err = handover.Inherit(t.Context(), path); err != nil && time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	// The next process may take the lock now, which is the first thing that was opened.
	if got, want := e.list(), []string{"worker ended", "second closed", "first closed"}; !slices.Equal(got, want) {
		t.Errorf("before the next process is ready: %q, want %q", got, want)
	}
	if err := next.NotifyReady(); err != nil {
		t.Error(err)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if got := e.list()[3:]; len(got) != 2 || !slices.Contains(got, "server ended") || !slices.Contains(got, "released") {
		t.Errorf("afterwards: %q", got)
	}
}
