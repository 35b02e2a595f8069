package http2

import (
	"bufio"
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

// conn is an HTTP/2 connection from a client.
type conn struct {
	server  *Server
	socket  net.Conn
	info    *message.Conn
	in      io.Reader
	decoder decoder
	framer  *h2.Framer // reads need no lock; writes need mu, and never fail because they only queue

	mu                sync.Mutex
	phase             phase
	shutdownTimer     *time.Timer // fires at the idle timeout, and at the drain timeout
	idleSince         time.Time
	shutdownScheduled bool

	streams           map[uint32]*stream // open streams by ID
	lastStreamID      uint32             // highest stream ID that the client has opened
	lastAcceptedID    uint32             // highest stream ID that is served; GOAWAY reports it
	lastResetID       uint32             // highest stream ID we reset; its frames may still be in flight
	activeHandlers    int                // running Handlers, including those of closed streams
	unaccountedBytes  int                // memory of streams that no memory budget covers yet
	handlersFullSince time.Time          // when all Handler slots were first found taken; zero once a stream gets one
	capacityFreed     sync.Cond          // signalled when activeHandlers or unaccountedBytes drops

	frameTokens, resetTokens tokenBucket
	expectedLateDataFrames   int // DATA frames that are exempt from the rate limit after we reset an upload
	receiveWindow            receiveWindow
	sendScheduler            sendScheduler
	out                      output
}

// phase is the stage of a connection's graceful shutdown.
type phase uint8

const (
	phaseServing   phase = iota
	phaseDraining        // GOAWAY was sent, but streams already in flight are still served
	phaseFinishing       // new streams are ignored
	phaseFinished        // nothing more is read
)

// A client has roundTripTimeout to answer a frame such as PING. If the frame may be stuck behind response data in the
// socket, the client has busyRoundTripTimeout.
const (
	roundTripTimeout     = time.Second
	busyRoundTripTimeout = 10 * time.Second
)

// minRequestPause is the shortest time without a new request that counts as a pause in which to send GOAWAY.
const minRequestPause = 100 * time.Millisecond

var errConnFinished = errors.New("the connection has served its last request")

// newConn sets up a connection and queues the server's initial SETTINGS and WINDOW_UPDATE frames.
func newConn(s *Server, socket net.Conn, info *message.Conn) *conn {
	c := &conn{
		server:        s,
		socket:        socket,
		info:          info,
		streams:       map[uint32]*stream{},
		idleSince:     time.Now(),
		receiveWindow: receiveWindow{available: s.Window.ConnectionBytes()},
		sendScheduler: sendScheduler{connWindow: initialWindow, initialStreamWindow: initialWindow},
	}

	c.capacityFreed.L = &c.mu
	c.decoder.init()
	c.out.init(socket, &c.mu, c.sendScheduler.wakeNextSender)
	c.in = socket
	if !info.TLS { // TLS already buffers
		c.in = bufio.NewReaderSize(socket, 2<<10)
	}

	c.framer = h2.NewFramer(&c.out, c.in)
	c.framer.SetMaxReadFrameSize(maxFrameSize)
	c.framer.SetReuseFrames()

	c.mu.Lock()
	defer c.mu.Unlock()

	c.shutdownTimer = time.AfterFunc(s.IdleTimeout, c.onTimer)
	_ = c.framer.WriteSettings(
		h2.Setting{ID: h2.SettingMaxConcurrentStreams, Val: message.MaxStreams},
		h2.Setting{ID: h2.SettingInitialWindowSize, Val: uint32(s.Window.StreamBytes)},
		h2.Setting{ID: h2.SettingMaxHeaderListSize, Val: message.MaxRequestHeaderBytes},
	)
	// Raise the connection's window (stream 0) with WINDOW_UPDATE, because SETTINGS affects only stream windows.
	c.sendWindowUpdate(0, c.receiveWindow.available-initialWindow)
	return c
}

// readLoop handles the client's frames until an error occurs, and returns that error. It returns nil after a panic.
func (c *conn) readLoop() error {
	defer c.server.logPanic()
	err := c.readPreface()
	for first := true; err == nil; first = false {
		err = c.readFrame(first)
	}
	return err
}

// readPreface checks the connection's TLS parameters and reads the client preface.
func (c *conn) readPreface() error {
	if session := c.info.Session; session != nil && isInadequateTLS(session) {
		return h2.ConnectionError(h2.ErrCodeInadequateSecurity)
	}

	c.setReadDeadline(time.Now().Add(c.server.ReadHeaderTimeout))
	preface := make([]byte, len(h2.ClientPreface))
	if _, err := io.ReadFull(c.in, preface); err != nil {
		return err
	}
	if string(preface) != h2.ClientPreface {
		return errProtocol
	}
	return nil
}

// isInadequateTLS reports whether HTTP/2 forbids the session's TLS version or cipher suite (RFC 9113, section 9.2).
func isInadequateTLS(session *message.TLSSession) bool {
	return session.Version < tls.VersionTLS12 || strings.Contains(tls.CipherSuiteName(session.CipherSuite), "_CBC_")
}

// readFrame reads and handles one frame, or one complete header block. The first frame must be SETTINGS. To slow the
// client down, it blocks while maxUnaccountedBytes or maxPendingControlFrames is exceeded.
func (c *conn) readFrame(first bool) error {
	head, err := c.framer.ReadFrameHeader()
	switch {
	case err != nil:
		return err
	case first && (head.Type != h2.FrameSettings || head.Flags.Has(h2.FlagSettingsAck)):
		return errProtocol
	case head.Type == h2.FrameHeaders:
		// Limit the time for the rest of the header block, so that a slow client cannot hold the connection.
		c.setReadDeadline(time.Now().Add(c.server.ReadHeaderTimeout))
	}

	// Read the payload without holding the lock. handleFrame deals with any error.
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
		return errConnFinished
	}
	if err := c.handleFrame(head, frame, err); err != nil {
		return err
	}

	for c.unaccountedBytes > maxUnaccountedBytes {
		c.capacityFreed.Wait()
	}
	return c.out.throttleControlFrames()
}

