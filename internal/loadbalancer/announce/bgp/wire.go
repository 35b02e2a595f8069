//go:build linux

package bgp

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"minato/internal/sys/guard"
)

// writeTimeout ends a connection whose peer has stopped reading (RFC 9687).
const writeTimeout = 2 * time.Minute

// messageConn reads and writes messages. One goroutine may read while another one writes.
type messageConn struct {
	net.Conn
	reader *bufio.Reader
}

func newMessageConn(conn net.Conn) *messageConn {
	return &messageConn{conn, bufio.NewReaderSize(conn, 4*packet.BGP_MAX_MESSAGE_LENGTH)}
}

var errClosedByPeer = errors.New("the peer has closed the connection")

// notificationError is a NOTIFICATION of the peer, in words.
type notificationError string

func (n notificationError) Error() string { return "the peer has ended the session: " + string(n) }

// readMessage returns the next message, which must come within hold unless that is 0. An UPDATE has no body. A NOTIFICATION
// is an error.
func (w *messageConn) readMessage(hold time.Duration) (*packet.BGPMessage, error) {
	var deadline time.Time
	if hold > 0 {
		deadline = time.Now().Add(hold)
	}

	_ = w.SetReadDeadline(deadline)
	m, err := w.decodeNext()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, packet.NewMessageError(packet.BGP_ERROR_HOLD_TIMER_EXPIRED, 0, nil,
			fmt.Sprintf("the peer has been silent for the hold time of %s", hold))
	case errors.Is(err, io.EOF), errors.As(err, new(*net.OpError)):
		return nil, errClosedByPeer
	case err != nil:
		return nil, fmt.Errorf("the peer has sent an invalid message: %w", err)
	}

	if n, ok := m.Body.(*packet.BGPNotification); ok {
		return nil, notificationError(describeNotification(n))
	}
	return m, nil
}

func (w *messageConn) decodeNext() (m *packet.BGPMessage, err error) {
	b, err := w.reader.Peek(packet.BGP_HEADER_LENGTH)
	if err != nil {
		return nil, err
	}

	m = new(packet.BGPMessage)
	if err := m.Header.DecodeFromBytes(b); err != nil {
		return nil, err
	}

	length := int(m.Header.Len)
	if length > packet.BGP_MAX_MESSAGE_LENGTH {
		return nil, packet.NewMessageError(packet.BGP_ERROR_MESSAGE_HEADER_ERROR, packet.BGP_ERROR_SUB_BAD_MESSAGE_LENGTH,
			[]byte{b[16], b[17]}, "it is too long")
	}
	if b, err = w.reader.Peek(length); err != nil {
		return nil, err
	}

	if m.Header.Type != packet.BGP_MSG_UPDATE {
		if failure := guard.Run(func() { m, err = parseMessage(m.Header, bytes.Clone(b)) }); failure != nil {
			err = failure
		}
	}

	_, _ = w.reader.Discard(length)
	return m, err
}

// parseMessage decodes a whole message.
func parseMessage(header packet.BGPHeader, b []byte) (*packet.BGPMessage, error) {
	if header.Type != packet.BGP_MSG_OPEN {
		return packet.ParseBGPMessage(b)
	}
	body, err := parseOpen(b[packet.BGP_HEADER_LENGTH:])
	return &packet.BGPMessage{Header: header, Body: body}, err
}

func (w *messageConn) writeMessages(all ...*packet.BGPMessage) error {
	var out []byte
	for _, m := range all {
		b, err := m.Serialize()
		if err != nil {
			return fmt.Errorf("encode a message: %w", err)
		}
		out = append(out, b...)
	}

	_ = w.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err := w.Write(out)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("the peer has read nothing for %s", writeTimeout)
	case err != nil:
		return errClosedByPeer
	}
	return nil
}

// sendNotification tells the peer why the connection ends, if err is an error of the protocol.
func (w *messageConn) sendNotification(err error) {
	if e, ok := errors.AsType[*packet.MessageError](err); ok {
		_ = w.writeMessages(packet.NewBGPNotificationMessage(e.TypeCode, e.SubTypeCode, e.Data))
	}
}

func unexpectedMessageError(m *packet.BGPMessage) error {
	return packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, 0, nil,
		fmt.Sprintf("the peer has sent an unexpected message of type %d", m.Header.Type))
}

// describeNotification words a NOTIFICATION. Its text (RFC 9003) is quoted, because the peer has written it.
func describeNotification(n *packet.BGPNotification) string {
	text := packet.NewNotificationErrorCode(n.ErrorCode, n.ErrorSubcode).String()
	switch [2]uint8{n.ErrorCode, n.ErrorSubcode} {
	case [2]uint8{packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_BAD_PEER_AS}:
		return "it expects another AS number from this node (Bad Peer AS); compare myASN with the router's settings"
	case [2]uint8{packet.BGP_ERROR_CEASE, subcodeBFDDown}:
		return "its BFD session has failed"
	case [2]uint8{packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN},
		[2]uint8{packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_RESET}:
		if len(n.Data) > 1 && int(n.Data[0]) < len(n.Data) {
			return fmt.Sprintf("%s: %q", text, n.Data[1:1+int(n.Data[0])])
		}
	}
	return text
}
