package http2

import (
	"time"

	"minato/internal/proxy/message"
)

// Protocol constants from RFC 9113, and its defaults for values that SETTINGS can change.
const (
	frameHeaderSize = 9
	maxFrameSize    = 16 << 10
	initialWindow   = 1<<16 - 1
	maxWindow       = 1<<31 - 1
	maxStreamID     = 1<<31 - 1
	headerTableSize = 4 << 10
)

// Per-connection limits.
const (
	// A header block has at most maxHeaderBlockSize bytes in maxHeaderFragments frames.
	maxHeaderBlockSize = 2 * message.MaxRequestHeaderBytes
	maxHeaderFragments = 128

	// maxPendingControlFrames is how many control frames may be queued before the server stops reading from the client.
	maxPendingControlFrames = 512

	// maxUnaccountedBytes limits the memory of streams that have not yet been charged to a memory budget. Each stream
	// counts as streamOverheadBytes plus its header and buffered body.
	maxUnaccountedBytes = 64 << 10
	streamOverheadBytes = 4 << 10

	// minUsefulWindow is the smallest window that counts as progress. A smaller one only forces many tiny DATA frames.
	minUsefulWindow = 64

	// handlerSlotTimeout is how long a new stream waits for the Handlers of closed streams to return. No frames are read
	// meanwhile.
	handlerSlotTimeout = time.Second
)

// An allowance starts with tokenBucketSize tokens, and refills to that level over time. A frame costs one token, and so
// does each setting in a SETTINGS frame.
const (
	tokenBucketSize     = 1000
	tokenRefillInterval = 10 * time.Millisecond // per token
)

// Requests and response data earn tokens for the frame allowance, because they make normal clients send control frames.
// Clients answer DATA with WINDOW_UPDATE for both stream and connection, some after every small read. gRPC clients also
// send PING to measure the bandwidth.
const (
	tokensPerRequest   = 8
	tokensPerDataFrame = 4
	bytesPerToken      = 256
)

// tokenBucket is a token bucket that limits control frames. Such frames are normal alongside requests, but a flood on
// their own. The zero value is a full bucket.
type tokenBucket struct {
	spent      int64 // negative when tokens were saved up, since a client may react to a whole window at once
	refilledAt time.Time
}

func (a *tokenBucket) addTokens(n int) { a.spent -= int64(n) }

// refundToken returns one spent token, but never saves up beyond a full bucket.
func (a *tokenBucket) refundToken() { a.spent = max(a.spent-1, 0) }

// spendTokens refills the bucket, takes n tokens, and returns by how many tokens it is overdrawn.
func (a *tokenBucket) spendTokens(n int) (overdrawn int64) {
	if a.spent <= 0 {
		a.refilledAt = time.Now()
	} else if refill := time.Since(a.refilledAt) / tokenRefillInterval; refill > 0 {
		a.spent = max(a.spent-int64(refill), 0)
		a.refilledAt = a.refilledAt.Add(refill * tokenRefillInterval)
	}

	a.spent += int64(n)
	return max(a.spent-tokenBucketSize, 0)
}
