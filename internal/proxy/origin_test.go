package proxy

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/iotest"
)

// version2 is a header of the PROXY protocol's version 2.
func version2(command, family, rest string) string {
	return string(proxyV2Signature) + command + family + string([]byte{byte(len(rest) >> 8), byte(len(rest))}) + rest
}

var proxyHeaders = []struct{ name, header, want string }{
	{"version 1", "PROXY TCP4 1.1.1.1 2.2.2.2 1000 443\r\n", "1.1.1.1:1000 2.2.2.2:443"},
	{"version 1 over IPv6", "PROXY TCP6 2001:db8::1 2001:db8::2 1000 443\r\n", "[2001:db8::1]:1000 [2001:db8::2]:443"},
	{"a health check", "PROXY UNKNOWN\r\n", "none"},
	{"an unknown client with addresses", "PROXY UNKNOWN ::1 ::1 1 2\r\n", "none"},
	{"version 2", version2("\x21", "\x11", "\x01\x01\x01\x01\x02\x02\x02\x02\x03\xe8\x01\xbb"), "1.1.1.1:1000 2.2.2.2:443"},
	{"version 2 over IPv6", version2("\x21", "\x21", strings.Repeat("\x20\x01", 16)+"\x03\xe8\x01\xbb"),
		"[2001:2001:2001:2001:2001:2001:2001:2001]:1000 [2001:2001:2001:2001:2001:2001:2001:2001]:443"},
	{"extensions", version2("\x21", "\x11", "\x01\x01\x01\x01\x02\x02\x02\x02\x03\xe8\x01\xbb"+strings.Repeat("x", 1000)),
		"1.1.1.1:1000 2.2.2.2:443"},
	{"a health check in version 2", version2("\x20", "\x00", ""), "none"},
	{"an unknown client in version 2", version2("\x21", "\x00", ""), "none"},
	{"no header", "GET / HTTP/1.1\r\nHost: x\r\n\r\n", "error"},
	{"nothing", "", "error"},
	{"a line that does not end", "PROXY TCP4 " + strings.Repeat("1", 1000), "error"},
	{"a line that is too long", "PROXY UNKNOWN " + strings.Repeat("x", 100) + "\r\n", "error"},
	{"a line without its carriage return", "PROXY TCP4 1.1.1.1 2.2.2.2 1000 443\n", "error"},
	{"another family than that of the address", "PROXY TCP4 ::1 ::1 1000 443\r\n", "error"},
	{"a port that is none", "PROXY TCP4 1.1.1.1 2.2.2.2 1000 65536\r\n", "error"},
	{"a field too many", "PROXY TCP4 1.1.1.1 2.2.2.2 1000 443 1\r\n", "error"},
	{"UDP", version2("\x21", "\x12", strings.Repeat("x", 12)), "error"},
	{"version 3", version2("\x31", "\x11", strings.Repeat("x", 12)), "error"},
	{"too short for its addresses", version2("\x21", "\x11", strings.Repeat("x", 11)), "error"},
	{"an end within the addresses", version2("\x21", "\x11", strings.Repeat("x", 12))[:20], "error"},
	{"an end within the extensions", version2("\x21", "\x11", strings.Repeat("x", 200))[:100], "error"},
}

func readHeaderOf(text string) (result, rest string) {
	r := bufio.NewReaderSize(strings.NewReader(text), 128)
	from, to, err := readProxyHeader(r)
	after, _ := io.ReadAll(r)
	switch {
	case err != nil:
		return "error", ""
	case !from.IsValid():
		return "none", string(after)
	}
	return from.String() + " " + to.String(), string(after)
}

func TestAProxyHeaderMayArriveInPieces(t *testing.T) {
	for _, c := range proxyHeaders {
		if c.want == "error" {
			continue
		}
		if _, _, err := readProxyHeader(bufio.NewReaderSize(iotest.OneByteReader(strings.NewReader(c.header)), 128)); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestHeadersOfTheProxyProtocol(t *testing.T) {
	for _, c := range proxyHeaders {
		got, rest := readHeaderOf(c.header + "GET")
		if c.name == "nothing" || strings.HasPrefix(c.name, "an end") {
			got, rest = readHeaderOf(c.header)
		}
		if got != c.want || got != "error" && rest != "GET" {
			t.Errorf("%s: %s, then %q; want %s", c.name, got, rest, c.want)
		}
	}
}

// FuzzProxyHeader: whatever comes, a header ends where the next bytes begin.
func FuzzProxyHeader(f *testing.F) {
	for _, c := range proxyHeaders {
		f.Add(c.header)
	}
	f.Fuzz(func(t *testing.T, header string) {
		if got, rest := readHeaderOf(header); got != "error" && !strings.HasSuffix(header, rest) {
			t.Errorf("%q leaves %q", header, rest)
		}
	})
}

func TestConnectionsOfALoadBalancerBeginWithTheirClient(t *testing.T) {
	const header, request = "PROXY TCP4 1.1.1.1 2.2.2.2 1000 443\r\n", "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
	for _, c := range []struct{ name, balancer, payload, want string }{
		{"a load balancer", "127.0.0.0/8", header + request, "X-Real-Ip: 1.1.1.1\nX-Request-Id: 1\nX-Scheme: https"},
		{"one that sends no header", "127.0.0.0/8", request, "400 Bad Request"},
		{"a stranger that sends one", "10.0.0.0/8", header + request, "400 Bad Request"},
		{"a stranger", "10.0.0.0/8", request, "X-Real-Ip: 127.0.0.1\nX-Request-Id: 1\nX-Scheme: http"},
	} {
		w := start(t, func(s *Config) { s.ProxyProtocol = []netip.Prefix{netip.MustParsePrefix(c.balancer)} })
		w.serve("x", seen(t))
		payload := strings.Replace(c.payload, "Host: x\r\n", "Host: x\r\nX-Request-Id: 1\r\n", 1)
		if got := w.raw(payload); !strings.Contains(got, c.want) {
			t.Errorf("%s got\n%s", c.name, got)
		}
		if strings.HasPrefix(c.payload, header) && c.balancer == "127.0.0.0/8" {
			raw, err := net.Dial("tcp", w.secure)
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(raw, header)
			secure := tls.Client(raw, &tls.Config{InsecureSkipVerify: true})
			io.WriteString(secure, strings.TrimPrefix(payload, header))
			if got, _ := io.ReadAll(secure); !strings.Contains(string(got), c.want) {
				t.Errorf("%s over TLS got\n%s", c.name, got)
			}
			raw.Close()
		}
		w.stop()
	}
}
