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

// net/http and quic-go refuse malformed requests without telling a handler. This file counts what can be seen of that.

// Write takes a response without a handler for a refusal. Read has counted those of the framing.
func (c *framedConn) Write(p []byte) (int, error) {
	if !c.reachedHandler.Swap(true) && !c.rejected.Load() {
		if rest, ok := bytes.CutPrefix(p, []byte("HTTP/1.")); ok && len(rest) >= len("1 400") {
			status, _ := strconv.Atoi(string(rest[2:5]))
			c.rejections.Inc(message.RejectReasonForStatus(status))
		}
	}
	return c.Conn.Write(p)
}

// countHTTP2Error takes the label that net/http has for an error, such as "stream_PROTOCOL_ERROR_bad_path".
func (s *Server) countHTTP2Error(label string) {
	switch detail, ofRequest := strings.CutPrefix(label, "stream_PROTOCOL_ERROR_"); {
	case strings.HasPrefix(label, "frame_"), strings.HasPrefix(label, "conn_PROTOCOL_ERROR_"):
		s.rejections.Inc(message.BadFrame)
	case !ofRequest || detail == "over_max_streams":
	case strings.HasPrefix(detail, "bad_"):
		s.rejections.Inc(message.BadRequestLine)
	case detail == "send_too_much":
		s.rejections.Inc(message.BadLength)
	default:
		s.rejections.Inc(message.OtherReason)
	}
}

// countUnhandledStream counts a stream that has ended without a handler, unless its client has given up.
func (h *HTTP3Server) countUnhandledStream(s *quic.Stream) {
	cause := context.Cause(s.Context())
	switch reset, ok := errors.AsType[*quic.StreamError](cause); {
	case errors.Is(cause, quic.ErrStreamClosed): // closed after a response, and quic-go has only error 431
		h.Rejections.Inc(message.HeaderTooLarge)
	case ok && !reset.Remote && reset.ErrorCode == quic.StreamErrorCode(http3.ErrCodeMessageError):
		h.Rejections.Inc(message.OtherReason)
	}
}
