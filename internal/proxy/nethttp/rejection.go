package nethttp

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"minato/internal/proxy/message"
)

// net/http and quic-go reject malformed requests without calling a handler. This file infers those rejections for the
// metrics, as far as they can be observed.

// Write sends response bytes, and counts the error responses that net/http generates without calling the handler.
// Rejections for ambiguous framing are left out, because Read has already counted them.
func (c *framingCheckConn) Write(p []byte) (int, error) {
	// Set reachedHandler, so that only the first write of a response is examined.
	if !c.reachedHandler.Swap(true) && !c.sawAmbiguousFraming.Load() {
		// After "HTTP/1." come the minor version, a space and the three digits of the status.
		if rest, ok := bytes.CutPrefix(p, []byte("HTTP/1.")); ok && len(rest) >= len("1 400") {
			status, _ := strconv.Atoi(string(rest[2:5]))
			c.rejections.Inc(message.RejectReasonForStatus(status))
		}
	}
	return c.Conn.Write(p)
}

// countHTTP2Error counts a malformed request. label is net/http's name for it, as in "stream_PROTOCOL_ERROR_bad_path".
func (s *Server) countHTTP2Error(label string) {
	detail, isRequestError := strings.CutPrefix(label, "stream_PROTOCOL_ERROR_")
	switch {
	case strings.HasPrefix(label, "frame_"), strings.HasPrefix(label, "conn_PROTOCOL_ERROR_"):
		s.rejections.Inc(message.BadFrame)
	case !isRequestError || detail == "over_max_streams":
		// Not a malformed request.
	case strings.HasPrefix(detail, "bad_"):
		s.rejections.Inc(message.BadRequestLine)
	case detail == "send_too_much":
		s.rejections.Inc(message.BadLength)
	default:
		s.rejections.Inc(message.OtherReason)
	}
}

// countUnhandledStream counts a rejection for a stream that never reached the handler, unless the client cancelled it.
func (h *HTTP3Server) countUnhandledStream(s *quic.Stream) {
	cause := context.Cause(s.Context())
	reset, ok := errors.AsType[*quic.StreamError](cause)
	switch {
	case errors.Is(cause, quic.ErrStreamClosed): // quic-go has sent its own response, which is always 431
		h.Rejections.Inc(message.HeaderTooLarge)
	case ok && !reset.Remote && reset.ErrorCode == quic.StreamErrorCode(http3.ErrCodeMessageError):
		h.Rejections.Inc(message.OtherReason)
	}
}
