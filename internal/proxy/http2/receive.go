package http2

import (
	"cmp"
	"errors"
	"io"
	"net/http"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
)

// These errors end a connection.
const (
	errProtocol    = h2.ConnectionError(h2.ErrCodeProtocol)
	errFlowControl = h2.ConnectionError(h2.ErrCodeFlowControl)
	errFlood       = h2.ConnectionError(h2.ErrCodeEnhanceYourCalm)
)

// receive acts on the result of the Framer. As all functions in this file, it needs the mutex, and returns only errors
// that end the connection.
func (c *conn) receive(head h2.FrameHeader, frame h2.Frame, err error) error {
	switch broken, ofStream := errors.AsType[h2.StreamError](err); {
	case ofStream && head.Type == h2.FrameHeaders: // later blocks would be decoded with the wrong table
		return errProtocol
	case ofStream:
		return c.refuse(head.StreamID, broken.Code, nil)
	case err != nil:
		return err
	}

	switch f := frame.(type) {
	case *h2.MetaHeadersFrame:
		return c.receiveHeaders(f)
	case *h2.DataFrame:
		return c.receiveData(f)
	case *h2.RSTStreamFrame:
		return c.receiveReset(f)
	case *h2.SettingsFrame:
		return c.receiveSettings(f)
	case *h2.WindowUpdateFrame:
		err = c.receiveWindowUpdate(f)
	case *h2.PingFrame:
		if !f.IsAck() {
			_ = c.framer.WritePing(true, f.Data)
		} else if c.phase == leaving && string(f.Data[:]) == leavePing {
			c.finish()
		}
	case *h2.PriorityFrame: // has no effect: streams take turns
		if f.StreamDep == f.StreamID {
			err = c.refuse(f.StreamID, h2.ErrCodeProtocol, errDependency)
		}
	case *h2.GoAwayFrame:
		c.leave()
	case *h2.PushPromiseFrame:
		err = errProtocol
	}

	if err != nil {
		return err
	}
	return c.spend(&c.frames, 1)
}

// spend first only asks a client to use a new connection, so that one that is merely unusual loses no request.
func (c *conn) spend(from *allowance, n int) error {
	switch overdrawn := from.spend(n); {
	case overdrawn > burst:
		return errFlood
	case overdrawn > 0:
		c.leave()
	}
	return nil
}

// unused reports whether a stream has never been opened, which RFC 9113 calls idle.
func (c *conn) unused(id uint32) bool { return id > c.lastID || id%2 == 0 }

// refuse resets a stream on which the client has broken a rule. cause may be nil.
func (c *conn) refuse(id uint32, code h2.ErrCode, cause error) error {
	switch s := c.streams[id]; {
	case c.unused(id):
		return errProtocol
	case s != nil:
		s.reset(code, message.ErrAmbiguousFraming)
	case id > c.lastReset && id <= c.lastTaken:
		c.sendReset(id, code)
	}
	if code == h2.ErrCodeProtocol {
		c.server.Rejections.Inc(faultOf(cause))
	}
	c.server.Log.Debug("ingress: stream refused", "client", c.about.Peer, "code", code, "error", cause)
	return c.spend(&c.resets, 1)
}

func (c *conn) sendReset(id uint32, code h2.ErrCode) {
	c.lastReset = max(c.lastReset, id)
	_ = c.framer.WriteRSTStream(id, code)
}

// begin reports whether a header block opens a stream, and records that.
func (c *conn) begin(id uint32) bool {
	if id <= c.lastID || id%2 == 0 {
		return false
	}
	c.lastID = id
	if c.phase < finishing {
		c.lastTaken = id
	}
	return true
}

func (c *conn) receiveHeaders(f *h2.MetaHeadersFrame) error {
	id := f.StreamID
	switch {
	case !c.begin(id):
		return c.receiveTrailer(f)
	case id > c.lastTaken:
		return c.spend(&c.resets, 1)
	case len(c.streams) == message.MaxStreams:
		return c.refuse(id, h2.ErrCodeRefusedStream, nil)
	case f.Truncated || len(f.RegularFields()) > message.MaxHeaderFields:
		c.server.Rejections.Inc(message.HeaderTooLarge)
		c.out.head(id, http.StatusRequestHeaderFieldsTooLarge, nil, 0, true)
		c.out.flushSoon()
		if !f.StreamEnded() {
			c.sendReset(id, h2.ErrCodeNo)
		}
		return c.spend(&c.resets, 1)
	}

	s := streams.Get().(*stream)
	s.conn = c
	s.id = id
	if err := readRequest(&s.request, f); err != nil {
		return c.refuse(id, h2.ErrCodeProtocol, err)
	}

	c.frames.earn(earnedByRequest)
	if c.server.conns.Draining() {
		c.dismiss()
	}
	if !c.awaitPlace() {
		return c.refuse(id, h2.ErrCodeRefusedStream, nil)
	}

	s.start(f.StreamEnded())
	return nil
}

