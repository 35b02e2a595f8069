// Package neterr classifies the errors of connections in the same way on every system. On Windows, syscall.ECONNREFUSED
// and the like never match, because Winsock has its own error numbers.
package neterr

import (
	"errors"
	"net"
	"syscall"
)

// The error numbers of Winsock. No other system has numbers in this range.
const (
	wsaNetworkUnreachable syscall.Errno = 10051
	wsaConnectionReset    syscall.Errno = 10054
	wsaTimedOut           syscall.Errno = 10060
	wsaConnectionRefused  syscall.Errno = 10061
	wsaHostUnreachable    syscall.Errno = 10065
)

// IsRefused reports whether nothing listens at the address.
func IsRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, wsaConnectionRefused)
}

// IsReset reports whether the peer has reset the connection.
func IsReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, wsaConnectionReset)
}

// IsUnreachable reports whether there is no route to the address.
func IsUnreachable(err error) bool {
	return errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, wsaNetworkUnreachable) ||
		errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, wsaHostUnreachable)
}

// IsTimeout reports whether the peer has not answered in time.
func IsTimeout(err error) bool {
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		return true
	}
	return errors.Is(err, wsaTimedOut)
}
