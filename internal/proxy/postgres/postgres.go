// Package postgres implements the TLS negotiation of the PostgreSQL protocol. Clients send an SSLRequest before the TLS
// handshake, so a proxy must accept it before it can see the server name.
package postgres

import (
	"errors"
	"fmt"
	"io"
	"net"

	"minato/internal/proxy/wire"
)

// ALPN is the protocol name that a client requires when it starts TLS directly, without an SSLRequest.
const ALPN = "postgresql"

// The SSLRequest and GSSENCRequest messages: a length followed by a code. They cannot be mistaken for TLS, whose
// records never start with a zero byte.
const (
	sslRequest = "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	gssRequest = "\x00\x00\x00\x08\x04\xd2\x16\x30"
)

// AcceptSSLRequest reads the client's first message, and accepts it if it is an SSLRequest. It first declines GSSAPI
// encryption, which a client with a Kerberos ticket requests before TLS. Any other bytes read are put back into the
// returned connection.
func AcceptSSLRequest(c net.Conn) (_ net.Conn, wantsTLS bool, err error) {
	request := make([]byte, len(sslRequest))
	_, err = io.ReadFull(c, request)
	if err == nil && string(request) == gssRequest {
		_, err = io.WriteString(c, "N") // decline; the client may then ask for TLS
		if err == nil {
			_, err = io.ReadFull(c, request)
		}
	}
	if err != nil || string(request) != sslRequest {
		return wire.WithPrefix(c, request), false, err
	}

	_, err = io.WriteString(c, "S") // accept; the TLS handshake follows
	return c, true, err
}

// SendSSLRequest asks a PostgreSQL server to switch to TLS, and returns an error if it declines.
func SendSSLRequest(c net.Conn) error {
	response := make([]byte, 1) // read only one byte; anything more must go through TLS (CVE-2021-23222)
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
