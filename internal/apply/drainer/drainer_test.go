package drainer

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"minato/internal/model"
)

// listTime is about that of 200,000 flows.
const listTime = 400 * time.Millisecond

// world is a Drainer with a Table, in which the backends of Services differ by their ports.
type world struct {
	*Drainer
	t             *testing.T
	snapshot      *model.Snapshot
	log           bytes.Buffer
	lists         atomic.Int64
	paused, fails atomic.Bool
	starved       atomic.Bool // lists use hardly any CPU time, although they take as long
	idle          atomic.Bool // lists take no time
	overloaded    atomic.Bool // lists that are not for the namespace shop wait long for a CPU
	unreachable   atomic.Bool // clients do not notice an end

	table sync.Mutex
	open  []model.Connection
}

func run(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, snapshot: model.EmptySnapshot()}
		w.Drainer = New(Config{Tables: []ConnTable{w}, Paused: w.paused.Load,
			Log: slog.New(slog.NewTextHandler(&w.log, nil))})
		w.measureCPU = w.measure
		go w.Run(t.Context())
		test(w)
		synctest.Sleep(time.Minute) // for the last List
	})
}

func (w *world) measure(list func()) time.Duration {
	start := time.Now()
	list()
	if w.starved.Load() {
		return time.Millisecond
	}
	return min(listTime, time.Since(start))
}

func (w *world) List(services map[model.ServiceName]*model.Service, _ *model.Node, yield func(model.Connection)) error {
	w.lists.Add(1)
	if w.overloaded.Load() && services[model.ServiceName{Namespace: "shop", Name: "db"}] == nil {
		time.Sleep(5 * time.Second)
	}
	if !w.idle.Load() {
		time.Sleep(listTime)
	}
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

// crowded is a namespace with so many connections that they take long to end.
const crowded = "crowded"

func (w *world) CloseConnections(all []model.Connection, done func([]model.Connection, error)) error {
	if all[0].Service.Namespace == crowded {
		time.Sleep(10 * time.Second)
	}
	var failure error
	if w.unreachable.Load() {
		failure = errors.New("no answer")
	}
	done(all, failure)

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
	w.snapshot = w.snapshot.Edit(func(e *model.Editor) { e.SetService(s) })
	w.Withdraw(w.t.Context(), w.snapshot)
	w.table.Lock()
	defer w.table.Unlock()
	w.open = append(w.open, model.Connection{Service: s.Name, BackendKey: b.Key()})
	return func() { w.Publish(w.t.Context(), w.snapshot, func(model.ServiceName) bool { return false }) }
}

func (w *world) expectOpen(after time.Duration, want ...uint16) {
	w.t.Helper()
	synctest.Sleep(after)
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
		synctest.Sleep(HistoryTTL)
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
			synctest.Sleep(pause)
		}
		if busy := time.Duration(w.lists.Load()) * listTime; busy > flaps*pause/20 {
			t.Errorf("lists took %s of %s", busy, flaps*pause)
		}
		w.expectOpen(2*namespaceCostFactor*listTime, flaps-1)
		if n := len(w.History()); n != maxHistorySize {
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
		w.expectOpen(2*time.Second, 2) // the wait has cost no credit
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

// failOver moves the label of a namespace's Service. stillOpen reports whether an older connection is left.
func (w *world) failOver(namespace string, port uint16) (stillOpen func() bool) {
	w.program(namespace, port)()
	return func() bool {
		w.table.Lock()
		defer w.table.Unlock()
		return slices.ContainsFunc(w.open, func(c model.Connection) bool {
			return c.Service.Namespace == namespace && c.Backend.Port() != port
		})
	}
}

// flap changes the Service of each namespace once a second, one after the other.
func (w *world) flap(namespaces []string, from, seconds uint16) {
	for port := from; port < from+seconds; port++ {
		for _, namespace := range namespaces {
			w.program(namespace, port)()
			synctest.Sleep(time.Second / time.Duration(len(namespaces)))
		}
	}
}

func tenants(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("tenant", i))
	}
	return names
}

func TestAFailoverDoesNotWaitForOtherNamespaces(t *testing.T) {
	for name, flapping := range map[string][]string{"one": tenants(1), "twenty": tenants(20), crowded: {crowded}} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.program("shop", 0)()
				const period = 31 // seconds; the failovers meet different phases of the others' lists
				for i := range uint16(20) {
					w.flap(flapping, i*period, period-2)
					stillOpen := w.failOver("shop", i+1)
					w.flap(flapping, (i+1)*period-2, 2)
					if stillOpen() {
						t.Errorf("failover %d takes more than 2 s", i)
					}
				}
			})
		})
	}
}

func TestAFailoverDoesNotWaitForTheListOfAFlappingLabel(t *testing.T) {
	run(t, func(w *world) {
		w.overloaded.Store(true)
		w.program("shop", 0)()
		for i := range uint16(10) {
			w.flap(tenants(1), i*31, 29)
			stillOpen := w.failOver("shop", i+1)
			w.flap(tenants(1), i*31+29, 2)
			if stillOpen() {
				t.Errorf("failover %d takes more than 2 s", i)
			}
		}
	})
}

func TestAllNamespacesTogetherUseATenthOfACPU(t *testing.T) {
	run(t, func(w *world) {
		start := time.Now()
		for _, namespace := range tenants(600) { // each one stays within its own budget
			w.program(namespace, 1)()
			synctest.Sleep(time.Second)
		}
		used, limit := time.Duration(w.lists.Load())*listTime, time.Since(start)/10+4*time.Second+listTime
		if used > limit {
			t.Errorf("lists took %s, want at most %s", used, limit)
		}
	})
}

func TestWaitingForACPUCostsNothing(t *testing.T) {
	run(t, func(w *world) {
		w.starved.Store(true)
		for port := range uint16(100) {
			w.program("shop", port)()
			w.expectOpen(time.Second, port)
		}
	})
}

// An endpoint that moves to another EndpointSlice is missing for a moment.
func TestAnotherNamespacesSweepSparesABriefAbsence(t *testing.T) {
	run(t, func(w *world) {
		w.idle.Store(true)
		w.program("shop", 1)()
		w.program("blog", 2)()
		synctest.Sleep(time.Second)

		for absentAfter := time.Duration(0); absentAfter < 3*batchDelay; absentAfter += batchDelay / 10 {
			w.program("blog", 10+uint16(absentAfter.Milliseconds()))()
			synctest.Sleep(absentAfter)
			w.program("shop", 3)()
			synctest.Sleep(batchDelay / 2)
			w.program("shop", 1)()
			synctest.Sleep(time.Second)
		}
		for _, e := range w.History() {
			if e.Backend.Port() == 1 {
				t.Fatalf("ended: %v", e)
			}
		}
	})
}

func TestAnEndThatFailedIsNotReportedAsEnded(t *testing.T) {
	run(t, func(w *world) {
		w.unreachable.Store(true)
		w.program("shop", 1)()
		w.program("shop", 2)()
		w.expectOpen(time.Second, 2)
		synctest.Wait()

		counted := testutil.ToFloat64(w.closedTotal.WithLabelValues(string(model.CloseDrainTimeout)))
		if counted > 0 || len(w.History()) > 0 {
			t.Errorf("the metric is %v, and the history %v", counted, w.History())
		}
		if text := w.log.String(); strings.Contains(text, "ended") || !strings.Contains(text, "service=shop/db") {
			t.Errorf("the log: %s", text)
		}
	})
}
