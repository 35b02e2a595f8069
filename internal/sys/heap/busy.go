package heap

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"time"
)

// A busy program should collect once in calmCycle. For that, its garbage may grow to mostTimes its live heap, to
// mostRoom, and to 1/roomShare of the usable memory.
const (
	calmCycle = 4 * time.Second
	mostTimes = 6
	mostRoom  = 128 << 20
	roomShare = 16
)

// MakeRoomWhenBusy lets garbage pile up higher while the program allocates fast, until ctx ends. It returns at once.
//
// Each request over HTTP/2 allocates memory, and requests are slow while the collector runs. So the fewer
// collections there are, the lower is the p99. It decides after each collection, and never wakes an idle program.
func MakeRoomWhenBusy(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	p := pacer{room: uint64(min(mostRoom, Usable()/roomShare)), at: time.Now(), percent: usualPercent}
	p.allocated, _ = readHeap()
	var watch func()
	watch = func() {
		runtime.AddCleanup(new(*byte), func(struct{}) { // the next collection frees the object
			if ctx.Err() != nil {
				debug.SetGCPercent(usualPercent)
				return
			}
			allocated, live := readHeap()
			roots := readMetric("/gc/scan/stack:bytes") + readMetric("/gc/scan/globals:bytes") // GOGC applies to them too
			forced := readMetric("/gc/cycles/forced:gc-cycles")
			debug.SetGCPercent(p.next(time.Now(), allocated, live+roots, forced))
			watch()
		}, struct{}{})
	}
	watch()
}

// pacer chooses GOGC for the next collection.
type pacer struct {
	room                    uint64
	percent                 int
	at                      time.Time // of the last collection
	allocated, live, forced uint64    // then
}

// next gives up the room only by halves, because load comes in waves. An idle program returns its memory all the same,
// by collections that it forces.
func (p *pacer) next(now time.Time, allocated, live, forced uint64) (percent int) {
	fresh, took := allocated-p.allocated, max(now.Sub(p.at), time.Millisecond)
	wanted := uint64(float64(fresh) * calmCycle.Seconds() / took.Seconds())
	before := live * uint64(p.percent) / 100
	switch {
	case live > p.live+fresh/8: // it reads objects, and the memory is needed for those
		wanted = 0
	case forced != p.forced:
		wanted = max(wanted, before)
	default:
		wanted = max(wanted, before/2)
	}
	p.at, p.allocated, p.live, p.forced = now, allocated, live, forced
	p.percent = max(int(100*min(wanted, mostTimes*live, p.room)/max(live, 1)), usualPercent)
	return p.percent
}
