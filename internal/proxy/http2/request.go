package http2

import (
	"cmp"
	"errors"
	"net/http"
	"net/textproto"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	h2 "golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
)

// The reasons why a request is malformed (RFC 9113, section 8).
var (
	errInvalidCharacter = errors.New("a name or a value has a forbidden character, or a pseudo-header comes late")
	errBadTarget        = errors.New("the method, the scheme or the path is missing, repeated or malformed")
	errBadHost          = errors.New("the header Host differs from the authority, or appears twice")
	errConnectionHeader = errors.New("a header is for a connection of HTTP/1.1")
	errContentLength    = errors.New("the header Content-Length is malformed, appears twice, or differs from the content")
	errBadTrailer       = errors.New("the trailer is too large, has a pseudo-header, or does not end the stream")
	errSelfDependency   = errors.New("the stream depends on itself")
)

// rejectReasonForError returns the reason under which a rejected stream is counted in the metrics. cause may be nil.
func rejectReasonForError(cause error) message.RejectReason {
	switch cause {
	case errInvalidCharacter, errConnectionHeader, errBadTrailer:
		return message.BadHeader
	case errBadTarget:
		return message.BadRequestLine
	case errBadHost:
		return message.BadHost
	case errContentLength:
		return message.BadLength
	}
	return message.BadFrame
}

// connectionHeaders are the connection-specific headers that HTTP/2 forbids (RFC 9113, section 8.2.2).
var connectionHeaders = message.NewNameSet("Connection", "Keep-Alive", "Proxy-Connection", "TE", "Transfer-Encoding",
	"Upgrade")

// readRequest validates a header block and fills in r, except for its Conn and its body Stream.
func readRequest(r *message.Request, f *h2.MetaHeadersFrame) error {
	r.Protocol = "HTTP/2.0"
	r.Body.Length = message.UnknownLength
	err := cmp.Or(checkHeaderBlock(f), readTarget(r, f.PseudoFields()), readFields(r, f))
	if f.StreamEnded() {
		if r.Body.Length > 0 {
			return errContentLength
		}
		r.Body.Length = 0
	}
	return err
}

func checkTrailer(f *h2.MetaHeadersFrame) error {
	if !f.StreamEnded() || f.Truncated || len(f.PseudoFields()) > 0 {
		return errBadTrailer
	}
	return checkHeaderBlock(f)
}

// checkHeaderBlock applies the validation that is common to headers and trailers.
func checkHeaderBlock(f *h2.MetaHeadersFrame) error {
	if f.Priority.StreamDep == f.StreamID {
		return errSelfDependency
	}

	pseudoCount := len(f.PseudoFields())
	for i, field := range f.Fields {
		isPseudo := i < pseudoCount
		switch {
		case !httpguts.ValidHeaderFieldValue(field.Value):
			return errInvalidCharacter
		case !isPseudo && (!httpguts.ValidHeaderFieldName(field.Name) || strings.ToLower(field.Name) != field.Name):
			return errInvalidCharacter
		case isPseudo && textproto.TrimString(field.Value) != field.Value:
			return errBadTarget
		case field.Name == "te" && message.Field{Name: textproto.TrimString(field.Value)}.Is("trailers"):
			// "TE: trailers" is the only connection header that HTTP/2 allows.
		case connectionHeaders.Has(field.Name):
			return errConnectionHeader
		}
	}
	return nil
}

// readTarget sets the method, host and target from the pseudo-headers. As with all HTTP versions, a filter later
// validates the characters of the method, host and query.
func readTarget(r *message.Request, pseudo []hpack.HeaderField) error {
	scheme := ""
	for _, f := range pseudo {
		var dst *string
		switch f.Name {
		case ":method":
			dst = &r.Method
		case ":scheme":
			dst = &scheme
		case ":authority":
			dst = &r.Host
		case ":path":
			dst = &r.Target
		}

		if dst == nil || *dst != "" || f.Value == "" { // unknown, repeated or empty
			return errBadTarget
		}
		*dst = f.Value
	}

	r.SetTarget(r.Target)
	validScheme := scheme == "https" || scheme == "http"
	validPath := strings.HasPrefix(r.Path, "/") || (r.Target == "*" && r.Method == http.MethodOptions)
	valid := r.Method != "" && validScheme && validPath && !strings.ContainsAny(r.Path, " \t")
	if r.Method == http.MethodConnect { // has only :method and :authority
		valid = len(pseudo) == 2 && r.Host != ""
		r.Target = r.Host
	}
	if !valid {
		return errBadTarget
	}
	return nil
}

// readFields copies the regular header fields to r. It canonicalizes the names, because some backends are
// case-sensitive.
//
// RFC 9113, section 8.2.1 forbids whitespace around values, but clients send it and nginx accepts it. As in nginx, it
// is trimmed, except that Host and Content-Length stay strict.
func readFields(r *message.Request, frame *h2.MetaHeadersFrame) error {
	fields := frame.RegularFields()
	r.Header = slices.Grow(r.Header, len(fields))
	hosts, cookies := 0, 0
	for _, f := range fields {
		switch f.Name {
		case "host":
			// Host may appear once, and must match :authority if that is set. It is not stored in r.Header.
			r.Host = cmp.Or(r.Host, f.Value)
			hosts++
			if hosts > 1 || !sameHost(f.Value, r.Host, frame.PseudoValue("scheme")) {
				return errBadHost
			}
			continue
		case "content-length":
			length, ok := message.ParseNumber(f.Value, 10)
			if !ok || r.Body.Length != message.UnknownLength { // invalid or repeated
				return errContentLength
			}
			r.Body.Length = length
		case "cookie":
			cookies++
		}
		r.Header.Add(textproto.CanonicalMIMEHeaderKey(f.Name), textproto.TrimString(f.Value))
	}

	// HTTP/2 may split Cookie into several fields, but HTTP/1.1 needs a single one (RFC 9113, section 8.2.3).
	if cookies > 1 {
		r.Header.Set("Cookie", r.Header.JoinWith("Cookie", "; "))
		if cap(r.Header) > 4*len(r.Header) { // shrink the slice, because the memory budget counts only its length
			r.Header = slices.Clone(r.Header)
		}
	}
	return nil
}

// sameHost compares two hosts, ignoring case and the scheme's default port (RFC 9113, section 8.3.1).
func sameHost(a, b, scheme string) bool {
	port := ":80"
	if scheme == "https" {
		port = ":443"
	}
	return message.Field{Name: strings.TrimSuffix(a, port)}.Is(strings.TrimSuffix(b, port))
}
