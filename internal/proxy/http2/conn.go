package http2

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// conn is the connection of a client.
type conn struct {
	server  *Server
	socket  net.Conn
	info    *message.Conn
	in      io.Reader
	decoder decoder
	framer  *h2.Framer // reads without the mutex, and writes to out with it, which never fails

	mu                sync.Mutex
	phase             phase
	timer             *time.Timer // ends the phases serving and leaving
	idleSince         time.Time
	shutdownScheduled bool

	streams          map[uint32]*stream // those that are not closed
	lastStreamID     uint32             // of a stream that the client has begun
	lastAcceptedID   uint32             // the same, before the phase finishing
	lastResetID      uint32             // the highest stream for which frames may cross a reset
	activeHandlers   int                // streams whose Handler has not returned, closed or not
	unaccountedBytes int                // see maxUnaccountedBytes
	fullSince        time.Time          // see acquireHandlerSlot
	capacityFreed    sync.Cond          // working or unclaimed has fallen

	frameAllowance, resetAllowance allowance
	freeDataFrames                 int // frames of DATA that may still cross the reset of an upload, and cost nothing
	inflow                         inflow
	outflow                        outflow
	out                            output
}

// phase says how near a connection is to its end.
type phase uint8

const (
	phaseServing   phase = iota
	phaseDraining        // the client is told to begin no more streams, but those on their way are served
	phaseFinishing       // new streams are ignored
	phaseFinished        // nothing more is read
)

// A client has the time roundTripTimeout to react, and busyRoundTripTimeout if responses may be ahead in the socket.
const (
	roundTripTimeout     = time.Second
	busyRoundTripTimeout = 10 * time.Second
)

// quietInterval is how long a client has begun no request when it counts as quiet.
const quietInterval = 100 * time.Millisecond

var errFinished = errors.New("the connection has served its last request")

func newConn(s *Server, socket net.Conn, info *message.Conn) *conn {
	c := &conn{
		server:    s,
		socket:    socket,
		info:      info,
		streams:   map[uint32]*stream{},
		idleSince: time.Now(),
		inflow:    inflow{available: s.Window.ConnectionBytes()},
		outflow:   outflow{window: initialWindow, initialStreamWindow: initialWindow},
	}

	c.capacityFreed.L = &c.mu
	c.decoder.init()
	c.out.init(socket, &c.mu, c.outflow.wakeNextSender)
	c.in = socket
	if !info.TLS { // TLS has a buffer
		c.in = bufio.NewReaderSize(socket, 2<<10)
	}

	c.framer = h2.NewFramer(&c.out, c.in)
	c.framer.SetMaxReadFrameSize(maxFrameSize)
	c.framer.SetReuseFrames()

	c.mu.Lock()
	defer c.mu.Unlock()

	c.timer = time.AfterFunc(s.IdleTimeout, c.onTimer)
	_ = c.framer.WriteSettings(h2.Setting{ID: h2.SettingMaxConcurrentStreams, Val: message.MaxStreams},
		h2.Setting{ID: h2.SettingInitialWindowSize, Val: uint32(s.Window.StreamBytes)},
		h2.Setting{ID: h2.SettingMaxHeaderListSize, Val: message.MaxRequestHead})
	c.sendWindowUpdate(0, c.inflow.available-initialWindow)
	return c
}

// readLoop takes the client's frames, and returns why there are no more; nil after a panic.
func (c *conn) readLoop() error {
	defer c.server.logPanic()
	err := c.readPreface()
	for first := true; err == nil; first = false {
		err = c.readFrame(first)
	}
	return err
}

func (c *conn) readPreface() error {
	if s := c.info.Session; s != nil &&
		(s.Version < tls.VersionTLS12 || strings.Contains(tls.CipherSuiteName(s.CipherSuite), "_CBC_")) { // section 9.2
		return h2.ConnectionError(h2.ErrCodeInadequateSecurity)
	}
	c.setReadDeadline(time.Now().Add(c.server.ReadHeaderTimeout))
	preface := make([]byte, len(h2.ClientPreface))
	if _, err := io.ReadFull(c.in, preface); err != nil || string(preface) != h2.ClientPreface {
		return cmp.Or[error](err, errProtocol)
	}
	return nil
}