// setReadDeadline sets the socket's read deadline. On a finished connection it does nothing, because that would undo
// the expired deadline that stops the read loop.
func (c *conn) setReadDeadline(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase != phaseFinished {
		_ = c.socket.SetReadDeadline(t) // the next read reports any error
	}
}

// CloseWhenIdle implements wire.TrackedConn.
func (c *conn) CloseWhenIdle(bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scheduleShutdown()
}

// scheduleShutdown starts draining at the next pause between requests. It waits for a pause because Chromium fails a
// request if GOAWAY arrives while the request is being prepared.
//
// The wait is limited to roundTripTimeout. If the connection's first request arrives meanwhile, the limit starts again.
func (c *conn) scheduleShutdown() {
	if !c.shutdownScheduled {
		c.shutdownScheduled = true
		c.drainAtNextPause(roundTripTimeout)
	}
}

// drainAtNextPause starts draining once no stream has been opened for minRequestPause. It waits at most for the time
// given in remaining.
func (c *conn) drainAtNextPause(remaining time.Duration) {
	previousID := c.lastStreamID
	time.AfterFunc(minRequestPause, func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		if previousID == 0 && c.lastStreamID != 0 {
			remaining = roundTripTimeout // the first request has just arrived, so give the client more time
		}

		// The client pauses if it has opened no stream since the last check. It is not pausing if it has not sent any request
		// yet, or if its next request is waiting for a Handler slot.
		quiet := c.lastStreamID == previousID && previousID != 0 && c.handlersFullSince.IsZero()
		if quiet || remaining <= minRequestPause {
			c.startDraining()
		} else {
			c.drainAtNextPause(remaining - minRequestPause)
		}
	})
}

// drainPingData is the payload of the PING that follows the first GOAWAY. Once the client acknowledges it, no more new
// streams are in flight (RFC 9113, section 6.8).
const drainPingData = "farewell"

