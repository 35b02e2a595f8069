//go:build linux

package dataplane_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
	"minato/test/kit/poll"
)

// records gathers what is logged.
type records struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (r *records) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.Write(b)
}

func (r *records) count(what string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Count(r.text.String(), what)
}

// noCount is a kernel that does not say how many elements a set has, as those before 6.18.
type noCount struct{ *nfnl.Conn }

func (noCount) Count(nfnl.Family, string, string) (int, bool, error) { return 0, false, nil }

// countsElements reports whether the real kernel counts the elements of a set. That of Debian 12 does not.
func (w *world) countsElements() bool {
	w.t.Helper()
	conn, err := nfnl.Open(w.node)
	if err != nil {
		w.t.Fatal(err)
	}
	defer conn.Close()
	_, counts, err := conn.Count(nfnl.IPv4, kernel.DefaultTable, rules.SessionAffinityMap)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Logf("the kernel counts elements: %t", counts)
	return counts
}

// running has the world's applier be one for this many clients, which runs until the test ends.
func (w *world) running(clients int, counts bool) (log *records) {
	w.t.Helper()
	w.dp.Close()
	log = &records{}
	cfg := kernel.Config{Netns: w.node, MaxAffinityClients: clients, Log: slog.New(slog.NewTextHandler(log, nil))}
	if !counts {
		conn, err := nfnl.Open(w.node)
		if err != nil {
			w.t.Fatal(err)
		}
		cfg.Kernel = noCount{conn}
	}
	dp, err := kernel.Open(cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- dp.Run(ctx) }()
	w.t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			w.t.Error(err)
		}
		dp.Close()
	})
	w.dp = dp
	return log
}

// problem waits until the applier says something, or nothing any more.
func (w *world) problem(want string) {
	w.t.Helper()
	for deadline := time.Now().Add(poll.Timeout); ; time.Sleep(50 * time.Millisecond) {
		got := w.dp.AffinityWarning()
		if strings.Contains(got, want) && (want != "" || got == "") {
			return
		}
		if time.Now().After(deadline) {
			w.t.Fatalf("the applier says %q, want %q", got, want)
		}
	}
}

// visitUntilFull has every visitor connect until the applier says that there is no room for all of them. It says so only
// while there are such clients.
func (v visitors) visitUntilFull(to string) {
	v.w.t.Helper()
	want := fmt.Sprintf("no room for more than %d clients", len(v.addrs)-1)
	for deadline := time.Now().Add(poll.Timeout); !strings.Contains(v.w.dp.AffinityWarning(), want); {
		v.visit(to)
		if time.Now().After(deadline) {
			v.w.t.Fatalf("the applier says %q, want %q", v.w.dp.AffinityWarning(), want)
		}
	}
}

// TestClientsWithoutRoomGetAnyEndpointAndThisIsSaid fills the set of remembered clients of IPv4, which here has room
// for ten.
func TestClientsWithoutRoomGetAnyEndpointAndThisIsSaid(t *testing.T) {
	t.Parallel()
	const room, further = 10, 4
	w := newWorld(t)
	w.serve(2, 3, 4)
	log := w.running(room, true)
	v := w.visitors(room + further)
	at := nodeAddr + ":30001"
	w.apply(w.service("web", 1, sticky(time.Hour), threePods...))
	some := func(from, to int) visitors { return visitors{w, v.addrs[from:to]} }

	counts := w.countsElements() // otherwise TestAKernelThatDoesNotCountSaysThatThereIsNoRoom checks the warning
	some(0, room-1).visit(at)
	if counts {
		w.problem("9 of at most 10 clients of IPv4")
	}
	known := some(0, room)
	first := known.visit(at)
	if counts {
		w.problem("no room for more than 10 clients of IPv4, and further ones get any endpoint")
	}

	const visits = 20
	seen := map[string]bool{}
	for _, a := range v.addrs[room:] {
		own := map[string]bool{}
		for range visits {
			name, err := visit(w.outside, a, at)
			if err != nil {
				t.Fatalf("from %s: %v", a, err)
			}
			own[name], seen[name] = true, true
		}
		if len(own) < 2 { // 1 in 3^19
			t.Errorf("%s is answered by %v alone, though there is no room to remember it", a, own)
		}
	}
	if len(seen) != len(threePods) {
		t.Errorf("clients without room are answered by %v, want all of %v", seen, threePods)
	}
	known.expectSame(at, first)

	metrics := map[string]float64{
		"minato_affinity_clients_limit IPv4": room, "minato_affinity_forgone_total IPv4": further * visits,
		"minato_affinity_clients_limit IPv6": room, "minato_affinity_forgone_total IPv6": 0,
	}
	var logged map[string]int
	if counts {
		metrics["minato_affinity_clients IPv4"], metrics["minato_affinity_clients IPv6"] = room, 0
		logged = map[string]int{"9 of at most 10": 1, "no room for more": 1}
	}
	got := figures(t, w.dp)
	for name, want := range metrics {
		if got[name] != want {
			t.Errorf("%s is %v, want %v", name, got[name], want)
		}
	}
	for what, want := range logged {
		if n := log.count(what); n != want {
			t.Errorf("%q is logged %d times, want %d", what, n, want)
		}
	}
}

// TestRoomForClientsComesBack has clients be forgotten.
func TestRoomForClientsComesBack(t *testing.T) {
	t.Parallel()
	const room = 4
	w := newWorld(t)
	w.serve(2)
	w.running(room, true)
	v := w.visitors(room + 1)
	w.apply(w.service("web", 1, sticky(8*time.Second), "10.244.1.2"))
	v.visitUntilFull(nodeAddr + ":30001")
	w.problem("")
}

// TestAKernelThatDoesNotCountSaysThatThereIsNoRoom has the rules alone tell it.
func TestAKernelThatDoesNotCountSaysThatThereIsNoRoom(t *testing.T) {
	t.Parallel()
	const room = 2
	w := newWorld(t)
	w.serve(2)
	w.running(room, false)
	v := w.visitors(room + 1)
	at := nodeAddr + ":30001"
	w.apply(w.service("web", 1, sticky(time.Hour), "10.244.1.2"))
	v.visitUntilFull(at)
	w.problem("")
	got := figures(t, w.dp)
	if _, there := got["minato_affinity_clients IPv4"]; there || got["minato_affinity_forgone_total IPv4"] == 0 {
		t.Errorf("figures of a kernel that does not count: %v", got)
	}
}
