package route

import (
	"fmt"
	"net/netip"
)

// Settings are those of the HTTP proxies that their administrator chooses.
type Settings struct {
	AccessLog LogFormat `json:"accessLog,omitempty"`
	// TrustedProxies are addresses of HTTP proxies in front. Their headers X-Forwarded-* say who the client is.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	// ProxyProtocol are addresses of load balancers whose connections begin with a header of the PROXY protocol.
	ProxyProtocol []netip.Prefix `json:"proxyProtocol,omitempty"`
	Engine        Engine         `json:"engine,omitempty"`
}

// TrustsProxies reports whether some proxy in front may say who the client is.
func (s Settings) TrustsProxies() bool { return len(s.TrustedProxies)+len(s.ProxyProtocol) > 0 }

// LogFormat is a format of the access log; empty for none.
type LogFormat string

// The formats. LogCombined is that of the same name in Apache and nginx.
const (
	LogJSON     LogFormat = "json"
	LogCombined LogFormat = "combined"
)

// ParseLogFormat reads the name of a format. An empty text stands for no access log.
func ParseLogFormat(text string) (LogFormat, error) {
	switch f := LogFormat(text); f {
	case "", LogJSON, LogCombined:
		return f, nil
	}
	return "", fmt.Errorf("%q is no format of the access log; choose %s or %s", text, LogJSON, LogCombined)
}

// Engine names the code that speaks HTTP/1.1, and HTTP/2 with clients. The empty name is EngineMinato.
type Engine string

// The engines. EngineStandard is net/http, which speaks HTTP/2 with backends in any case.
const (
	EngineMinato   Engine = "minato"
	EngineStandard Engine = "standard"
)

// ParseEngine reads the name of an engine.
func ParseEngine(text string) (Engine, error) {
	switch e := Engine(text); e {
	case "", EngineMinato, EngineStandard:
		return e, nil
	}
	return "", fmt.Errorf("%q is no HTTP engine; choose %s or %s", text, EngineMinato, EngineStandard)
}