func (c *conn) readFrame(first bool) error {
	head, err := c.framer.ReadFrameHeader()
	switch {
	case err != nil:
		return err
	case first && (head.Type != h2.FrameSettings || head.Flags.Has(h2.FlagSettingsAck)):
		return errProtocol
	case head.Type == h2.FrameHeaders:
		c.setReadDeadline(time.Now().Add(c.server.ReadHeaderTimeout))
	}

	frame, err := c.framer.ReadFrameForHeader(head)
	if headers, ok := frame.(*h2.HeadersFrame); ok {
		defer c.decoder.reset()
		frame, err = c.decoder.readHeaderBlock(headers, c.framer)
	}
	if first || head.Type == h2.FrameHeaders {
		c.setReadDeadline(time.Time{})
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.phase == phaseFinished {
		return errFinished
	}
	if err := c.handleFrame(head, frame, err); err != nil {
		return err
	}

	for c.unaccountedBytes > maxUnaccountedBytes {
		c.capacityFreed.Wait()
	}
	return c.out.throttleControlFrames()
}

// setReadDeadline bounds the reads, but never undoes finishIfIdle.
func (c *conn) setReadDeadline(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase != phaseFinished {
		_ = c.socket.SetReadDeadline(t) // an error shows in the read
	}
}

// CloseWhenIdle is for wire.TrackedConn.
func (c *conn) CloseWhenIdle(bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scheduleShutdown()
}

// scheduleShutdown leaves in a pause between requests, because Chromium fails a request that it prepares just when GOAWAY
// arrives. A client that makes no pause, or no first request, gets the time roundTripTimeout.
func (c *conn) scheduleShutdown() {
	if !c.shutdownScheduled {
		c.shutdownScheduled = true
		c.drainWhenQuiet(roundTripTimeout)
	}
}

func (c *conn) drainWhenQuiet(remaining time.Duration) {
	previousID := c.lastStreamID
	time.AfterFunc(quietInterval, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if remaining <= quietInterval || (c.lastStreamID == previousID && previousID != 0 && c.fullSince.IsZero()) {
			c.startDraining()
		} else {
			c.drainWhenQuiet(remaining - quietInterval)
		}
	})
}

// drainPingData follows the first GOAWAY. After its answer, no more streams are on their way (section 6.8).
const drainPingData = "farewell"

// startDraining ends the connection in two steps, because not every client repeats a request that GOAWAY has excluded.
func (c *conn) startDraining() {
	if c.phase == phaseServing {
		c.phase = phaseDraining
		_ = c.framer.WriteGoAway(maxStreamID, h2.ErrCodeNo, nil)
		_ = c.framer.WritePing(false, [8]byte([]byte(drainPingData)))
		c.timer.Reset(roundTripTimeout)
		if c.activeHandlers > 0 || time.Since(c.idleSince) < busyRoundTripTimeout {
			c.timer.Reset(busyRoundTripTimeout)
		}
	}
}

// stopAccepting takes no more streams, and ends the connection after those that it has.
func (c *conn) stopAccepting() {
	if c.phase < phaseFinishing {
		c.phase = phaseFinishing
		_ = c.framer.WriteGoAway(c.lastAcceptedID, h2.ErrCodeNo, nil)
		c.finishIfIdle()
	}
}

func (c *conn) finishIfIdle() {
	if c.phase == phaseFinishing && c.activeHandlers == 0 {
		c.phase = phaseFinished
		_ = c.socket.SetReadDeadline(wire.ExpiredDeadline()) // an error ends the read too
	}
}

// onTimer is called by the timer, which requests do not touch.
func (c *conn) onTimer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch left := c.server.IdleTimeout - time.Since(c.idleSince); {
	case c.phase != phaseServing:
		c.stopAccepting()
	case c.activeHandlers > 0:
		c.timer.Reset(c.server.IdleTimeout)
	case left > 0:
		c.timer.Reset(left)
	default:
		c.startDraining()
	}
}

// close ends the connection after the last read, and waits for its requests.
func (c *conn) close(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.timer.Stop()
	if c.phase != phaseFinished {
		c.phase = phaseFinished
		defer time.AfterFunc(roundTripTimeout, func() {
			_ = c.socket.SetWriteDeadline(wire.ExpiredDeadline()) // or the alert of TLS waits for a blocked write
			c.socket.Close()
		}).Stop()
		c.abortStreams(cause)
	}

	err := c.out.flush(c.out.queued, false)
	c.mu.Unlock()
	if err == nil {
		wire.Linger(c.socket)
	}

	c.socket.Close()
	c.mu.Lock()
	for c.activeHandlers > 0 {
		c.capacityFreed.Wait()
	}
}

// abortStreams cancels all requests, and tells the client if it has broken a rule.
func (c *conn) abortStreams(cause error) {
	for _, s := range c.streams {
		s.abort(io.ErrUnexpectedEOF)
	}

	code, isViolation := errors.AsType[h2.ConnectionError](cause)
	if errors.Is(cause, h2.ErrFrameTooLarge) || cause == io.ErrUnexpectedEOF { // the Framer's error for a short frame
		code = h2.ConnectionError(h2.ErrCodeFrameSize)
		isViolation = true
	}
	if isViolation && cause != io.ErrUnexpectedEOF { // which is also how a client goes away
		c.server.Rejections.Inc(message.BadFrame)
	}

	if isViolation {
		_ = c.framer.WriteGoAway(c.lastAcceptedID, h2.ErrCode(code), nil)
		c.server.Log.Debug("ingress: connection closed", "client", c.info.Peer,
			"error", errors.Join(cause, c.framer.ErrorDetail()))
	}
}