// receiveTrailer drops the fields, as nginx does.
func (c *conn) receiveTrailer(f *h2.MetaHeadersFrame) error {
	s := c.streams[f.StreamID]
	switch err := checkTrailer(f); {
	case s == nil && len(f.PseudoFields()) > 0: // a new request must have a new number
		return errProtocol
	case s == nil || s.upload.complete():
		return c.refuse(f.StreamID, h2.ErrCodeStreamClosed, nil)
	case err != nil:
		return c.refuse(s.id, h2.ErrCodeProtocol, err)
	case !s.upload.add(nil, true):
		return c.refuse(s.id, h2.ErrCodeProtocol, errLength)
	}
	return nil
}

func (c *conn) receiveData(f *h2.DataFrame) error {
	id, size, content := f.StreamID, int64(f.Length), f.Data()
	if c.unused(id) {
		return errProtocol
	}
	if !c.inflow.take(size) {
		return errFlowControl
	}

	var err error
	switch s := c.streams[id]; {
	case s == nil && (id <= c.lastReset || id > c.lastTaken): // the client may not know yet
	case s == nil || s.upload.complete():
		err = c.refuse(id, h2.ErrCodeStreamClosed, nil)
	case !s.upload.inflow.take(size):
		err = c.refuse(id, h2.ErrCodeFlowControl, nil)
	case !s.upload.add(content, f.StreamEnded()):
		err = c.refuse(id, h2.ErrCodeProtocol, errLength)
	default:
		s.upload.free(size - int64(len(content)))
		if len(content) == 0 { // the padding
			return c.spend(&c.frames, 1)
		}
		c.frames.earn(1)
		return nil
	}

	c.free(size)
	if c.crossing > 0 && len(content) > 0 {
		c.crossing--
		return err
	}
	return cmp.Or(err, c.spend(&c.frames, 1))
}

func (c *conn) receiveReset(f *h2.RSTStreamFrame) error {
	if c.unused(f.StreamID) {
		return errProtocol
	}
	s := c.streams[f.StreamID]
	if s == nil {
		return c.spend(&c.frames, 1)
	}
	s.abort(io.ErrUnexpectedEOF)
	return c.spend(&c.resets, 1)
}

func (c *conn) receiveWindowUpdate(f *h2.WindowUpdateFrame) error {
	switch s := c.streams[f.StreamID]; {
	case f.StreamID == 0:
		c.outflow.window += int64(f.Increment)
		if c.outflow.window > maxWindow {
			return errFlowControl
		}
	case c.unused(f.StreamID):
		return errProtocol
	case s != nil:
		s.credit += int64(f.Increment)
		if c.outflow.initial+s.credit > maxWindow {
			return c.refuse(s.id, h2.ErrCodeFlowControl, nil)
		}
	}

	c.outflow.wake()
	return nil
}

func (c *conn) receiveSettings(f *h2.SettingsFrame) error {
	if err := c.spend(&c.frames, 1+f.NumSettings()); err != nil || f.IsAck() {
		return err
	}
	if err := f.ForeachSetting(c.applySetting); err != nil {
		return err
	}
	c.outflow.wake()
	return c.framer.WriteSettingsAck()
}

func (c *conn) applySetting(setting h2.Setting) error {
	switch setting.ID {
	case h2.SettingHeaderTableSize:
		c.out.encoder.hpack.SetMaxDynamicTableSize(setting.Val) // it never grows beyond headerTable
	case h2.SettingInitialWindowSize:
		for _, s := range c.streams {
			if int64(setting.Val)+s.credit > maxWindow {
				return errFlowControl
			}
		}
		c.outflow.initial = int64(setting.Val)
	}
	return setting.Valid()
}
