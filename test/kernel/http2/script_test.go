package http2

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	h2 "golang.org/x/net/http2"

	"minato/test/kit/proxytest"
)

// script is a sequence of frames that is made from the bytes of a fuzzer. Most of them are nearly right, or few requests
// would reach a backend.
type script struct {
	input    []byte
	wire     bytes.Buffer
	frames   *proxytest.FrameClient // writes to wire
	steps    []step
	requests []*request // that of stream 2n+1 has the index n
}

type step struct {
	frames []byte
	ends   *request // the server must then answer it or reset it; may be nil
	odd    string   // why only one engine may end the connection; empty if both must agree
}

// request is what a client has sent on a stream until it ended it.
type request struct {
	id              uint32
	fields, trailer []string
	content         []byte
	ended           bool
	broken          bool // it has had a frame that may reset it
}

func (s *script) number(below int) (n int) {
	if len(s.input) > 0 {
		n, s.input = int(s.input[0])%below, s.input[1:]
	}
	return n
}

func (s *script) text() string {
	n := s.number(32)
	text := s.input[:min(n, len(s.input))]
	s.input = s.input[len(text):]
	return string(text)
}

func oneOf[T any](s *script, all ...T) T { return all[s.number(len(all))] }

func newScript(input []byte) *script {
	s := &script{input: input}
	s.frames = proxytest.NewFrameClient(&s.wire, nil)
	s.frames.WriteSettingsAck()
	s.add(step{})
	for len(s.input) > 0 && len(s.steps) < 40 {
		if len(s.requests) == 0 {
			s.open()
		}
		oneOf(s, s.open, s.open, s.data, s.data, s.data, s.trailer, s.control, s.anyFrame)()
	}
	for _, r := range s.requests {
		if !r.ended {
			s.frames.WriteData(r.id, true, nil)
			s.add(step{ends: r.endIf(true)})
		}
	}
	return s
}

func (s *script) add(next step) {
	next.frames = bytes.Clone(s.wire.Bytes())
	s.wire.Reset()
	s.steps = append(s.steps, next)
}

// endIf returns the request if it ends now.
func (r *request) endIf(end bool) *request {
	if r.ended || !end {
		return nil
	}
	r.ended = true
	return r
}

// someRequest prefers the last one.
func (s *script) someRequest() *request {
	return s.requests[max(len(s.requests)-oneOf(s, 1, 1, 1, 2, 3, 40), 0)]
}

func (s *script) field() string {
	field := oneOf(s, "x-a=1", "x-a=", "user-agent=a", "cookie=a=b", "cookie=", "content-length=0", "content-length=5",
		"content-length=32000", "content-length=", "host=x", "host=", "te=trailers", "te=", "connection=close",
		"transfer-encoding=chunked", "upgrade=h2c", "keep-alive=1", "proxy-connection=a", "expect=100-continue",
		"trailer=x-a", "trailer=", "authorization=a", "x-forwarded-for=1.2.3.4", "priority=u=1", "=", "X-A=1",
		"x-long="+strings.Repeat("a", 11_000), ":method=", ":method=HEAD", ":method=CONNECT", ":method=OPTIONS",
		":path=", ":path=/", ":path=/a%2Fb?", ":path=*", ":path=http://y/", ":scheme=", ":scheme=https", ":authority=",
		":authority=x:80", ":protocol=", ":status=200")
	switch s.number(8) {
	case 6:
		return field + s.text()
	case 7:
		return s.text() + field
	}
	return field
}

func (s *script) open() {
	r := &request{id: uint32(2*len(s.requests) + 1), fields: proxytest.RequestFields(oneOf(s, "POST", "GET", "PUT"), "/")}
	s.requests = append(s.requests, r)
	for range s.number(6) {
		field := s.field()
		name, _, _ := strings.Cut(field, "=")
		same := slices.IndexFunc(r.fields, func(f string) bool { return strings.HasPrefix(f, name+"=") })
		switch how := s.number(8); {
		case same >= 0 && how == 7:
			r.fields = slices.Delete(r.fields, same, same+1)
		case same >= 0 && how < 6 && strings.HasPrefix(name, ":"):
			r.fields[same] = field
		default:
			r.fields = append(r.fields, field)
		}
	}
	s.headers(r, r.fields, s.number(2) == 0, "")
}

