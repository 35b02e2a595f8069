package model

import "regexp"

// AccessLog holds the access log settings from the ConfigMap of ingress-nginx.
type AccessLog struct {
	// Format is the template for one log line, without the newline. It uses nginx's variable names.
	Format          Template
	Escape          LogEscape
	SkipURLs        []*regexp.Regexp // requests are not logged if their path and query match
	LogUnknownHosts bool             // also log requests for hosts that no Ingress serves
	// LogsBackendResponseHeaders is true if Format refers to headers of the backend's response. LogsClientResponseHeaders
	// is true if it refers to headers of the response that is sent to the client.
	LogsBackendResponseHeaders, LogsClientResponseHeaders bool
}

// LogEscape says how the values of variables are escaped in the access log.
type LogEscape uint8

// The escape modes of nginx's log_format directive.
const (
	EscapeHex LogEscape = iota
	EscapeJSON
	EscapeNone
)

// UnknownVariable stands in for any variable in a log format that minato does not support. It never has a value.
const UnknownVariable = "unknown"
