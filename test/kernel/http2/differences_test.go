package http2

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"

	"minato/test/kit/proxytest"

	h2 "golang.org/x/net/http2"
)

// This file names each kind of input that only one engine accepts.
//
// After a forbidden character in a head, or a trailer for a closed stream, minato goes on, since the frame may have
// crossed a reset; net/http ends the connection. net/http ignores a Content-Length without a body, takes the first of
// two, and takes 0 for a malformed one.

// oddFrames are the malformed or unusual frames after which only one engine ends the connection.
var oddFrames = map[h2.FrameType]string{
	h2.FrameSettings:       "net/http refuses a repeated setting, and an acknowledgement too many",
	h2.FrameHeaders:        "after too much padding, net/http goes on without having decoded the block",
	h2.FramePriorityUpdate: "net/http does not know this frame, so it also ignores a malformed one",
	h2.FramePriority:       "net/http resets a stream that was never opened",
	h2.FrameWindowUpdate:   "net/http resets a stream that was never opened",
}

const largeHeader = "a header between 32 and 36 KB"

func isLarge(fields []string) bool { return len(strings.Join(fields, ""))+32*len(fields) > 32<<10 }

func (r *request) values(name string) (all []string) {
	for _, f := range r.fields {
		if value, is := strings.CutPrefix(f, name+"="); is {
			all = append(all, value)
		}
	}
	return all
}

func anyField(fields []string, is func(name, value string) bool) bool {
	return slices.ContainsFunc(fields, func(f string) bool {
		name, value, _ := strings.Cut(f, "=")
		return is(name, value)
	})
}

// forbidden returns why minato's engine must refuse a request that net/http may accept; empty if there is no reason.
func (r *request) forbidden() string {
	all, lengths, hosts := slices.Concat(r.fields, r.trailer), r.values("content-length"), r.values("host")
	length, err := strconv.ParseUint(strings.Join(lengths, ","), 10, 63)
	path, _, _ := strings.Cut(strings.Join(r.values(":path"), ""), "?")
	authority := r.values(":authority")
	port := map[string]string{"http": ":80", "https": ":443"}[strings.Join(r.values(":scheme"), "")]
	normal := func(host string) string { return strings.ToLower(strings.TrimSuffix(host, port)) }
	switch {
	case lengths != nil && (err != nil || int(length) != len(r.content)):
		return "a wrong or repeated length"
	case len(hosts) > 1 || hosts != nil && authority != nil && normal(hosts[0]) != normal(authority[0]):
		return "a second host"
	case anyField(all, func(name, value string) bool {
		return strings.HasPrefix(name, ":") && strings.Trim(value, " \t") != value
	}):
		return "white space around a pseudo-header"
	case !strings.HasPrefix(path, "/") || strings.Contains(path, " "):
		return "a path that is a URL, or has a space"
	case anyField(r.fields, func(name, value string) bool { return strings.HasPrefix(name, ":") && value == "" }):
		return "an empty pseudo-header"
	case anyField(all, func(name, value string) bool {
		return name == "te" && !strings.EqualFold(strings.Trim(value, " \t"), "trailers") || slices.Contains(
			[]string{"connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"}, name)
	}):
		return "a header of HTTP/1.1's connections in a trailer, or an empty TE"
	case len(r.values("expect")) > 1:
		return "a second Expect"
	}
	return ""
}

// unusual returns why net/http may refuse a valid request; empty if there is no reason.
func (r *request) unusual() string {
	switch te := r.values("te"); {
	case isLarge(r.fields):
		return largeHeader
	case te != nil && !slices.Equal(te, []string{"trailers"}):
		return "TE twice, in upper case, or with white space"
	case r.trailer != nil && r.values("trailer") != nil:
		return "a trailer with a field that belongs in the header"
	}
	return ""
}

// hasUndecodable reports whether the Framer refuses the fields of a header block. net/http then ends the connection at
// the next frame of that stream.
func (s *script) hasUndecodable() bool {
	var all []byte
	for _, step := range s.steps {
		all = append(all, step.frames...)
	}
	frames := proxytest.NewFrameClient(io.Discard, bytes.NewReader(all[len(h2.ClientPreface):]))
	for {
		frame, err := frames.ReadFrame()
		switch ofStream := errors.As(err, new(h2.StreamError)); {
		case ofStream && frames.ErrorDetail() != nil:
			return true
		case !ofStream && err != nil:
			return frame != nil
		}
	}
}
