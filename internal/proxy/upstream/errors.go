package upstream

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"syscall"

	"minato/internal/proxy/message"
)

// handshakeError reports that the TCP connection to a backend succeeded but the TLS handshake failed.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

var errPostgresTLSRefused = errors.New(
	"a client has asked for TLS as one of PostgreSQL, and the backend has not agreed")

// StatusError is the error for a response with an unexpected HTTP status code.
type StatusError int

func (e StatusError) Error() string { return fmt.Sprintf("the response has status %d", int(e)) }

// DescribeFailure explains why an attempt failed. cause is one of a few fixed sentences, and detail is an optional
// suffix for it. Neither quotes the backend's response, because a route's owner can see the text, and could otherwise
// read from any server that the proxy can reach.
func DescribeFailure(err error) (cause, detail string) {
	if isDialError(err) {
		detail = fmt.Sprintf(" (%.300s)", err)
	}

	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	_, handshakeFailed := errors.AsType[handshakeError](err)
	status, badStatus := errors.AsType[StatusError](err)
	switch {
	case badStatus:
		return "the response has an unexpected status", fmt.Sprintf(" (%d)", int(status))
	case errors.Is(err, ErrNoBackend):
		return ErrNoBackend.Error(), ""
	case errors.Is(err, errPostgresTLSRefused):
		return errPostgresTLSRefused.Error(), ""
	case errors.Is(err, message.ErrUnprocessed):
		return message.ErrUnprocessed.Error(), ""
	case notTLS:
		return "the backend does not speak TLS", detail
	case handshakeFailed:
		return "the TLS handshake with the backend has failed", detail
	case errors.Is(err, syscall.ECONNREFUSED):
		return "the port of the backend is closed", detail
	case isDialError(err):
		return "the backend cannot be reached", detail
	case IsTimeout(err):
		return "the backend did not answer in time", ""
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET),
		errors.Is(err, syscall.EPIPE):
		return "the backend has closed the connection without a response", ""
	}
	return "the backend gave no valid response", ""
}
