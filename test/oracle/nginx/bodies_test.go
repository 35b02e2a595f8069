//go:build linux

package nginx

import (
	"io"
	"strings"
	"testing"

	"github.com/andybalholm/brotli"
)

func TestRequestsAreBuffered(t *testing.T) {
	large, length := strings.Repeat("0123456789", 30_000), "web header Content-Length"
	compare(t, installation{tls: true, requests: []request{
		{url: "https://app.test/", method: "POST", chunked: true, expect: outcome{length: "0"}},
		{url: "https://app.test/", method: "POST", chunked: true, body: "text", expect: outcome{length: "4"}},
		{url: "https://app.test/", method: "POST", chunked: true, body: large, expect: outcome{length: "300000"}},
		{url: "https://app.test/", method: "PUT", chunked: true, body: large, http2: true,
			expect: outcome{length: "300000"}},
		{url: "https://app.test/", method: "POST", body: large, header: []string{"Expect: 100-continue"}},
	}})
}

func TestABufferedBodyIsTooLarge(t *testing.T) {
	compare(t, installation{
		annotations: map[string]string{"proxy-body-size": "1k"},
		requests: []request{{url: "http://app.test/", method: "POST", chunked: true, body: strings.Repeat("a", 1025),
			expect: outcome{"status": "413", "web request": ""}}},
	})
}

func TestRequestsAreStreamedOnRequest(t *testing.T) {
	compare(t, installation{
		annotations: map[string]string{"proxy-request-buffering": "off"},
		requests: []request{{url: "http://app.test/", method: "POST", chunked: true, body: strings.Repeat("a", 300_000),
			expect: outcome{"web header Transfer-Encoding": "chunked"}}},
	})
}

var longText = strings.Repeat("some text ", 100)

// compressed is a request that accepts some codings, and must get one of them, or none.
func compressed(accept, coding string, a answer, header ...string) request {
	if a.body == "" {
		a.body = longText
	}
	return request{url: "http://app.test/", header: append(header, "Accept-Encoding: "+accept),
		answers: answers{"web": a}, expect: outcome{"header Content-Encoding": coding}}
}

func withHeader(lines ...string) answer { return answer{header: lines} }

func overHTTP10(r request) request {
	r.raw = "GET / HTTP/1.0\r\nHost: app.test\r\n" + r.header[0] + "\r\n\r\n"
	return r
}

func TestGzip(t *testing.T) {
	head := compressed("gzip", "gzip", answer{})
	head.method = "HEAD"
	twice := compressed("gzip", "gzip", withHeader("Vary: Accept-Encoding"))
	twice.differs = differences{"header Vary": vary}
	compare(t, installation{
		keys: map[string]string{"use-gzip": "true", "gzip-disable": "old.*browser"},
		requests: []request{
			compressed("gzip", "gzip", withHeader(`ETag: "1"`, "Accept-Ranges: bytes", "Vary: Origin")),
			compressed("deflate, GZIP;q=0.1, br", "gzip", withHeader(`ETag: W/"1"`)),
			compressed("gzip", "gzip", withHeader("Content-Type: text/HTML; Charset=utf-8; a=b")),
			compressed("gzip", "", withHeader("Content-Type: text/plain; version=0.0.4; charset=utf-8")),
			compressed("gzip", "gzip", withHeader("ETag: unquoted", "Cache-Control: no-transform"), "Via: 1.1 cache"),
			compressed("gzip;q=0", "", withHeader(`ETag: "1"`, "Accept-Ranges: bytes")),
			compressed("gzip; q=0.000, br", "", answer{}),
			compressed("*", "", answer{}),
			compressed("x-gzip", "", answer{}),
			compressed("gzip", "", answer{}, "User-Agent: An Old Browser"),
			compressed("gzip", "", withHeader("Content-Type: image/png")),
			compressed("gzip", "", withHeader("Content-Type: text/event-stream")),
			compressed("gzip", "zstd", withHeader("Content-Encoding: zstd")),
			compressed("gzip", "", answer{body: longText[:255]}),
			compressed("gzip", "gzip", answer{body: longText[:256]}),
			compressed("gzip", "gzip", answer{body: "short", chunked: true}),
			compressed("gzip", "gzip", answer{body: strings.Repeat(longText, 500)}),
			compressed("gzip", "gzip", answer{status: 403}),
			compressed("gzip", "gzip", answer{status: 404}),
			compressed("gzip", "", answer{status: 201}),
			compressed("gzip", "", answer{status: 206}),
			compressed("gzip", "", answer{status: 500}),
			overHTTP10(compressed("gzip", "", answer{})), head, twice,
		}})
}

var brotliDecoder = map[string]func(io.Reader) io.Reader{
	"br": func(r io.Reader) io.Reader { return brotli.NewReader(r) }}

func TestBrotliComesBeforeGzip(t *testing.T) {
	compare(t, installation{decoders: brotliDecoder,
		keys: map[string]string{"use-gzip": "true", "gzip-types": "*", "enable-brotli": "true", "brotli-level": "11",
			"brotli-types": "text/plain", "brotli-min-length": "50"},
		requests: []request{
			compressed("gzip, br", "br", withHeader(`ETag: "1"`, "Accept-Ranges: bytes")),
			compressed("br", "br", withHeader("Content-Type: text/html")),
			compressed("gzip, br;q=0", "gzip", answer{}),
			compressed("gzip, br", "gzip", withHeader("Content-Type: text/event-stream")),
			compressed("gzip, br", "br", answer{body: longText[:50]}),
			compressed("gzip, br", "", answer{body: longText[:49]}),
			overHTTP10(compressed("gzip, br", "br", answer{})),
		}})
}

func TestBrotliAlone(t *testing.T) {
	compare(t, installation{decoders: brotliDecoder, keys: map[string]string{"enable-brotli": "true"},
		differs:  differences{"header Vary": vary},
		requests: []request{compressed("gzip, br", "br", answer{}), compressed("gzip", "", answer{})}})
}

func TestInstructionsForNginxAreRemoved(t *testing.T) {
	compare(t, installation{requests: []request{
		{url: "http://app.test/", answers: answers{"web": withHeader("X-Accel-Buffering: no", "X-Accel-Expires: 1",
			"X-Accel-Limit-Rate: 1000000", "X-Pad: 1", "X-Accel-Other: stays")},
			expect: outcome{"header X-Accel-Buffering": "", "header X-Accel-Other": "stays"}},
		{url: "http://app.test/", answers: answers{"web": withHeader("X-Accel-Charset: utf-8")},
			expect: outcome{"header Content-Type": "text/plain"}},
		{url: "http://app.test/", answers: answers{"web": {header: []string{"X-Accel-Redirect: /file"}, then: &answer{}}},
			expect: outcome{"web#2 request": "GET /file HTTP/1.1"},
			differs: differences{"web#2 *": accel, "status": accel, "body": accel, "header Content-Length": accel,
				"header Content-Type": accel, "header X-Content-Type-Options": accel}},
	}})
}

func TestMalformedLinesOfDevices(t *testing.T) {
	with := func(line string) request {
		return ask("/", "200").answered(answer{raw: "HTTP/1.1 200 OK\r\n" + line + "\r\nContent-Length: 2\r\n\r\nok"})
	}
	compare(t, installation{requests: []request{with("Camera").unlikeNginx(malformedLines),
		with("X-Lens[0]: 1").unlikeNginx(malformedLines)}})
}
