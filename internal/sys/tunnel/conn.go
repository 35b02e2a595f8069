package tunnel

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"minato/internal/sys/portforward"
)

// upgradedConn is a tunnel's connection after the HTTP upgrade. It implements portforward.Stream.
type upgradedConn struct {
	net.Conn
	reader io.Reader // returns the bytes that net/http has buffered, then reads Conn
}

func (s upgradedConn) Read(p []byte) (int, error) { return s.reader.Read(p) }

// socket returns the connection below TLS.
func (s upgradedConn) socket() net.Conn {
	if c, ok := s.Conn.(*tls.Conn); ok {
		return c.NetConn()
	}
	return s.Conn
}

// Close closes the TCP socket directly. Closing TLS would send close_notify, and the peer would mistake an aborted
// connection for a complete one.
func (s upgradedConn) Close() error { return s.socket().Close() }

// CloseWrite half-closes the connection. It first tries TLS close_notify, which works through any proxy. Sending that
// times out if the peer reads slowly, so it falls back to a TCP half-close.
func (s upgradedConn) CloseWrite() error {
	for _, c := range []net.Conn{s.Conn, s.socket()} {
		if c, ok := c.(interface{ CloseWrite() error }); ok && c.CloseWrite() == nil {
			return nil
		}
	}
	return s.Close()
}

func (s upgradedConn) SetLinger(seconds int) error {
	if c, ok := s.socket().(portforward.Stream); ok {
		return c.SetLinger(seconds)
	}
	return errors.ErrUnsupported
}

// lengthPrefixSize is the size of the length field that precedes each datagram.
const lengthPrefixSize = 2

// datagramConn carries UDP datagrams over a stream, one for each Read and Write.
type datagramConn struct {
	upgradedConn
	buffer *bufio.Reader
}

func newDatagramConn(s upgradedConn) datagramConn {
	return datagramConn{s, bufio.NewReaderSize(s, lengthPrefixSize+portforward.MaxDatagramSize)}
}

// Read consumes only whole datagrams, so it can be repeated after a timeout.
func (d datagramConn) Read(p []byte) (int, error) {
	frame, err := d.buffer.Peek(lengthPrefixSize)
	if err == nil {
		frame, err = d.buffer.Peek(lengthPrefixSize + int(binary.BigEndian.Uint16(frame)))
	}
	if err != nil {
		return 0, err
	}
	n := copy(p, frame[lengthPrefixSize:])
	_, err = d.buffer.Discard(len(frame))
	return n, err
}

// writeTimeout limits a write to a peer that does not read. Such a write would block all other clients of the UDP port.
const writeTimeout = 5 * time.Second

func (d datagramConn) Write(p []byte) (int, error) {
	_ = d.SetWriteDeadline(time.Now().Add(writeTimeout))
	frame := binary.BigEndian.AppendUint16(nil, uint16(len(p)))
	frame = append(frame, p...)
	if _, err := d.upgradedConn.Write(frame); err != nil {
		d.Close() // the stream is unusable after a partial datagram
		return 0, err
	}
	return len(p), nil
}
