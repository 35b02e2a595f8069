package upstream

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"syscall"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// handshakeError reports that the TCP connection to a backend succeeded but the TLS handshake failed.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

var errPostgresTLSRefused = errors.New(
	"a client has asked for TLS as one of PostgreSQL, and the backend has not agreed")

// ErrAccelRedirect means that a backend expects the proxy to fetch the response from another path, as nginx does.
var ErrAccelRedirect = errors.New("the response has the header X-Accel-Redirect, which minato does not support")

// StatusError is the error for a response with an unexpected HTTP status code.
type StatusError int

func (e StatusError) Error() string { return fmt.Sprintf("the response has status %d", int(e)) }

// Failure explains why an attempt failed. It never quotes the backend's response, because a route's owner can see the
// text, and could otherwise read from any server that the proxy can reach.
type Failure struct {
	Cause  model.ResponseCause
	Reason string // one of a few fixed sentences
	Detail string // an optional suffix for Reason
}

// DescribeFailure classifies the error of an attempt.
func DescribeFailure(err error) Failure {
	var f Failure
	f.Cause, f.Reason = classifyFailure(err)
	if status, ok := errors.AsType[StatusError](err); ok {
		f.Detail = fmt.Sprintf(" (%d)", int(status))
	} else if isDialError(err) {
		f.Detail = fmt.Sprintf(" (%.300s)", err)
	}
	return f
}

func classifyFailure(err error) (cause model.ResponseCause, reason string) {
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	_, handshakeFailed := errors.AsType[handshakeError](err)
	_, badStatus := errors.AsType[StatusError](err)
	switch {
	case badStatus:
		return model.CauseBackendError, "the response has an unexpected status"
	case errors.Is(err, ErrNoBackend):
		return model.CauseNoEndpoint, ErrNoBackend.Error()
	case errors.Is(err, errPostgresTLSRefused):
		return model.CauseTLS, errPostgresTLSRefused.Error()
	case errors.Is(err, message.ErrUnprocessed):
		return model.CauseReset, message.ErrUnprocessed.Error()
	case errors.Is(err, ErrAccelRedirect):
		return model.CauseInvalidResponse, ErrAccelRedirect.Error()
	case notTLS:
		return model.CauseTLS, "the backend does not speak TLS"
	case handshakeFailed:
		return model.CauseTLS, "the TLS handshake with the backend has failed"
	case errors.Is(err, syscall.ECONNREFUSED):
		return model.CauseRefused, "the port of the backend is closed"
	case isDialError(err):
		return model.CauseUnreachable, "the backend cannot be reached"
	case IsTimeout(err):
		return model.CauseTimeout, "the backend did not answer in time"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET),
		errors.Is(err, syscall.EPIPE):
		return model.CauseReset, "the backend has closed the connection without a response"
	}
	return model.CauseInvalidResponse, "the backend gave no valid response"
}
