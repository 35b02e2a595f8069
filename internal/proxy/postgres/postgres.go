// Package postgres speaks the first messages of PostgreSQL's protocol. Its clients ask for TLS before they begin the
// handshake, so a proxy must agree before it can see the server name.
package postgres

import (
	"errors"
	"fmt"
	"io"
	"net"

	"minato/internal/proxy/wire"
)

// ALPN is the protocol on which a client insists if it begins TLS without asking.
const ALPN = "postgresql"

// Each request is its length and a code. No record of TLS begins with a zero.
const (
	sslRequest = "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	gssRequest = "\x00\x00\x00\x08\x04\xd2\x16\x30"
)

// AcceptSSLRequest agrees if a client asks for TLS. It declines GSSAPI, for which a client with a Kerberos ticket asks
// first. The result has all other bytes again.
func AcceptSSLRequest(c net.Conn) (_ net.Conn, wantsTLS bool, err error) {
	request := make([]byte, len(sslRequest))
	if _, err = io.ReadFull(c, request); err == nil && string(request) == gssRequest {
		if _, err = io.WriteString(c, "N"); err == nil {
			_, err = io.ReadFull(c, request)
		}
	}
	if err != nil || string(request) != sslRequest {
		return wire.WithPrefix(c, request), false, err
	}
	_, err = io.WriteString(c, "S")
	return c, true, err
}

// SendSSLRequest asks a server for TLS.
func SendSSLRequest(c net.Conn) error {
	response := make([]byte, 1) // anything after it must go through TLS (CVE-2021-23222)
	_, err := io.WriteString(c, sslRequest)
	if err == nil {
		_, err = io.ReadFull(c, response)
	}
	if err == nil && response[0] != 'S' {
		err = errors.New("the server declines; set ssl=on")
	}
	if err != nil {
		return fmt.Errorf("ask PostgreSQL for TLS: %w", err)
	}
	return nil
}
