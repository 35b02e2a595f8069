//go:build linux

package compare

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"time"

	"minato/test/kit/poll"
)

// All proxies are measured with TLS 1.3 and these parameters. Their own preferences differ, and so would the costs.
const (
	cipherSuite = tls.TLS_AES_128_GCM_SHA256
	keyExchange = tls.X25519
)

// discardedSessions makes a client ask for session tickets, as browsers do, but never resume a session.
type discardedSessions struct{}

func (discardedSessions) Get(string) (*tls.ClientSessionState, bool) { return nil, false }
func (discardedSessions) Put(string, *tls.ClientSessionState)        {}

// clientConn is a connection to a proxy.
type clientConn struct {
	net.Conn
	tcp *net.TCPConn
}

// open connects to a proxy and requests one page. The caller closes the connection.
func (s *site) open(p runningProxy, over protocol, from netip.Addr, host, page string) (clientConn, string, error) {
	var c clientConn
	err := s.client.Do(func() (err error) {
		c.tcp, err = net.DialTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)),
			net.TCPAddrFromAddrPort(netip.MustParseAddrPort(p.address(over))))
		return err
	})
	if err != nil {
		return c, "", err
	}
	c.Conn = c.tcp
	body := ""
	err = c.SetDeadline(time.Now().Add(poll.Timeout))
	if err == nil && over.tls {
		c.Conn, err = handshake(c.tcp, host, over)
	}
	if err == nil && over == http2TLS {
		body, err = c.getOverHTTP2(host, page)
	} else if err == nil {
		body, err = c.get(host, page)
	}
	if err != nil {
		c.tcp.Close()
	}
	return c, body, err
}

// fetch requests one page over a connection of its own.
func (s *site) fetch(p runningProxy, over protocol, host, page string) (string, error) {
	c, body, err := s.open(p, over, clientAddr, host, page)
	if err == nil {
		c.Close()
	}
	return body, err
}

func handshake(c net.Conn, host string, over protocol) (net.Conn, error) {
	secure := tls.Client(c, &tls.Config{ServerName: host, InsecureSkipVerify: true, MinVersion: tls.VersionTLS13,
		CurvePreferences: []tls.CurveID{keyExchange}, NextProtos: []string{over.alpn},
		ClientSessionCache: discardedSessions{}})
	if err := secure.Handshake(); err != nil {
		return nil, err
	}
	state := secure.ConnectionState()
	if state.CipherSuite != cipherSuite {
		return nil, fmt.Errorf("the cipher suite is %s, not %s", tls.CipherSuiteName(state.CipherSuite),
			tls.CipherSuiteName(cipherSuite))
	}
	// Traefik makes an RSA certificate of its own if it cannot use the given one, and RSA costs much more.
	if got := state.PeerCertificates[0].PublicKeyAlgorithm; got != x509.ECDSA {
		return nil, fmt.Errorf("the certificate's key is for %s, not ECDSA", got)
	}
	return secure, nil
}

func (c clientConn) get(host, page string) (string, error) {
	if _, err := fmt.Fprintf(c, "GET /%s HTTP/1.1\r\nHost: %s\r\n\r\n", page, host); err != nil {
		return "", err
	}
	return readPage(http.ReadResponse(bufio.NewReader(c), nil))
}

// getOverHTTP2 can be called once for a connection, and leaves it open.
func (c clientConn) getOverHTTP2(host, page string) (string, error) {
	defer c.SetDeadline(time.Time{}) // the client goes on reading
	client := http.Client{Transport: &http.Transport{ForceAttemptHTTP2: true,
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) { return c.Conn, nil }}}
	return readPage(client.Get("https://" + host + "/" + page))
}

func readPage(response *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", statusError(response.StatusCode)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// statusError is a complete answer with another status than 200.
type statusError int

func (e statusError) Error() string { return fmt.Sprintf("the status is %d", int(e)) }
