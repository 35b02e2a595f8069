package route

import (
	"fmt"
	"net/netip"
)

// Settings holds the administrator's configuration of the HTTP proxies.
type Settings struct {
	AccessLog LogFormat `json:"accessLog,omitempty"`
	// TrustedProxies lists the addresses of HTTP proxies whose X-Forwarded-* headers are trusted to identify the client.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	// ProxyProtocol lists the addresses of load balancers whose connections start with a PROXY protocol header.
	ProxyProtocol []netip.Prefix `json:"proxyProtocol,omitempty"`
	Engine        HTTPEngine     `json:"engine,omitempty"`
}

// TrustsProxies reports whether any proxy or load balancer is trusted to report the client's address.
func (s Settings) TrustsProxies() bool { return len(s.TrustedProxies)+len(s.ProxyProtocol) > 0 }

// LogFormat is a format of the access log. The empty format disables the log.
type LogFormat string

// The access log formats. LogCombined is the "combined" format of Apache and nginx.
const (
	LogJSON     LogFormat = "json"
	LogCombined LogFormat = "combined"
)

// ParseLogFormat parses the name of an access log format. The empty string means no access log.
func ParseLogFormat(text string) (LogFormat, error) {
	switch f := LogFormat(text); f {
	case "", LogJSON, LogCombined:
		return f, nil
	}
	return "", fmt.Errorf("%q is no format of the access log; choose %s or %s", text, LogJSON, LogCombined)
}

// HTTPEngine selects the implementation of HTTP/1.1, and of HTTP/2 towards clients. The empty value means EngineMinato.
type HTTPEngine string

// The HTTP engines. EngineStandard is net/http, which is always used for HTTP/2 towards backends.
const (
	EngineMinato   HTTPEngine = "minato"
	EngineStandard HTTPEngine = "standard"
)

// ParseEngine parses the name of an HTTP engine.
func ParseEngine(text string) (HTTPEngine, error) {
	switch e := HTTPEngine(text); e {
	case "", EngineMinato, EngineStandard:
		return e, nil
	}
	return "", fmt.Errorf("%q is no HTTP engine; choose %s or %s", text, EngineMinato, EngineStandard)
}
