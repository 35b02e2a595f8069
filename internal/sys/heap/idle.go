package heap

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// idleTime is a little less than the two minutes after which Go starts a collection itself. So an idle program collects
// hardly more often than without ReturnWhenIdle.
const idleTime = 100 * time.Second

// ReturnWhenIdle gives all free pages back to the system whenever the program has needed no collection for a while,
// until ctx ends. Go would keep a reserve that grows with the pages that an earlier burst has left partly used.
func ReturnWhenIdle(ctx context.Context) error {
	tick := time.NewTicker(idleTime)
	defer tick.Stop()
	for seen := collections(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			seen = returnIfIdle(seen)
		}
	}
}

// returnIfIdle takes and returns the number of collections. A single one since the last call is still idle.
func returnIfIdle(before uint64) (now uint64) {
	if collections() <= before+1 {
		debug.FreeOSMemory()
	}
	return collections()
}

func collections() uint64 {
	sample := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