// startDraining warns the client with a GOAWAY that still allows all streams; sendFinalGoAway follows a round trip
// later. A single GOAWAY would refuse the requests in flight, and not every client retries those.
func (c *conn) startDraining() {
	if c.phase != phaseServing {
		return
	}

	c.phase = phaseDraining
	_ = c.framer.WriteGoAway(maxStreamID, h2.ErrCodeNo, nil)
	_ = c.framer.WritePing(false, [8]byte([]byte(drainPingData)))

	// If the PING is not acknowledged in time, onTimer sends the second GOAWAY. Allow longer if the PING may be queued
	// behind a current or recent response.
	c.shutdownTimer.Reset(roundTripTimeout)
	if c.activeHandlers > 0 || time.Since(c.idleSince) < busyRoundTripTimeout {
		c.shutdownTimer.Reset(busyRoundTripTimeout)
	}
}

// sendFinalGoAway tells the client that new streams are now ignored. The connection closes when its open streams end.
func (c *conn) sendFinalGoAway() {
	if c.phase < phaseFinishing {
		c.phase = phaseFinishing
		_ = c.framer.WriteGoAway(c.lastAcceptedID, h2.ErrCodeNo, nil)
		c.finishIfIdle()
	}
}

// finishIfIdle interrupts the read loop if the final GOAWAY was sent and no Handler is running.
func (c *conn) finishIfIdle() {
	if c.phase == phaseFinishing && c.activeHandlers == 0 {
		c.phase = phaseFinished
		_ = c.socket.SetReadDeadline(wire.ExpiredDeadline()) // an error ends the read too
	}
}

// onTimer handles the idle and drain timeouts. Requests do not reset the timer, so onTimer checks whether the
// connection has really been idle long enough.
func (c *conn) onTimer() {
	c.mu.Lock()
	defer c.mu.Unlock()

	remaining := c.server.IdleTimeout - time.Since(c.idleSince)
	switch {
	case c.phase != phaseServing: // the client has not acknowledged the PING from startDraining in time
		c.sendFinalGoAway()
	case c.activeHandlers > 0:
		c.shutdownTimer.Reset(c.server.IdleTimeout)
	case remaining > 0:
		c.shutdownTimer.Reset(remaining)
	default:
		c.startDraining()
	}
}

// close flushes and closes the connection after the read loop has ended, and waits for its Handlers to return.
func (c *conn) close(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.shutdownTimer.Stop()
	// If the connection did not end gracefully, abort its requests. Give the client roundTripTimeout to read the frames
	// that are still queued.
	if c.phase != phaseFinished {
		c.phase = phaseFinished
		forceClose := time.AfterFunc(roundTripTimeout, func() {
			_ = c.socket.SetWriteDeadline(wire.ExpiredDeadline()) // keeps Close from waiting for a blocked write
			c.socket.Close()
		})
		defer forceClose.Stop()
		c.abortStreams(cause)
	}

	// Send the remaining frames. Linger can take seconds, so it runs without the lock.
	err := c.out.flush(c.out.totalQueued, writeNow)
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

// abortStreams cancels all requests, and sends GOAWAY if cause is a protocol violation by the client.
func (c *conn) abortStreams(cause error) {
	for _, s := range c.streams {
		s.abort(io.ErrUnexpectedEOF)
	}

	// The Framer reports a frame that is too short for its type as io.ErrUnexpectedEOF.
	code, isViolation := errors.AsType[h2.ConnectionError](cause)
	if errors.Is(cause, h2.ErrFrameTooLarge) || cause == io.ErrUnexpectedEOF {
		code = h2.ConnectionError(h2.ErrCodeFrameSize)
		isViolation = true
	}
	if isViolation && cause != io.ErrUnexpectedEOF { // may be a mere disconnect, so do not count it
		c.server.Rejections.Inc(message.BadFrame)
	}

	if isViolation {
		_ = c.framer.WriteGoAway(c.lastAcceptedID, h2.ErrCode(code), nil)
		c.server.Log.Debug("ingress: connection closed", "client", c.info.Peer,
			"error", errors.Join(cause, c.framer.ErrorDetail()))
	}
}
