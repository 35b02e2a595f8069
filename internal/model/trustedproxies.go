package model

import "net/netip"

// TrustedProxies says which proxies in front of minato may report the client's address, and which request headers reach
// the backends. It applies to a whole IngressClass.
type TrustedProxies struct {
	// Ranges lists the proxies that may report the client's IP, through the PROXY protocol or ForwardedForHeader.
	Ranges        []netip.Prefix
	ProxyProtocol bool
	UseRealIP     bool // take the client's IP from ForwardedForHeader
	// TrustForwarded accepts X-Forwarded-Proto, X-Forwarded-Host and X-Forwarded-Port from any client, even one outside
	// Ranges, as ingress-nginx does.
	TrustForwarded                          bool
	ForwardedForHeader, ForwardedHostHeader string // used instead of X-Forwarded-For and X-Forwarded-Host
	// FullForwardedFor sends the whole X-Forwarded-For chain to backends instead of only the client's IP.
	FullForwardedFor bool

	AllowUnderscores, AllowDots bool // allow these characters in header names
	SendOriginalURI             bool // send X-Original-URI to backends
	NoRequestID                 bool // do not generate X-Request-ID, but pass on the client's
}

// ClassHeaders holds the header changes that apply to all requests of a class.
type ClassHeaders struct {
	HSTS                  string   // the value of Strict-Transport-Security; if empty, the header is not sent
	Request, Response     []Header // set on requests to backends, and on responses to clients
	HiddenResponseHeaders []string // backend response headers that are not passed to the client
	AllowedCustomHeaders  []string // the headers that ingress-nginx allows in the custom-headers annotation
	HideServerHeader      bool     // do not pass on the backend's Server header
}
