package model

import "net/netip"

// TrustedProxies says what a class believes of the proxies in front of it, and which headers of clients it passes on.
type TrustedProxies struct {
	// Ranges are the proxies that may say who the client is, by the PROXY protocol or by ForwardedForHeader.
	Ranges        []netip.Prefix
	ProxyProtocol bool
	UseRealIP     bool // ForwardedForHeader names the client
	// TrustForwarded says that X-Forwarded-Proto, -Host and -Port are believed. As in ingress-nginx, anybody may send
	// them.
	TrustForwarded                          bool
	ForwardedForHeader, ForwardedHostHeader string // in place of X-Forwarded-For and X-Forwarded-Host
	// backends get all addresses in X-Forwarded-For, and not only that of the client
	FullForwardedFor bool

	AllowUnderscores, AllowDots bool // names of headers may have them
	SendOriginalURI             bool // backends get X-Original-URI
	NoRequestID                 bool // backends get X-Request-ID only from the client
}

// ClassHeaders are the changes of headers for all requests of a class.
type ClassHeaders struct {
	HSTS              string   // the value of Strict-Transport-Security; empty: it is not sent
	Request, Response []Header // for backends, and for clients
	Hidden            []string // of the responses of backends
	Allowed           []string // by ingress-nginx, for custom-headers
	HideServer        bool     // the header Server of backends
}
