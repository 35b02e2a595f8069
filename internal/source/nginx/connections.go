package nginx

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// maxRequestHeaderBytes is the proxy's limit for the request line and all headers.
const maxRequestHeaderBytes = 36 << 10

// readConnections reads the keys for the connections of clients.
func (g *GlobalConfig) readConnections(keys *reader) {
	c := &g.ClientTimeouts
	for _, k := range []struct {
		name string
		to   *time.Duration
	}{{"keep-alive", &c.Idle}, {"client-header-timeout", &c.Header}, {"client-body-timeout", &c.Body}} {
		seconds := keys.getInt(k.name, math.MaxInt32, -1)
		*k.to = time.Duration(max(seconds, 0)) * time.Second
		if seconds == 0 {
			keys.reportProblem(k.name, "minato needs at least one second, and uses its default")
		}
	}

	c.DisableHTTP2 = !keys.getBoolOr("use-http2", true)

	const timeout = "proxy-protocol-header-timeout"
	if text := keys.getRaw(timeout); text != "" {
		limit, err := time.ParseDuration(text)
		c.ProxyHeader = max(limit, 0)
		if err != nil {
			keys.reportHint(timeout, `write a time such as "5s"`)
		}
	}

	const buffers = "large-client-header-buffers"
	if text := keys.getString(buffers); text != "" && !headerBuffersFit(text) {
		keys.reportProblem(buffers, "the request line and all headers may have %d KB together, and larger requests get error 431",
			maxRequestHeaderBytes>>10)
	}
}

// headerBuffersFit reports whether a number and a size of buffers, such as "4 8k", hold no more than the proxy accepts.
func headerBuffersFit(text string) bool {
	number, size, _ := strings.Cut(text, " ")
	n, err := strconv.ParseInt(number, 10, 64)
	each, _ := parseSize(size) // 0 if it is not a size
	return err == nil && each > 0 && n <= maxRequestHeaderBytes/each
}
