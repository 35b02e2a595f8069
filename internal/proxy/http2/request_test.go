package http2

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
	"minato/test/kit/proxytest"
)

func TestAMalformedRequestLosesOnlyItsStream(t *testing.T) {
	all := [][]string{
		proxytest.RequestFields("GET", "http://y/"), proxytest.RequestFields("GET", "/a b"),
		proxytest.RequestFields("GET", "*"),
		proxytest.RequestFields("GET", ""), proxytest.RequestFields("", "/"), proxytest.RequestFields("CONNECT", "/"),
		proxytest.RequestFields("GET", "/\r\n"), {":method=GET", ":path=/"}, {":method=GET", ":scheme=ftp", ":path=/"},
		proxytest.RequestFields("GET ", "/"), proxytest.RequestFields("GET", "/?a\t"),
	}
	for _, fields := range []string{
		"host=y", "host=x:443", "host=x|host=x", "host=", "connection=close", "keep-alive=1", "proxy-connection=a",
		"transfer-encoding=chunked", "upgrade=h2c", "te=gzip", "te=trailers, gzip", "content-length=-1",
		"content-length=+0", "content-length=", "content-length=0|content-length=0", "A=b", "a b=c", "a:b=c", "=a",
		"a=b\r\nc: d", "a=b\n", "a=\x00", ":path=/", ":protocol=websocket", "a=b|:status=200",
		"a= b\r", "a =b", "host=x ", "content-length= 0",
	} {
		all = append(all, proxytest.RequestFields("POST", "/", strings.Split(fields, "|")...))
	}
	for _, fields := range all {
		connected(t, func(c *client) {
			c.SendHeaders(1, false, fields...)
			c.WriteData(1, false, []byte("these frames cross the reset"))
			c.SendHeaders(1, true, "a=b")
			c.get(3, "/")
			if c.expect("1 RST_STREAM PROTOCOL_ERROR", served(3)); c.begun.Load() != 1 || c.t.Failed() {
				c.t.Errorf("%q: %d requests have begun", fields, c.begun.Load())
			}
		})
	}
}

func TestTheHandlerGetsARequestAsFromHTTP1(t *testing.T) {
	for fields, want := range map[string]string{
		":authority=x host=X:443 x-a=1 te=trailers x-a=": "x [{X-A 1} {Te trailers} {X-A }]",
		"host=y cookie=a=1 accept=* cookie=b=2":          "y [{Accept *} {Cookie a=1; b=2}]",
	} {
		connected(t, func(c *client) {
			got := make(chan string, 1)
			c.answer = func(r *message.Request, _ message.Responder) { got <- fmt.Sprint(r.Query, r.Host, " ", r.Header) }
			c.SendHeaders(1, true, strings.Fields(":method=GET :scheme=https :path=/answer?q= "+fields)...)
			if got := <-got; got != "?q="+want {
				c.t.Errorf("%s: got %s, want %s", fields, got, want)
			}
		})
	}
}

func TestNobodyGetsTheWholeOfABodyWithAWrongLength(t *testing.T) {
	for _, sizes := range [][]int{{0}, {4}, {6}, {5, 1}, {5, 0, 1}} {
		connected(t, func(c *client) {
			c.post(1, "/", "content-length=5")
			for i, size := range sizes {
				c.expect()
				c.WriteData(1, i == len(sizes)-1, make([]byte, size))
			}
			c.get(3, "/", "content-length=5")
			if c.expect("1 RST_STREAM PROTOCOL_ERROR", "3 RST_STREAM PROTOCOL_ERROR"); c.read.Load() >= 5 {
				c.t.Errorf("%v: the handler has read %d bytes", sizes, c.read.Load())
			}
		})
	}
}

func TestALargeHeaderGetsError431(t *testing.T) {
	const refused = "1 HEADERS :status=431 content-length=0 END"
	for _, test := range []struct {
		fields, size int
		want         string
	}{{1000, 0, served(1)}, {1001, 0, refused}, {11, 3000, served(1)}, {13, 3000, refused}, {5000, 3000, refused},
		{1, 70_000, refused}} {
		connected(t, func(c *client) {
			c.get(1, "/", slices.Repeat([]string{"a=" + strings.Repeat("b", test.size)}, test.fields)...)
			c.get(3, "/")
			c.expect(test.want, served(3))
		})
	}
}

func TestABlockThatWasNotDecodedEndsTheConnection(t *testing.T) {
	connected(t, func(c *client) {
		c.WriteRawFrame(h2.FrameHeaders, h2.FlagHeadersPadded|h2.FlagHeadersEndHeaders, 1, []byte{9, 0x82})
		c.expect("0 GOAWAY 0 PROTOCOL_ERROR")
	})
}
