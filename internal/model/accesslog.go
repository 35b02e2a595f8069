package model

import "regexp"

// AccessLog is the access log of a class that was taken over.
type AccessLog struct {
	// Format is a line without its end. Its variables have the names that they have in nginx.
	Format       Text
	Escape       LogEscape
	Skip         []*regexp.Regexp // requests whose path with its query matches are not logged
	UnknownHosts bool             // requests for hosts that no Ingress has are logged too
	// BackendHeaders and SentHeaders say that Format has headers of the backend's response, and of that to the client.
	BackendHeaders, SentHeaders bool
}

// LogEscape says how the values of variables are written.
type LogEscape uint8

// The ways to escape, as in nginx.
const (
	EscapeHex LogEscape = iota
	EscapeJSON
	EscapeNone
)

// NoVariable stands for the variables of a log format that minato does not know. It never has a value.
const NoVariable = "unknown"
