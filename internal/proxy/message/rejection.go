package message

import (
	"iter"
	"net/http"
	"sync/atomic"
)

// RejectReason says which part of a request is malformed.
type RejectReason uint8

// The reasons for rejecting a request. OtherReason is used when a library does not report the cause.
const (
	OtherReason RejectReason = iota
	BadRequestLine
	BadHost
	BadHeader
	HeaderTooLarge
	BadLength
	BadFrame
)

var rejectReasonNames = [...]string{
	OtherReason:    "other",
	BadRequestLine: "request_line",
	BadHost:        "host",
	BadHeader:      "header",
	HeaderTooLarge: "header_size",
	BadLength:      "body_length",
	BadFrame:       "frame",
}

// RejectReasonForStatus derives the reason from the HTTP status with which a request was rejected.
func RejectReasonForStatus(status int) RejectReason {
	switch status {
	case http.StatusRequestHeaderFieldsTooLarge:
		return HeaderTooLarge
	case http.StatusHTTPVersionNotSupported:
		return BadRequestLine
	case http.StatusExpectationFailed:
		return BadHeader
	}
	return OtherReason
}

// RejectionCounter counts the requests that the HTTP servers refuse as malformed. Most of them never reach a Handler.
type RejectionCounter struct {
	byReason [len(rejectReasonNames)]atomic.Uint64
}

// Inc counts one rejected request. It does nothing on a nil counter.
func (r *RejectionCounter) Inc(reason RejectReason) {
	if r != nil {
		r.byReason[reason].Add(1)
	}
}

// All iterates over the name and count of each reason.
func (r *RejectionCounter) All() iter.Seq2[string, uint64] {
	return func(yield func(string, uint64) bool) {
		for reason, name := range rejectReasonNames {
			if !yield(name, r.byReason[reason].Load()) {
				return
			}
		}
	}
}