func (s *script) trailer() {
	r, fields := s.someRequest(), []string{s.field()}
	if !r.ended {
		r.trailer = append(r.trailer, fields...)
	}
	s.headers(r, fields, s.number(8) < 7, "a trailer for a stream that may be closed")
}

func (s *script) headers(r *request, fields []string, end bool, odd string) {
	p := h2.HeadersFrameParam{StreamID: r.id, EndStream: end, BlockFragment: s.frames.EncodeHeaderBlock(fields...),
		PadLength: oneOf[uint8](s, 0, 0, 1, 255)}
	if s.number(8) == 7 {
		p.Priority = h2.PriorityParam{StreamDep: uint32(s.number(8)), Weight: 1}
		r.broken = r.broken || !r.ended && p.Priority.StreamDep == r.id
	}
	s.frames.SendHeaderFragments(p, max(oneOf(s, 16_000, 16_000, 16_000, 7, 1), len(p.BlockFragment)/50))
	if isLarge(fields) {
		odd = largeHeader
	}
	s.add(step{ends: r.endIf(end), odd: odd})
}

func (s *script) data() {
	r, end := s.someRequest(), s.number(2) == 0
	content := bytes.Repeat([]byte{byte(len(s.steps))}, oneOf(s, 5, 0, 1, 4, 16_000, 16_000))
	if s.number(8) == 7 {
		content = []byte(s.text())
	}
	if !r.ended {
		r.content = append(r.content, content...)
	}
	s.frames.WriteDataPadded(r.id, end, content, oneOf(s, nil, nil, []byte{}, make([]byte, 255)))
	s.add(step{ends: r.endIf(end)})
}

// control sends a valid frame that has no part of a request.
func (s *script) control() {
	r := s.someRequest()
	switch s.number(5) {
	case 0:
		s.frames.WriteRSTStream(r.id, h2.ErrCode(s.number(16)))
		r.broken, r.ended = r.broken || !r.ended, true
	case 1:
		s.frames.WriteWindowUpdate(oneOf(s, 0, r.id), oneOf[uint32](s, 1, 1<<20))
	case 2:
		s.frames.WriteSettings(h2.Setting{ID: h2.SettingInitialWindowSize, Val: oneOf[uint32](s, 0, 1, 1<<20)})
	case 3:
		s.frames.WriteSettings(h2.Setting{ID: h2.SettingHeaderTableSize, Val: 0})
	case 4:
		s.frames.WritePriority(r.id, h2.PriorityParam{})
	}
	s.add(step{})
}

// anyFrame sends arbitrary bytes as a frame. Those that could be a part of a request come last, since the script no
// longer knows the state afterwards.
func (s *script) anyFrame() {
	r, kind, flags := s.someRequest(), h2.FrameType(s.number(18)), h2.Flags(s.number(256))
	id := oneOf(s, 0, 0, r.id, r.id, r.id+1, 101)
	payload := []byte(s.text() + strings.Repeat("\x00", 12))
	s.frames.WriteRawFrame(kind, flags, id, payload[:oneOf(s, 0, 4, 5, 6, 8, 12, len(payload)-12)])
	r.broken = r.broken || id == r.id && !r.ended
	if id == r.id && kind == h2.FrameRSTStream {
		r.ended = true
	}
	if kind == h2.FrameData || kind == h2.FrameHeaders {
		s.input = nil
		for _, r := range s.requests {
			r.broken, r.ended = r.broken || !r.ended, true
		}
	}
	s.add(step{odd: oddFrames[kind]})
}

func (r *request) String() string {
	return fmt.Sprintf("stream %d: %.60q, %d bytes, trailer %.60q", r.id, r.fields, len(r.content), r.trailer)
}
