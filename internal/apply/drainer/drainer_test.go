package drainer

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/model"
)

const listTime = 200 * time.Millisecond

// world is a Drainer with a Table, in which the backends of Services differ by their ports.
type world struct {
	*Drainer
	t             *testing.T
	snapshot      *model.Snapshot
	lists         atomic.Int64
	paused, fails atomic.Bool

	table sync.Mutex
	open  []model.Connection
}

func run(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, snapshot: model.Empty()}
		w.Drainer = New(Config{Tables: []Table{w}, Paused: w.paused.Load, Log: slog.New(slog.DiscardHandler)})
		go w.Run(t.Context())
		test(w)
		time.Sleep(time.Minute) // for the last List
	})
}

func (w *world) List(services map[model.ServiceName]*model.Service, _ *model.Node, yield func(model.Connection)) error {
	w.lists.Add(1)
	time.Sleep(listTime)
	if w.fails.Load() {
		return errors.New("no buffer space")
	}
	w.table.Lock()
	defer w.table.Unlock()
	for _, c := range w.open {
		if services[c.Service] != nil {
			yield(c)
		}
	}
	return nil
}

func (w *world) End(all []model.Connection) error {
	w.table.Lock()
	defer w.table.Unlock()
	w.open = slices.DeleteFunc(w.open, func(c model.Connection) bool { return slices.Contains(all, c) })
	return nil
}

// program begins a round that gives a Service one backend, and connects to that. publish ends the round.
func (w *world) program(namespace string, port uint16) (publish func()) {
	b := model.Backend{Addr: netip.AddrPortFrom(netip.IPv4Unspecified(), port), Protocol: model.TCP, Ready: true}
	s := &model.Service{Name: model.ServiceName{Namespace: namespace, Name: "db"}, DrainTimeout: new(time.Duration),
		Frontends: []model.Frontend{{Protocol: model.TCP}}, Slices: []*model.BackendSlice{{Backends: []model.Backend{b}}}}
	w.snapshot = w.snapshot.With(func(e *model.Edit) { e.SetService(s) })
	w.Withdraw(w.t.Context(), w.snapshot)
	w.table.Lock()
	defer w.table.Unlock()
	w.open = append(w.open, model.Connection{Service: s.Name, BackendKey: b.Key()})
	return func() { w.Publish(w.t.Context(), w.snapshot, func(model.ServiceName) bool { return false }) }
}

func (w *world) expectOpen(after time.Duration, want ...uint16) {
	w.t.Helper()
	time.Sleep(after)
	w.table.Lock()
	defer w.table.Unlock()
	if !slices.EqualFunc(w.open, want, func(c model.Connection, port uint16) bool { return c.Backend.Port() == port }) {
		w.t.Errorf("open: %v, want those to the ports %v", w.open, want)
	}
}

func TestOneListServesAllServices(t *testing.T) {
	run(t, func(w *world) {
		for port, namespace := range []string{"shop", "blog", "shop", "blog"} {
			w.program(namespace, uint16(port))()
		}
		w.expectOpen(time.Second, 2, 3)
		if n := w.lists.Load(); n != 1 || len(w.History()) != 2 {
			t.Errorf("%d lists have ended %v", n, w.History())
		}
		time.Sleep(HistoryTime)
		if n := w.lists.Load(); n != 1 || len(w.History()) > 0 {
			t.Errorf("later: %d lists, and the history %v", n, w.History())
		}
	})
}

func TestAFlappingLabelTakesAtMostATwentiethOfTheTime(t *testing.T) {
	run(t, func(w *world) {
		const flaps, pause = 6000, 50 * time.Millisecond
		for i := range uint16(flaps) {
			w.program("shop", i)()
			time.Sleep(pause)
		}
		if busy := time.Duration(w.lists.Load()) * listTime; busy > flaps*pause/20 {
			t.Errorf("lists took %s of %s", busy, flaps*pause)
		}
		w.expectOpen(2*share*listTime, flaps-1)
		if n := len(w.History()); n != historySize {
			t.Errorf("the history has %d connections", n)
		}
	})
}

func TestABackendThatIsProgrammedButNotPublishedKeepsItsConnections(t *testing.T) {
	run(t, func(w *world) {
		w.program("shop", 1)()
		publish := w.program("shop", 2)
		w.expectOpen(time.Minute, 1, 2)
		publish()
		w.expectOpen(time.Second, 2) // the wait has cost no credit
	})
}

func TestConnectionsEndAfterAPauseOrAnError(t *testing.T) {
	run(t, func(w *world) {
		w.program("shop", 0)()
		for i, obstacle := range []*atomic.Bool{&w.paused, &w.fails} {
			obstacle.Store(true)
			w.program("shop", uint16(i+1))()
			w.expectOpen(3*time.Second, uint16(i), uint16(i+1))
			obstacle.Store(false)
			w.expectOpen(3*time.Second, uint16(i+1))
		}
	})
}
