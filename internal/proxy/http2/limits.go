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

	// maxUnaccountedBytes limits the memory of a connection's new requests, until their Handlers charge them to the
	// proxy's memory budget. Each request counts as streamOverheadBytes plus its header and buffered body.
	maxUnaccountedBytes = 64 << 10
	streamOverheadBytes = 4 << 10

	// minUsefulWindow is the smallest send window that earns the client rate limit tokens. Smaller windows only force the
	// server to send many tiny DATA frames.
	minUsefulWindow = 64

	// handlerSlotTimeout is how long a new request waits if the connection already runs the maximum number of Handlers. No
	// frames are read meanwhile.
	handlerSlotTimeout = time.Second
)

// A tokenBucket starts with tokenBucketSize tokens, and refills over time. Each control frame from the client costs one
// token, and so does each setting in a SETTINGS frame.
const (
	tokenBucketSize     = 1000
	tokenRefillInterval = 10 * time.Millisecond // per token
)

// A client earns extra tokens for each request and for the response data that it receives. It needs them, because
// normal clients answer DATA with WINDOW_UPDATE frames, some after every small read. gRPC clients also send PING to
// measure the bandwidth.
const (
	tokensPerRequest   = 8
	tokensPerDataFrame = 4
	bytesPerToken      = 256
)

// tokenBucket limits the rate of a client's control frames or stream resets, to stop floods. The zero value is a full
// bucket.
type tokenBucket struct {
	spent      int64 // negative if the client has earned extra tokens; it may need many at once
	refilledAt time.Time
}

func (a *tokenBucket) addTokens(n int) { a.spent -= int64(n) }

// refundToken gives one spent token back. Unlike addTokens, it leaves the bucket at most full.
func (a *tokenBucket) refundToken() { a.spent = max(a.spent-1, 0) }

// spendTokens refills the bucket and takes n tokens. It returns how many tokens were missing, or 0.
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
