package http1

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"minato/internal/proxy/message"
	"minato/test/kit/proxytest"
)

const (
	get    = "GET / HTTP/1.1\r\nHost: x\r\n"
	post   = "POST / HTTP/1.1\r\nHost: x\r\n"
	chunks = post + "Transfer-Encoding: chunked\r\n\r\n"
)

// padded returns a text of this size.
func padded(begin string, size int, end string) string {
	return begin + strings.Repeat("a", size-len(begin)-len(end)) + end
}

func withLength(begin string, length int) string {
	return fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", begin, length, strings.Repeat("a", length))
}

// requestCases are sent with proxytest.ClosingRequest behind them. want has the statuses of all answers, and "broken"
// if the last body could not be read.
var requestCases = []struct{ name, input, want string }{
	{"the largest head", padded(get+"A: ", message.MaxRequestHeaderBytes, "\r\n\r\n"), "200 200"},
	{"a larger head", padded(get+"A: ", message.MaxRequestHeaderBytes+1, "\r\n\r\n"), "431"},
	{"empty lines without end", strings.Repeat("\n", message.MaxRequestHeaderBytes), "431"},
	{"the most fields", get + strings.Repeat("A: b\r\n", message.MaxHeaderFields) + "\r\n", "200 200"},
	{"more fields", get + strings.Repeat("A: b\r\n", message.MaxHeaderFields+1) + "\r\n", "431"},
	{"the longest chunk line", chunks + padded("1;", maxChunkLineBytes-1, "\r\n") + "x\r\n0\r\n\r\n", "200 200"},
	{"a longer chunk line", chunks + padded("1;", maxChunkLineBytes, "\r\n") + "x\r\n0\r\n\r\n", "200 broken"},
	{"many extensions", chunks + strings.Repeat(padded("1;", 1<<10, "\r\nx\r\n"), 16) + "0\r\n\r\n", "200 200"},
	{"too many extensions",
		chunks + strings.Repeat(padded("1;", 1<<10, "\r\nx\r\n"), 17) + "0\r\n\r\n", "200 broken"},
	{"extensions with as much content",
		chunks + strings.Repeat(padded("400;", 1<<10, "\r\n")+padded("", 1<<10+2, "\r\n"), 80) + "0\r\n\r\n", "200 200"},
	{"the largest trailer", chunks + "0\r\n" + padded("A: ", maxTrailerBytes, "\r\n\r\n"), "200 200"},
	{"a larger trailer", chunks + "0\r\n" + padded("A: ", maxTrailerBytes+1, "\r\n\r\n"), "200 broken"},
	{"a trailer that ends with a line feed", chunks + "0\r\nA: b\n\r\n", "200 broken"},
	{"chunk sizes with zeros and spaces", chunks + "01 \r\nx\r\n00\r\n\r\n", "200 200"},
	{"a body that ends early", post + "Content-Length: 999\r\n\r\n", "200 broken"},
	{"a body of several blocks", withLength(post, 3*blockSize), "200 200"},
	{"a chunk of several blocks", chunks + "30000\r\n" + strings.Repeat("a", 0x30000) + "\r\n0\r\n\r\n", "200 200"},

	{"HTTP/1.0", "GET / HTTP/1.0\r\n\r\n", "200"},
	{"HTTP/1.0 with keep-alive", "GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n", "200 200"},
	{"HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "505"},
	{"TLS", "\x16\x03\x01", "400"},
	{"close in a list", get + "Connection: a, Close\r\n\r\n", "200"},
	{"a pipeline",
		withLength(post, 3) + "HEAD /a?b HTTP/1.1\r\nHost: y\r\n\r\n" + chunks + "0\r\n\r\n", "200 200 200 200"},
	{"an upgrade that is not granted",
		get + "Connection: upgrade\r\nUpgrade: a\r\nPragma: no-cache\r\n\r\n", "200 200"},

	{"Expect", withLength(post+"Expect: 100-Continue\r\n", 1), "100 200 200"},
	{"Expect without a body", get + "Expect: 100-continue\r\n\r\n", "200 200"},
	{"Expect in HTTP/1.0", withLength("POST / HTTP/1.0\r\nExpect: 100-continue\r\n", 1), "200"},
	{"Expect, and the body is not wanted", withLength(post+"Skip: 1\r\nExpect: 100-continue\r\n", 1), "200"},
	{"an unknown expectation", get + "Expect: a\r\n\r\n", "417"},

	{"an unread body that looks like a request",
		post + "Skip: 1\r\nContent-Length: 27\r\n\r\n" + get + "\r\n", "200 200"},
	{"the largest unread body", withLength(post+"Skip: 1\r\n", maxDiscardBytes), "200 200"},
	{"a larger unread body", withLength(post+"Skip: 1\r\n", maxDiscardBytes+1), "200"},
	{"unread chunks", post + "Skip: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "200"},

	{"an absolute target", "GET HTTPS://[::1]:1?a/b HTTP/1.1\r\nHost: x\r\n\r\n", "200 200"},
	{"an absolute target beside an invalid host", "GET http://x/ HTTP/1.1\r\nHost: a..b\r\n\r\n", "400"},
	{"an underscore in an absolute target", "GET http://a_b/ HTTP/1.1\r\nHost: x\r\n\r\n", "400"},
	{"an empty host in HTTP/1.0", "GET / HTTP/1.0\r\nHost:\r\n\r\n", "400"},
	{"escapes", "GET /%2f%41?% HTTP/1.1\r\nHost: x\r\n\r\n", "200 200"},
	{"half an escape", "GET /%4 HTTP/1.1\r\nHost: x\r\n\r\n", "400"},
	{"CONNECT", "CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n", "200 200"},
	{"CONNECT without a target", "CONNECT  HTTP/1.1\r\nHost: x\r\n\r\n", "400"},
	{"CONNECT with an escape", "CONNECT %aa:1 HTTP/1.1\r\nHost: x\r\n\r\n", "400"},
	{"an announced trailer", post + "Trailer: A\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n", "200 200"},
	{"a length that is announced for the trailer",
		post + "Trailer: a, content-length\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "400"},
}

var statusLine = regexp.MustCompile(`HTTP/1\.1 (\d+)`)

func statuses(toClient string) (all []string) {
	for _, match := range statusLine.FindAllStringSubmatch(toClient, -1) {
		all = append(all, match[1])
	}
	return all
}

func TestRequests(t *testing.T) {
	for _, c := range requestCases {
		t.Run(c.name, func(t *testing.T) {
			for _, pieces := range [][]byte{nil, {1}, {255, 3}} {
				requests, toBackend, toClient := forward(t, c.input+proxytest.ClosingRequest, pieces)
				got := statuses(toClient)
				if n := len(requests); n > 0 && requests[n-1].Broken {
					got = append(got, "broken")
				}
				if strings.Join(got, " ") != c.want {
					t.Fatalf("in pieces of %v: %v, want %s", pieces, got, c.want)
				}
				checkAccepted(t, requests, c.input+proxytest.ClosingRequest)
				checkForwarded(t, requests, toBackend)
				checkAnswers(t, requests, c.input, toClient)
			}
		})
	}
}
