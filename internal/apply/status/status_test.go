package status

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestBoardSaysWhatWasReachedAndSinceWhen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Board
		start := time.Now()
		steps := []struct {
			revision uint64
			err      error
			want     string
		}{
			{1, nil, "applied 1 of 1, since 0s, 0 failures, error \"\""},
			{1, nil, "applied 1 of 1, since 0s, 0 failures, error \"\""},
			{2, errors.New("no"), "applied 1 of 2, since 2s, 1 failures, error \"no\""},
			{3, errors.New("still no"), "applied 1 of 3, since 2s, 2 failures, error \"still no\""},
			{3, nil, "applied 3 of 3, since 4s, 0 failures, error \"\""},
		}
		for i, s := range steps {
			b.Report("node1", "dns", s.revision, s.err)
			e := b.Entries()[0]
			got := fmt.Sprintf("applied %d of %d, since %s, %d failures, error %q", e.AppliedRevision,
				e.AttemptedRevision, e.Since.Sub(start),
				e.Failures, e.Error)
			if got != s.want {
				t.Errorf("step %d: %s, want %s", i, got, s.want)
			}
			synctest.Sleep(time.Second)
		}
	})
}

func TestBoardSaysSinceWhenAComponentIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Board
		start := time.Now()
		behind := func(want string) {
			t.Helper()
			got := "no"
			if since := b.Entries()[0].BehindSince; !since.IsZero() {
				got = since.Sub(start).String()
			}
			if got != want {
				t.Errorf("behind since %s, want %s", got, want)
			}
			synctest.Sleep(time.Second)
		}
		b.SetLatestRevision(1)
		b.Report("node1", "dns", 1, nil)
		behind("no")
		b.SetLatestRevision(2)
		behind("1s")
		b.SetLatestRevision(4)
		behind("1s")
		b.Report("node1", "dns", 3, nil)
		behind("1s")
		b.Report("node1", "dns", 4, errors.New("no"))
		behind("1s")
		b.Report("node1", "dns", 4, nil)
		behind("no")
	})
}

func TestEntriesAreSortedCopies(t *testing.T) {
	var b Board
	for _, k := range [][2]string{{"node2", "dns"}, {"node1", "nftables"}, {"node1", "dns"}} {
		b.SetNote(k[0], k[1], "as reported")
	}
	b.Entries()[0].Note = "changed"
	var got []string
	for _, e := range b.Entries() {
		got = append(got, e.Node+" "+e.Component+" "+e.Note)
	}
	want := []string{"node1 dns as reported", "node1 nftables as reported", "node2 dns as reported"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWaitSeesEveryReport(t *testing.T) {
	var b Board
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for _, c := range []string{"dns", "nftables"} {
		b.Report("node1", c, 1, nil)
		wg.Go(func() {
			for r := range uint64(100) {
				b.Report("node1", c, r+1, nil)
			}
		})
	}
	if err := b.Wait(ctx, ReachedRevision(100)); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	cancel()
	if err := b.Wait(ctx, ReachedRevision(101)); !errors.Is(err, context.Canceled) {
		t.Errorf("Wait gave %v", err)
	}
	var empty Board
	if err := empty.Wait(ctx, ReachedRevision(0)); err == nil {
		t.Error("an empty board has reached nothing")
	}
}

func TestOnlyAReportOfTheNodeItselfIsAnAttempt(t *testing.T) {
	var b Board
	b.SetNote("node1", "corefile", "a directive has no effect")
	b.Report("", "ingress status", 1, nil)
	if NodeAttempted("node1")(b.Entries()) {
		t.Error("a note or the leader's report counts")
	}
	b.Report("node1", "nftables", 1, errors.New("no"))
	if !NodeAttempted("node1")(b.Entries()) {
		t.Error("a failed attempt does not count")
	}
}
