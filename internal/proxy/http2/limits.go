package http2

import (
	"time"

	"minato/internal/proxy/message"
)

// The values of RFC 9113 that hold until SETTINGS change them.
const (
	frameHeaderSize = 9
	maxFrameSize    = 16 << 10
	initialWindow   = 1<<16 - 1
	maxWindow       = 1<<31 - 1
	maxStreamID     = 1<<31 - 1
	headerTableSize = 4 << 10
)

// The limits of one connection.
const (
	// A header block has at most maxHeaderBlockSize bytes in maxHeaderFragments frames.
	maxHeaderBlockSize = 2 * message.MaxRequestHead
	maxHeaderFragments = 128

	// maxPendingControlFrames is how many control frames may wait for a client before no more of its frames are read.
	maxPendingControlFrames = 512

	// maxUnaccountedBytes bounds the memory of the streams that no budget counts yet. A stream needs streamOverheadBytes beside its
	// header and its body.
	maxUnaccountedBytes = 64 << 10
	streamOverheadBytes = 4 << 10

	// minUsefulWindow is the size below which a window only serves to make many frames of few bytes.
	minUsefulWindow = 64

	// handlerSlotTimeout is how long a new stream waits for the work of closed ones, while no other frames are read.
	handlerSlotTimeout = time.Second
)

// An allowance begins with burst, and time refills it to that level. Each setting of a SETTINGS frame counts as a
// frame, and as many as burst DATA frames may cross the reset of an upload for free.
const (
	allowanceBurst = 1000
	refillInterval = 10 * time.Millisecond // for one
)

// What useful work adds to the allowance of frames. Clients answer DATA with WINDOW_UPDATE for the stream and the
// connection, some after each small read, and gRPC measures the path with PING.
const (
	tokensPerRequest   = 8
	tokensPerDataFrame = 4
	bytesPerToken      = 256
)

// allowance limits something that is normal beside useful work, and a flood without it. The zero value is full.
type allowance struct {
	spent      int64 // negative: saved from work, since a client may react to a whole window at once
	refilledAt time.Time
}

func (a *allowance) addTokens(n int) { a.spent -= int64(n) }

// refundToken takes back one, and saves nothing.
func (a *allowance) refundToken() { a.spent = max(a.spent-1, 0) }

// spendTokens returns by how much the allowance is overdrawn.
func (a *allowance) spendTokens(n int) (overdrawn int64) {
	if a.spent <= 0 {
		a.refilledAt = time.Now()
	} else if refill := time.Since(a.refilledAt) / refillInterval; refill > 0 {
		a.spent = max(a.spent-int64(refill), 0)
		a.refilledAt = a.refilledAt.Add(refill * refillInterval)
	}
	a.spent += int64(n)
	return max(a.spent-allowanceBurst, 0)
}
