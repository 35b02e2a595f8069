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

// handleFrame processes a frame, or the error that the Framer returned for it. Like every function in this file, it
// requires conn.mu and returns only errors that are fatal for the connection.
func (c *conn) handleFrame(head h2.FrameHeader, frame h2.Frame, err error) error {
	streamErr, isStreamErr := errors.AsType[h2.StreamError](err)
	switch {
	case isStreamErr && head.Type == h2.FrameHeaders: // the skipped header block leaves the HPACK table out of sync
		return errProtocol
	case isStreamErr:
		return c.rejectStream(head.StreamID, streamErr.Code, nil)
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
		} else if c.phase == phaseDraining && string(f.Data[:]) == drainPingData {
			c.sendFinalGoAway()
		}
	case *h2.PriorityFrame: // priorities are ignored; all streams get equal turns to send
		if f.StreamDep == f.StreamID {
			err = c.rejectStream(f.StreamID, h2.ErrCodeProtocol, errSelfDependency)
		}
	case *h2.GoAwayFrame:
		c.startDraining()
	case *h2.PushPromiseFrame:
		err = errProtocol
	}

	if err != nil {
		return err
	}
	return c.chargeTokens(&c.frameTokens, 1) // rate-limit the control frames
}

// chargeTokens takes n tokens from a rate limit. If the client exceeds the limit slightly, the connection is drained,
// so no request is lost. If it exceeds the limit by far, chargeTokens returns errFlood.
func (c *conn) chargeTokens(bucket *tokenBucket, n int) error {
	overdrawn := bucket.spendTokens(n)
	switch {
	case overdrawn > tokenBucketSize:
		return errFlood
	case overdrawn > 0:
		c.startDraining()
	}
	return nil
}

// isIdleStream reports whether a stream has never been opened, which RFC 9113 calls idle.
func (c *conn) isIdleStream(id uint32) bool { return id > c.lastStreamID || id%2 == 0 }

// rejectStream resets a stream on which the client violated the protocol or a limit. cause may be nil.
func (c *conn) rejectStream(id uint32, code h2.ErrCode, cause error) error {
	s := c.streams[id]
	switch {
	case c.isIdleStream(id):
		return errProtocol
	case s != nil:
		s.reset(code, message.ErrAmbiguousFraming)
	case id > c.lastResetID && id <= c.lastAcceptedID: // neither reset already, nor excluded by GOAWAY
		c.sendReset(id, code)
	}

	if code == h2.ErrCodeProtocol {
		c.server.Rejections.Inc(rejectReasonForError(cause))
	}
	c.server.Log.Debug("ingress: stream refused", "client", c.info.Peer, "code", code, "error", cause)
	return c.chargeTokens(&c.resetTokens, 1)
}

func (c *conn) sendReset(id uint32, code h2.ErrCode) {
	c.lastResetID = max(c.lastResetID, id)
	_ = c.framer.WriteRSTStream(id, code)
}

// recordNewStream reports whether id opens a new client stream, and if so records it as the latest.
func (c *conn) recordNewStream(id uint32) bool {
	if id <= c.lastStreamID || id%2 == 0 {
		return false
	}

	c.lastStreamID = id
	if c.phase < phaseFinishing {
		c.lastAcceptedID = id
	}
	return true
}

// receiveHeaders starts a new request. On an existing stream, it treats the HEADERS frame as a trailer.
func (c *conn) receiveHeaders(f *h2.MetaHeadersFrame) error {
	id := f.StreamID
	switch {
	case !c.recordNewStream(id):
		return c.receiveTrailer(f)
	case id > c.lastAcceptedID: // the final GOAWAY has excluded this stream, so ignore it
		return c.chargeTokens(&c.resetTokens, 1)
	case len(c.streams) == message.MaxStreams:
		return c.rejectStream(id, h2.ErrCodeRefusedStream, nil)
	case f.Truncated || len(f.RegularFields()) > message.MaxHeaderFields:
		// The header is too large. Answer 431 without running the Handler, and tell the client to stop any upload.
		const endStream = true
		c.server.Rejections.Inc(message.HeaderTooLarge)
		c.out.queueHeader(id, http.StatusRequestHeaderFieldsTooLarge, nil, 0, endStream)
		c.out.flushInBackground()
		if !f.StreamEnded() {
			c.sendReset(id, h2.ErrCodeNo)
		}
		return c.chargeTokens(&c.resetTokens, 1)
	}

	s := streamPool.Get().(*stream)
	s.conn = c
	s.id = id
	if err := readRequest(&s.request, f); err != nil {
		return c.rejectStream(id, h2.ErrCodeProtocol, err)
	}

	c.frameTokens.addTokens(tokensPerRequest)
	if c.server.conns.Draining() {
		c.scheduleShutdown()
	}
	if !c.acquireHandlerSlot() {
		return c.rejectStream(id, h2.ErrCodeRefusedStream, nil)
	}

	s.start(f.StreamEnded())
	return nil
}

