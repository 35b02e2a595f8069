package http2

import (
	"time"

	"minato/internal/proxy/message"
)

// The values of RFC 9113 that hold until SETTINGS change them.
const (
	frameHead     = 9
	maxFrame      = 16 << 10
	initialWindow = 1<<16 - 1
	maxWindow     = 1<<31 - 1
	maxStreamID   = 1<<31 - 1
	headerTable   = 4 << 10
)

// The limits of one connection.
const (
	// A header block has at most maxBlock bytes in maxFragments frames.
	maxBlock     = 2 * message.MaxRequestHead
	maxFragments = 128

	// maxAnswers is how many control frames may wait for a client before no more of its frames are read.
	maxAnswers = 512

	// maxUnclaimed bounds the memory of the streams that no budget counts yet. A stream needs streamMemory beside its
	// header and its body.
	maxUnclaimed = 64 << 10
	streamMemory = 4 << 10

	// tinyWindow is the size below which a window only serves to make many frames of few bytes.
	tinyWindow = 64

	// placeTimeout is how long a new stream waits for the work of closed ones, while no other frames are read.
	placeTimeout = time.Second
)

// An allowance begins with burst, and time refills it to that level. Each setting of a SETTINGS frame counts as a
// frame, and as many as burst DATA frames may cross the reset of an upload for free.
const (
	burst      = 1000
	refillTime = 10 * time.Millisecond // for one
)

// What useful work adds to the allowance of frames. Clients answer DATA with WINDOW_UPDATE for the stream and the
// connection, some after each small read, and gRPC measures the path with PING.
const (
	earnedByRequest = 8
	earnedByFrame   = 4
	bytesPerEarned  = 256
)

// allowance limits something that is normal beside useful work, and a flood without it. The zero value is full.
type allowance struct {
	spent    int64 // negative: saved from work, since a client may react to a whole window at once
	refilled time.Time
}

func (a *allowance) earn(n int) { a.spent -= int64(n) }

// refund takes back one, and saves nothing.
func (a *allowance) refund() { a.spent = max(a.spent-1, 0) }

// spend returns by how much the allowance is overdrawn.
func (a *allowance) spend(n int) (overdrawn int64) {
	if a.spent <= 0 {
		a.refilled = time.Now()
	} else if refill := time.Since(a.refilled) / refillTime; refill > 0 {
		a.spent = max(a.spent-int64(refill), 0)
		a.refilled = a.refilled.Add(refill * refillTime)
	}
	a.spent += int64(n)
	return max(a.spent-burst, 0)
}
