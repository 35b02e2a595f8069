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
	about   *message.Conn
	in      io.Reader
	decoder decoder
	framer  *h2.Framer // reads without the mutex, and writes to out with it, which never fails

	mu        sync.Mutex
	phase     phase
	timer     *time.Timer // ends the phases serving and leaving
	idleSince time.Time
	dismissed bool

	streams   map[uint32]*stream // those that are not closed
	lastID    uint32             // of a stream that the client has begun
	lastTaken uint32             // the same, before the phase finishing
	lastReset uint32             // the highest stream for which frames may cross a reset
	working   int                // streams whose Handler has not returned, closed or not
	unclaimed int                // see maxUnclaimed
	fullSince time.Time          // see awaitPlace
	relieved  sync.Cond          // working or unclaimed has fallen

	frames, resets allowance
	crossing       int // frames of DATA that may still cross the reset of an upload, and cost nothing
	inflow         inflow
	outflow        outflow
	out            output
}

// phase says how near a connection is to its end.
type phase uint8

const (
	serving   phase = iota
	leaving         // the client is told to begin no more streams, but those on their way are served
	finishing       // new streams are ignored
	finished        // nothing more is read
)

// A client has the time roundTrip to react, and busyRoundTrip if responses may be ahead in the socket.
const (
	roundTrip     = time.Second
	busyRoundTrip = 10 * time.Second
)

// pause is how long a client has begun no request when it counts as quiet.
const pause = 100 * time.Millisecond

var errFinished = errors.New("the connection has served its last request")

func newConn(s *Server, socket net.Conn, about *message.Conn) *conn {
	c := &conn{
		server:    s,
		socket:    socket,
		about:     about,
		streams:   map[uint32]*stream{},
		idleSince: time.Now(),
		inflow:    inflow{left: s.Window.ConnectionBytes()},
		outflow:   outflow{window: initialWindow, initial: initialWindow},
	}

	c.relieved.L = &c.mu
	c.decoder.init()
	c.out.init(socket, &c.mu, c.outflow.wake)
	c.in = socket
	if !about.TLS { // TLS has a buffer
		c.in = bufio.NewReaderSize(socket, 2<<10)
	}

	c.framer = h2.NewFramer(&c.out, c.in)
	c.framer.SetMaxReadFrameSize(maxFrame)
	c.framer.SetReuseFrames()

	c.mu.Lock()
	defer c.mu.Unlock()

	c.timer = time.AfterFunc(s.IdleTimeout, c.expire)
	_ = c.framer.WriteSettings(h2.Setting{ID: h2.SettingMaxConcurrentStreams, Val: message.MaxStreams},
		h2.Setting{ID: h2.SettingInitialWindowSize, Val: uint32(s.Window.StreamBytes)},
		h2.Setting{ID: h2.SettingMaxHeaderListSize, Val: message.MaxRequestHead})
	c.widen(0, c.inflow.left-initialWindow)
	return c
}

// read takes the client's frames, and returns why there are no more; nil after a panic.
func (c *conn) read() error {
	defer c.server.logPanic()
	err := c.readPreface()
	for first := true; err == nil; first = false {
		err = c.readFrame(first)
	}
	return err
}

func (c *conn) readPreface() error {
	if s := c.about.Session; s != nil &&
		(s.Version < tls.VersionTLS12 || strings.Contains(tls.CipherSuiteName(s.CipherSuite), "_CBC_")) { // section 9.2
		return h2.ConnectionError(h2.ErrCodeInadequateSecurity)
	}
	c.setDeadline(time.Now().Add(c.server.ReadHeaderTimeout))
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
		c.setDeadline(time.Now().Add(c.server.ReadHeaderTimeout))
	}

	frame, err := c.framer.ReadFrameForHeader(head)
	if begin, ok := frame.(*h2.HeadersFrame); ok {
		defer c.decoder.reset()
		frame, err = c.decoder.read(begin, c.framer)
	}
	if first || head.Type == h2.FrameHeaders {
		c.setDeadline(time.Time{})
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.phase == finished {
		return errFinished
	}
	if err := c.receive(head, frame, err); err != nil {
		return err
	}

	for c.unclaimed > maxUnclaimed {
		c.relieved.Wait()
	}
	return c.out.limitAnswers()
}

