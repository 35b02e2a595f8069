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

// Why a request is malformed (section 8).
var (
	errInvalidCharacter = errors.New("a name or a value has a forbidden character, or a pseudo-header comes late")
	errBadTarget        = errors.New("the method, the scheme or the path is missing, repeated or malformed")
	errBadHost          = errors.New("the header Host differs from the authority, or appears twice")
	errConnectionHeader = errors.New("a header is for a connection of HTTP/1.1")
	errContentLength    = errors.New("the header Content-Length is malformed, appears twice, or differs from the content")
	errBadTrailer       = errors.New("the trailer is too large, has a pseudo-header, or does not end the stream")
	errSelfDependency   = errors.New("the stream depends on itself")
)

// rejectReasonForError classifies the cause of a refusal, which may be nil.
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

// connectionHeaders are the fields that HTTP/2 forbids (section 8.2.2).
var connectionHeaders = message.NewNameSet("Connection", "Keep-Alive", "Proxy-Connection", "TE", "Transfer-Encoding",
	"Upgrade")

// readRequest fills all of a request but its Conn and its Stream.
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

// checkHeaderBlock has the rules for both a header and a trailer.
func checkHeaderBlock(f *h2.MetaHeadersFrame) error {
	if f.Priority.StreamDep == f.StreamID {
		return errSelfDependency
	}

	pseudo := len(f.PseudoFields())
	for i, field := range f.Fields {
		switch {
		case !httpguts.ValidHeaderFieldValue(field.Value),
			i >= pseudo && (!httpguts.ValidHeaderFieldName(field.Name) || strings.ToLower(field.Name) != field.Name):
			return errInvalidCharacter
		case i < pseudo && textproto.TrimString(field.Value) != field.Value:
			return errBadTarget
		case field.Name == "te" && message.Field{Name: textproto.TrimString(field.Value)}.Is("trailers"):
		case connectionHeaders.Has(field.Name):
			return errConnectionHeader
		}
	}
	return nil
}

// readTarget leaves the characters of the method, the host and the query to a filter, as all engines do.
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

		if dst == nil || *dst != "" || f.Value == "" {
			return errBadTarget
		}
		*dst = f.Value
	}

	r.SetTarget(r.Target)
	valid := r.Method != "" && (scheme == "https" || scheme == "http") && !strings.ContainsAny(r.Path, " \t") &&
		(strings.HasPrefix(r.Path, "/") || (r.Target == "*" && r.Method == http.MethodOptions))
	if r.Method == http.MethodConnect {
		valid = len(pseudo) == 2 && r.Host != ""
		r.Target = r.Host
	}
	if !valid {
		return errBadTarget
	}
	return nil
}

// readFields gives the names their usual case, because some backends know no other. Section 8.2.1 forbids white space
// around values, but clients send it, and nginx serves them. As there, the host and the length stay strict.
func readFields(r *message.Request, frame *h2.MetaHeadersFrame) error {
	fields := frame.RegularFields()
	r.Header = slices.Grow(r.Header, len(fields))
	hosts, cookies := 0, 0
	for _, f := range fields {
		switch f.Name {
		case "host":
			r.Host = cmp.Or(r.Host, f.Value)
			hosts++
			if hosts > 1 || !sameHost(f.Value, r.Host, frame.PseudoValue("scheme")) {
				return errBadHost
			}
			continue
		case "content-length":
			length, ok := message.ParseNumber(f.Value, 10)
			if !ok || r.Body.Length != message.UnknownLength {
				return errContentLength
			}
			r.Body.Length = length
		case "cookie":
			cookies++
		}
		r.Header.Add(textproto.CanonicalMIMEHeaderKey(f.Name), textproto.TrimString(f.Value))
	}

	if cookies > 1 { // section 8.2.3
		r.Header.Set("Cookie", r.Header.JoinWith("Cookie", "; "))
		if cap(r.Header) > 4*len(r.Header) { // no budget would count the room of the crumbs
			r.Header = slices.Clone(r.Header)
		}
	}
	return nil
}

// sameHost ignores the case and the scheme's own port (section 8.3.1).
func sameHost(a, b, scheme string) bool {
	port := ":80"
	if scheme == "https" {
		port = ":443"
	}
	return message.Field{Name: strings.TrimSuffix(a, port)}.Is(strings.TrimSuffix(b, port))
}
