package heap

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"time"
)

// A busy program should collect once in calmCycle. For that, its garbage may grow to mostTimes its live heap, to
// mostRoom, and to 1/roomShare of the usable memory. It keeps that room through a pause of up to longestPause.
const (
	calmCycle = 4 * time.Second
	mostTimes = 6
	mostRoom  = 128 << 20
	roomShare = 16

	longestPause = 2 * time.Minute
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
	at                      time.Time     // of the last collection
	allocated, live, forced uint64        // then
	recent                  uint64        // about the bytes that were allocated in the calmCycle before it
	paused                  time.Duration // since the room was last used
}

// next gives up the room only by halves, because load comes in waves. An idle program returns its memory all the same,
// by collections that it forces.
//
// The load is an average over calmCycle. The time between two collections can be so short that any program looks busy,
// and room that it does not need spreads its lasting objects over more pages.
func (p *pacer) next(now time.Time, allocated, live, forced uint64) (percent int) {
	fresh, took := allocated-p.allocated, now.Sub(p.at)
	cycles := took.Seconds() / calmCycle.Seconds()
	p.recent = uint64(float64(p.recent)*max(1-cycles, 0) + float64(fresh)/max(cycles, 1))
	wanted, before := p.recent, live*uint64(p.percent)/100
	if p.paused += took; forced == p.forced || fresh > before/4 { // a wave that fits in the room causes no collection
		p.paused = 0
	}
	switch {
	case live > p.live+max(fresh, p.live)/8: // it reads objects, and the memory is needed for those
		wanted, p.recent = 0, 0
	case forced != p.forced && p.paused <= longestPause:
		wanted = max(wanted, before)
	default:
		wanted = max(wanted, before/2)
	}
	p.at, p.allocated, p.live, p.forced = now, allocated, live, forced
	p.percent = max(int(100*min(wanted, mostTimes*live, p.room)/max(live, 1)), usualPercent)
	return p.percent
}