// receiveTrailer validates a request trailer and ends the upload. The fields are dropped, as in nginx.
func (c *conn) receiveTrailer(f *h2.MetaHeadersFrame) error {
	s := c.streams[f.StreamID]
	err := checkTrailer(f)
	switch {
	case s == nil && len(f.PseudoFields()) > 0: // a new request needs a new stream ID
		return errProtocol
	case s == nil || s.upload.isComplete():
		return c.rejectStream(f.StreamID, h2.ErrCodeStreamClosed, nil)
	case err != nil:
		return c.rejectStream(s.id, h2.ErrCodeProtocol, err)
	case !s.upload.addData(nil, true): // ends the upload, and fails if the body is shorter than its Content-Length
		return c.rejectStream(s.id, h2.ErrCodeProtocol, errContentLength)
	}
	return nil
}

// receiveData appends a DATA frame to the request body of its stream. If the frame has to be discarded, the client
// still gets its flow control credit back.
func (c *conn) receiveData(f *h2.DataFrame) error {
	id := f.StreamID
	size := int64(f.Length)
	content := f.Data()
	if c.isIdleStream(id) {
		return errProtocol
	}
	if !c.receiveWindow.consume(size) {
		return errFlowControl
	}

	var err error
	s := c.streams[id]
	switch {
	case s == nil && (id <= c.lastResetID || id > c.lastAcceptedID):
		// Discard the frame without an error: the client may have sent it before it saw our RST_STREAM or GOAWAY.
	case s == nil || s.upload.isComplete():
		err = c.rejectStream(id, h2.ErrCodeStreamClosed, nil)
	case !s.upload.receiveWindow.consume(size):
		err = c.rejectStream(id, h2.ErrCodeFlowControl, nil)
	case !s.upload.addData(content, f.StreamEnded()):
		err = c.rejectStream(id, h2.ErrCodeProtocol, errContentLength)
	default:
		// The data is now buffered. Padding also uses the window but is never read, so give that part back at once.
		padding := size - int64(len(content))
		s.upload.returnWindow(padding)
		if len(content) == 0 { // empty frames cost a token, to limit floods
			return c.chargeTokens(&c.frameTokens, 1)
		}
		c.frameTokens.addTokens(1)
		return nil
	}

	// The frame was discarded. Charge it to the rate limit, unless it may be the rest of an upload that we have reset.
	c.returnConnWindow(size)
	if c.expectedLateDataFrames > 0 && len(content) > 0 {
		c.expectedLateDataFrames--
		return err
	}
	return cmp.Or(err, c.chargeTokens(&c.frameTokens, 1))
}

func (c *conn) receiveReset(f *h2.RSTStreamFrame) error {
	if c.isIdleStream(f.StreamID) {
		return errProtocol
	}

	s := c.streams[f.StreamID]
	if s == nil {
		return c.chargeTokens(&c.frameTokens, 1)
	}
	s.abort(io.ErrUnexpectedEOF)
	return c.chargeTokens(&c.resetTokens, 1)
}

// receiveWindowUpdate enlarges the send window of a stream, or of the connection if the stream ID is 0.
func (c *conn) receiveWindowUpdate(f *h2.WindowUpdateFrame) error {
	s := c.streams[f.StreamID]
	switch {
	case f.StreamID == 0:
		c.sendScheduler.connWindow += int64(f.Increment)
		if c.sendScheduler.connWindow > maxWindow {
			return errFlowControl
		}
	case c.isIdleStream(f.StreamID):
		return errProtocol
	case s != nil:
		s.sendWindowDelta += int64(f.Increment)
		if c.sendScheduler.initialStreamWindow+s.sendWindowDelta > maxWindow {
			return c.rejectStream(s.id, h2.ErrCodeFlowControl, nil)
		}
	}

	c.sendScheduler.wakeNextSender()
	return nil
}

func (c *conn) receiveSettings(f *h2.SettingsFrame) error {
	if err := c.chargeTokens(&c.frameTokens, 1+f.NumSettings()); err != nil || f.IsAck() {
		return err
	}
	if err := f.ForeachSetting(c.applySetting); err != nil {
		return err
	}
	c.sendScheduler.wakeNextSender()
	return c.framer.WriteSettingsAck()
}

func (c *conn) applySetting(setting h2.Setting) error {
	switch setting.ID {
	case h2.SettingHeaderTableSize:
		c.out.encoder.hpack.SetMaxDynamicTableSize(setting.Val) // the encoder caps the size at headerTableSize
	case h2.SettingInitialWindowSize:
		for _, s := range c.streams {
			if int64(setting.Val)+s.sendWindowDelta > maxWindow {
				return errFlowControl
			}
		}
		c.sendScheduler.initialStreamWindow = int64(setting.Val)
	}
	return setting.Valid()
}
