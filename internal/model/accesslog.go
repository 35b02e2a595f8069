package model

import "regexp"

// AccessLog is the access log of a class that was taken over.
type AccessLog struct {
	// Format is a line without its end. Its variables have the names that they have in nginx.
	Format          Template
	Escape          LogEscape
	SkipURLs        []*regexp.Regexp // requests whose path with its query matches are not logged
	LogUnknownHosts bool             // requests for hosts that no Ingress has are logged too
	// UsesBackendHeaders and UsesSentHeaders say that Format has headers of the backend's response, and of that to the
	// client.
	UsesBackendHeaders, UsesSentHeaders bool
}

// LogEscape says how the values of variables are written.
type LogEscape uint8

// The ways to escape, as in nginx.
const (
	EscapeHex LogEscape = iota
	EscapeJSON
	EscapeNone
)

// UnknownVariable stands for the variables of a log format that minato does not know. It never has a value.
const UnknownVariable = "unknown"
