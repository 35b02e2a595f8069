package message

import (
	"iter"
	"net/http"
	"sync/atomic"
)

// RejectReason says which part of a request is malformed.
type RejectReason uint8

// The faults. OtherReason is for a library that does not name the cause.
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

// RejectReasonForStatus returns the fault that the status of a refusal stands for.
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

// RejectionCounter counts the requests that engines refuse as malformed. Most of them never reach a Handler.
type RejectionCounter struct {
	byReason [len(rejectReasonNames)]atomic.Uint64
}

// Inc may be called on nil.
func (r *RejectionCounter) Inc(reason RejectReason) {
	if r != nil {
		r.byReason[reason].Add(1)
	}
}

// All returns the name of each fault with its count.
func (r *RejectionCounter) All() iter.Seq2[string, uint64] {
	return func(yield func(string, uint64) bool) {
		for reason, name := range rejectReasonNames {
			if !yield(name, r.byReason[reason].Load()) {
				return
			}
		}
	}
}
