// Package http2 judges the proxy's engine for HTTP/2 from outside: beside the standard engine, under floods, and with
// real clients. test/oracle/h2spec runs the conformance tests against the same proxy.
package http2