// setDeadline bounds the reads, but never undoes finishIfIdle.
func (c *conn) setDeadline(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase != finished {
		_ = c.socket.SetReadDeadline(t) // an error shows in the read
	}
}

// CloseWhenIdle is for wire.TrackedConn.
func (c *conn) CloseWhenIdle(bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dismiss()
}

// dismiss leaves in a pause between requests, because Chromium fails a request that it prepares just when GOAWAY
// arrives. A client that makes no pause, or no first request, gets the time roundTrip.
func (c *conn) dismiss() {
	if !c.dismissed {
		c.dismissed = true
		c.awaitPause(roundTrip)
	}
}

func (c *conn) awaitPause(left time.Duration) {
	before := c.lastID
	time.AfterFunc(pause, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if left <= pause || (c.lastID == before && before != 0 && c.fullSince.IsZero()) {
			c.leave()
		} else {
			c.awaitPause(left - pause)
		}
	})
}

// leavePing follows the first GOAWAY. After its answer, no more streams are on their way (section 6.8).
const leavePing = "farewell"

// leave ends the connection in two steps, because not every client repeats a request that GOAWAY has excluded.
func (c *conn) leave() {
	if c.phase == serving {
		c.phase = leaving
		_ = c.framer.WriteGoAway(maxStreamID, h2.ErrCodeNo, nil)
		_ = c.framer.WritePing(false, [8]byte([]byte(leavePing)))
		c.timer.Reset(roundTrip)
		if c.working > 0 || time.Since(c.idleSince) < busyRoundTrip {
			c.timer.Reset(busyRoundTrip)
		}
	}
}

// finish takes no more streams, and ends the connection after those that it has.
func (c *conn) finish() {
	if c.phase < finishing {
		c.phase = finishing
		_ = c.framer.WriteGoAway(c.lastTaken, h2.ErrCodeNo, nil)
		c.finishIfIdle()
	}
}

func (c *conn) finishIfIdle() {
	if c.phase == finishing && c.working == 0 {
		c.phase = finished
		_ = c.socket.SetReadDeadline(wire.ExpiredDeadline()) // an error ends the read too
	}
}

// expire is called by the timer, which requests do not touch.
func (c *conn) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch left := c.server.IdleTimeout - time.Since(c.idleSince); {
	case c.phase != serving:
		c.finish()
	case c.working > 0:
		c.timer.Reset(c.server.IdleTimeout)
	case left > 0:
		c.timer.Reset(left)
	default:
		c.leave()
	}
}

// close ends the connection after the last read, and waits for its requests.
func (c *conn) close(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.timer.Stop()
	if c.phase != finished {
		c.phase = finished
		defer time.AfterFunc(roundTrip, func() {
			_ = c.socket.SetWriteDeadline(wire.ExpiredDeadline()) // or the alert of TLS waits for a blocked write
			c.socket.Close()
		}).Stop()
		c.abort(cause)
	}

	err := c.out.flush(c.out.queued, false)
	c.mu.Unlock()
	if err == nil {
		wire.Linger(c.socket)
	}

	c.socket.Close()
	c.mu.Lock()
	for c.working > 0 {
		c.relieved.Wait()
	}
}

// abort cancels all requests, and tells the client if it has broken a rule.
func (c *conn) abort(cause error) {
	for _, s := range c.streams {
		s.abort(io.ErrUnexpectedEOF)
	}

	code, broken := errors.AsType[h2.ConnectionError](cause)
	if errors.Is(cause, h2.ErrFrameTooLarge) || cause == io.ErrUnexpectedEOF { // the Framer's error for a short frame
		code = h2.ConnectionError(h2.ErrCodeFrameSize)
		broken = true
	}
	if broken && cause != io.ErrUnexpectedEOF { // which is also how a client goes away
		c.server.Rejections.Inc(message.BadFrame)
	}

	if broken {
		_ = c.framer.WriteGoAway(c.lastTaken, h2.ErrCode(code), nil)
		c.server.Log.Debug("ingress: connection closed", "client", c.about.Peer,
			"error", errors.Join(cause, c.framer.ErrorDetail()))
	}
}
