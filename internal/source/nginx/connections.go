package nginx

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// maxRequestHeaderBytes is the proxy's limit for the request line and all headers together.
const maxRequestHeaderBytes = 36 << 10

func (g *GlobalConfig) readConnections(keys *reader) {
	timeouts := &g.ClientTimeouts
	timeouts.Idle = keys.getClientTimeout("keep-alive")
	timeouts.Header = keys.getClientTimeout("client-header-timeout")
	timeouts.Body = keys.getClientTimeout("client-body-timeout")
	timeouts.DisableHTTP2 = !keys.getBoolOr("use-http2", true)

	const timeoutKey = "proxy-protocol-header-timeout"
	if value := keys.getRaw(timeoutKey); value != "" {
		timeout, err := time.ParseDuration(value)
		timeouts.ProxyProtocolHeader = max(timeout, 0)
		if err != nil {
			keys.reportHint(timeoutKey, `write a time such as "5s"`)
		}
	}

	const buffersKey = "large-client-header-buffers"
	if value := keys.getString(buffersKey); value != "" && !headerBuffersFit(value) {
		keys.reportProblem(buffersKey,
			"the request line and all headers may have %d KB together, and larger requests get error 431",
			maxRequestHeaderBytes>>10)
	}
}

// readShutdownTimeout reads worker-shutdown-timeout. In nginx, 0 means no limit.
func (g *GlobalConfig) readShutdownTimeout(keys *reader) {
	const unset = -1
	switch timeout := keys.getDuration("worker-shutdown-timeout", unset); timeout {
	case unset:
	case 0:
		g.ShutdownTimeout = math.MaxInt64
	default:
		g.ShutdownTimeout = timeout
	}
}

// getClientTimeout returns a timeout that is given in seconds. A result of 0 selects the proxy's default.
func (r *reader) getClientTimeout(name string) time.Duration {
	seconds := r.getInt(name, math.MaxInt32, -1)
	if seconds == 0 {
		r.reportProblem(name, "minato needs at least one second, and uses its default")
	}
	return time.Duration(max(seconds, 0)) * time.Second
}

// headerBuffersFit reports whether a buffer count and size, such as "4 8k", stay within maxRequestHeaderBytes.
func headerBuffersFit(value string) bool {
	countText, sizeText, _ := strings.Cut(value, " ")
	count, err := strconv.ParseInt(countText, 10, 64)
	size, _ := parseSize(sizeText)
	return err == nil && size > 0 && count <= maxRequestHeaderBytes/size
}
