package heap

import (
	"context"
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

func TestOnlyABusyProgramGetsMoreRoom(t *testing.T) {
	const MB = 1 << 20
	for _, c := range []struct {
		name                          string
		room, before, live, perSecond uint64
		want                          int
	}{
		{"an idle one", 128, 40, 40, 1, 100},
		{"room for four seconds", 128, 40, 40, 20, 200},
		{"a small heap stays small", 128, 10, 10, 50, 600},
		{"a large one gets the most", 128, 40, 40, 50, 320},
		{"a tight limit of memory", 16, 40, 40, 50, 100},
		{"one that reads many objects", 128, 20, 40, 50, 100},
	} {
		p := pacer{room: c.room * MB, live: c.before * MB, percent: usualPercent, recent: 4 * c.perSecond * MB}
		if got := p.next(p.at.Add(time.Second), c.perSecond*MB, c.live*MB, 0); got != c.want {
			t.Errorf("%s: GOGC is %d, want %d", c.name, got, c.want)
		}
	}
}

func TestTheRoomOutlastsAPauseButNotALowLoad(t *testing.T) {
	const live = 20 << 20
	p := pacer{room: mostRoom, live: live, percent: 400}
	for i, want := range []int{400, 400, 200, 100, 100} { // the first two collections are forced
		if got := p.next(p.at.Add(time.Minute), p.allocated+live, live, uint64(min(i+1, 2))); got != want {
			t.Errorf("after collection %d, GOGC is %d, want %d", i, got, want)
		}
	}
}

func TestTheRoomEndsInALongPause(t *testing.T) {
	const live = 20 << 20
	p := pacer{room: mostRoom, live: live, percent: 400}
	for i, want := range []int{400, 200, 100, 100} {
		if got := p.next(p.at.Add(longestWait), p.allocated+live/10, live, p.forced+1); got != want {
			t.Errorf("after forced collection %d, GOGC is %d, want %d", i, got, want)
		}
	}
}

func TestTheRoomAfterASeriesOfCollections(t *testing.T) {
	const KB, MB = 1 << 10, 1 << 20
	type collection struct {
		after               time.Duration
		fresh, kept, forced uint64
	}
	wave, idle := collection{time.Minute, 80 * MB, 0, 1}, collection{longestWait, MB, 0, 1}
	for _, c := range []struct {
		name        string
		collections []collection
		from, want  int
	}{
		{"waves that fit in it", []collection{wave, wave, wave, wave}, 600, 600},
		{"two short pauses", []collection{idle, {calmCycle, 120 * MB, 0, 0}, idle}, 600, 600},
		{"a new connection in a pause", []collection{idle, {time.Millisecond, 40 * KB, 20 * KB, 1}}, 600, 600},
		{"reading objects is no load", []collection{{time.Second, 80 * MB, 20 * MB, 0}, {time.Second, MB, 0, 1}}, 400, 100},
		{"slow allocation is no load", []collection{wave}, 100, 100},
	} {
		p := pacer{room: mostRoom, live: 20 * MB, percent: c.from}
		for _, gc := range c.collections {
			p.next(p.at.Add(gc.after), p.allocated+gc.fresh, p.live+gc.kept, p.forced+gc.forced)
		}
		if p.percent != c.want {
			t.Errorf("%s: GOGC is %d, want %d", c.name, p.percent, c.want)
		}
	}
}

func TestCollectionsInQuickSuccessionAreNoLoad(t *testing.T) {
	const live = 6 << 20
	for _, c := range []struct {
		name          string
		after         time.Duration
		fresh, forced uint64
	}{
		{"the second of two forced ones", 5 * time.Millisecond, 100 << 10, 1},
		{"a short burst", 200 * time.Millisecond, live, 0},
		{"a clock that has not moved", 0, 100 << 10, 1},
	} {
		p := pacer{room: mostRoom, live: live, percent: usualPercent}
		if got := p.next(p.at.Add(c.after), c.fresh, live, c.forced); got != usualPercent {
			t.Errorf("%s: GOGC is %d", c.name, got)
		}
	}
}

func TestASuddenLoadGetsAllRoomWithinFourCollections(t *testing.T) {
	const live, perSecond = 10 << 20, 100 << 20
	p := pacer{room: mostRoom, live: live, percent: usualPercent}
	for range 4 {
		fresh := live * uint64(p.percent) / 100
		p.next(p.at.Add(time.Duration(fresh)*time.Second/perSecond), p.allocated+fresh, live, 0)
	}
	if p.percent != 100*mostTimes {
		t.Errorf("GOGC is %d", p.percent)
	}
}

var garbage []byte

func TestTheRoomFollowsCollectionsUntilTheEnd(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(usualPercent))
	ctx, cancel := context.WithCancel(t.Context())
	MakeRoomWhenBusy(ctx)
	await := func(more bool) {
		for deadline := time.Now().Add(time.Minute); percent() > usualPercent != more; runtime.GC() {
			if garbage = make([]byte, 1<<20); time.Now().After(deadline) {
				t.Fatalf("GOGC stays %d", percent())
			}
		}
	}
	await(true)
	cancel()
	await(false)
}
