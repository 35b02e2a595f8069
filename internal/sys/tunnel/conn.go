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

// stream is an upgraded connection. It is a portforward.Stream.
type stream struct {
	net.Conn
	reader io.Reader // reads Conn, after the bytes that HTTP has buffered
}

func (s stream) Read(p []byte) (int, error) { return s.reader.Read(p) }

// socket returns the connection below TLS.
func (s stream) socket() net.Conn {
	if c, ok := s.Conn.(*tls.Conn); ok {
		return c.NetConn()
	}
	return s.Conn
}

// Close sends no alert of TLS, because the peer would take a broken connection for a finished one.
func (s stream) Close() error { return s.socket().Close() }

// CloseWrite prefers the alert of TLS, which passes every proxy. But TLS gives up on it if the peer reads slowly.
func (s stream) CloseWrite() error {
	for _, c := range []net.Conn{s.Conn, s.socket()} {
		if c, ok := c.(interface{ CloseWrite() error }); ok && c.CloseWrite() == nil {
			return nil
		}
	}
	return s.Close()
}

func (s stream) SetLinger(seconds int) error {
	if c, ok := s.socket().(portforward.Stream); ok {
		return c.SetLinger(seconds)
	}
	return errors.ErrUnsupported
}

// lengthPrefixSize is the size of the length before a datagram.
const lengthPrefixSize = 2

// datagramConn carries one datagram for each Read and Write.
type datagramConn struct {
	stream
	buffer *bufio.Reader
}

func newDatagramConn(s stream) datagramConn {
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

// writeTimeout ends a connection whose peer does not read, because the other clients of a UDP port wait meanwhile.
const writeTimeout = 5 * time.Second

func (d datagramConn) Write(p []byte) (int, error) {
	_ = d.SetWriteDeadline(time.Now().Add(writeTimeout))
	if _, err := d.stream.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(p))), p...)); err != nil {
		d.Close() // a part of the datagram may be sent
		return 0, err
	}
	return len(p), nil
}
