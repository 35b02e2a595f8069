package message

import (
	"iter"
	"net/http"
	"sync/atomic"
)

// Fault says which part of a request is malformed.
type Fault uint8

// The faults. OtherFault is for a library that does not name the cause.
const (
	OtherFault Fault = iota
	BadRequestLine
	BadHost
	BadHeader
	HeaderTooLarge
	BadLength
	BadFrame
)

var faultNames = [...]string{OtherFault: "other", BadRequestLine: "request_line", BadHost: "host", BadHeader: "header",
	HeaderTooLarge: "header_size", BadLength: "body_length", BadFrame: "frame"}

// FaultOf returns the fault that the status of a refusal stands for.
func FaultOf(status int) Fault {
	switch status {
	case http.StatusRequestHeaderFieldsTooLarge:
		return HeaderTooLarge
	case http.StatusHTTPVersionNotSupported:
		return BadRequestLine
	case http.StatusExpectationFailed:
		return BadHeader
	}
	return OtherFault
}

// Refusals counts the requests that engines refuse as malformed. Most of them never reach a Handler.
type Refusals struct {
	byFault [len(faultNames)]atomic.Uint64
}

// Count may be called on nil.
func (r *Refusals) Count(f Fault) {
	if r != nil {
		r.byFault[f].Add(1)
	}
}

// All returns the name of each fault with its count.
func (r *Refusals) All() iter.Seq2[string, uint64] {
	return func(yield func(string, uint64) bool) {
		for f, name := range faultNames {
			if !yield(name, r.byFault[f].Load()) {
				return
			}
		}
	}
}
