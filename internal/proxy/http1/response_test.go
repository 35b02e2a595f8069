package http1

import (
	"strings"
	"testing"

	"minato/internal/proxy/message"
)

const (
	okLine   = "HTTP/1.1 200 OK\r\n"
	inChunks = okLine + "Transfer-Encoding: chunked\r\n\r\n"
	noBody   = "Content-Length: 0\r\n\r\n"
)

var responseCases = []struct{ name, answer, outcome string }{
	{"a length", hello, "kept"},
	{"two responses", hello + hello, "closed"},
	{"no length", okLine + "Date: today\r\n\r\nhello", "closed"},
	{"chunks and a trailer", inChunks + "2;a\r\nhe\r\n03\r\nllo\r\n0\r\nA: b\r\nContent-Length: 1\r\n\r\n", "kept"},
	{"chunks and a length", okLine + "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "closed"},
	{"HTTP/1.0 with keep-alive", "HTTP/1.0 200\nConnection: keep-alive\n" + noBody, "kept"},
	{"fields of the connection",
		okLine + "Connection: close, a\r\nA: 1\r\nKeep-Alive: 1\r\nB: 2\r\n" + noBody, "closed"},
	{"interim responses", "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + hello, "kept"},
	{"not modified", "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n", "kept"},
	{"no content", "HTTP/1.1 204 No Content\r\n\r\n", "kept"},
	{"a short body", okLine + "Content-Length: 6\r\n\r\nhello", "broken"},
	{"no last chunk", inChunks + "1\r\nx\r\n", "broken"},
	{"half a trailer", inChunks + "1\r\nx\r\n0\r\nA: b\r\n", "broken"},
	{"a head that fills the small block", padded(okLine+"A: ", smallBlockSize-60, "\r\n") + withLength("", 99), "kept"},
	{"a body of several blocks", okLine + "\r\n" + strings.Repeat("a", 3*blockSize), "closed"},
	{"the largest head", padded(okLine+"A: ", message.MaxResponseHeaderBytes, "\r\n"+noBody), "kept"},
	{"a larger head", padded(okLine+"A: ", message.MaxResponseHeaderBytes+1, "\r\n"+noBody), "refused"},

	{"folded lines", okLine + "A: 1 \r\n \t2\r\n \r\n 3\r\n" + noBody, "kept"},
	{"a long folded value", okLine + "A: 1\r\n" + strings.Repeat(" 2\r\n", 1<<12) + noBody, "kept"},
	{"a fold without end", okLine + "A: 1\r\n" + strings.Repeat(" ", message.MaxResponseHeaderBytes) + "\r\n\r\n",
		"refused"},
	{"a folded first line", okLine + " A: 1\r\n" + noBody, "refused"},
	{"a folded encoding", okLine + "Transfer-Encoding: chunked\r\n \r\n\r\n0\r\n\r\n", "refused"},
	{"a folded name", okLine + "A\r\n : 1\r\n" + noBody, "refused"},
	{"a fold of a dropped field", okLine + "A: 1\r\nB c: 2\r\n 3\r\n" + noBody, "closed"},
	{"a line without a colon", okLine + "A: 1\r\nCamera ready\r\nB: 2\r\n" + noBody, "closed"},
	{"a bracket in a name", okLine + "A[0]: 1\r\n: 2\r\n" + noBody, "closed"},
	{"a malformed line in an interim response", "HTTP/1.1 100 Continue\r\nA\r\n\r\n" + hello, "closed"},
	{"a name that ends like a length", okLine + "X Old Content Length: 5\r\n" + noBody, "closed"},
	{"a length without a colon", okLine + "Content-Length 1\r\n\r\nx", "refused"},
	{"an encoding in brackets", okLine + "[transfer_encoding]: chunked\r\n" + noBody, "refused"},
	{"a length behind a carriage return", okLine + "A[: 1\rContent-Length: 1\r\n" + noBody, "refused"},
	{"a length from the fold of a dropped field", okLine + "Content-Length:\r\nB c: 2\r\n 1\r\n\r\nx", "refused"},
	{"one length in two spellings", okLine + "Content-Length: 00\r\n" + noBody, "refused"},
	{"an interim response with a bad length",
		"HTTP/1.1 103 Early Hints\r\nContent-Length: x\r\n\r\n" + hello, "refused"},
	{"a length that is announced for the trailer",
		okLine + "Trailer: Content-Length\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "refused"},
	{"a length that is announced for a trailer, without chunks", okLine + "Trailer: Content-Length\r\n\r\nx", "closed"},
}

func TestResponses(t *testing.T) {
	for _, c := range responseCases {
		t.Run(c.name, func(t *testing.T) {
			r := relay(t, c.answer, nil, 0)
			if r.outcome != c.outcome {
				t.Errorf("%s, want %s", r.outcome, c.outcome)
			}
			checkRelayed(t, r, c.answer, 0)
		})
	}
}
