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

// writeTimeout is the send hold time: a connection fails if the peer reads nothing for this long (RFC 9687).
const writeTimeout = 2 * time.Minute

// messageConn reads and writes BGP messages on a TCP connection. One goroutine may read while another one writes.
type messageConn struct {
	net.Conn
	reader *bufio.Reader
}

func newMessageConn(conn net.Conn) *messageConn {
	return &messageConn{Conn: conn, reader: bufio.NewReaderSize(conn, 4*packet.BGP_MAX_MESSAGE_LENGTH)}
}

var errClosedByPeer = errors.New("the peer has closed the connection")

// notificationError is the description of a NOTIFICATION that the peer has sent.
type notificationError string

func (e notificationError) Error() string {
	return "the peer has ended the session: " + string(e)
}

// readMessage returns the next message, which must arrive within holdTime unless that is 0. The body of an UPDATE is
// not parsed. A NOTIFICATION is returned as a notificationError.
func (c *messageConn) readMessage(holdTime time.Duration) (*packet.BGPMessage, error) {
	var deadline time.Time
	if holdTime > 0 {
		deadline = time.Now().Add(holdTime)
	}
	_ = c.SetReadDeadline(deadline)

	msg, err := c.decodeNext()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		text := fmt.Sprintf("the peer has been silent for the hold time of %s", holdTime)
		return nil, packet.NewMessageError(packet.BGP_ERROR_HOLD_TIMER_EXPIRED, 0, nil, text)
	case errors.Is(err, io.EOF), errors.As(err, new(*net.OpError)):
		return nil, errClosedByPeer
	case err != nil:
		return nil, fmt.Errorf("the peer has sent an invalid message: %w", err)
	}

	if notification, ok := msg.Body.(*packet.BGPNotification); ok {
		return nil, notificationError(describeNotification(notification))
	}
	return msg, nil
}

// decodeNext reads and decodes one message. For an UPDATE, it decodes only the header.
func (c *messageConn) decodeNext() (*packet.BGPMessage, error) {
	header, err := c.reader.Peek(packet.BGP_HEADER_LENGTH)
	if err != nil {
		return nil, err
	}
	msg := new(packet.BGPMessage)
	if err := msg.Header.DecodeFromBytes(header); err != nil {
		return nil, err
	}

	length := int(msg.Header.Len)
	if length > packet.BGP_MAX_MESSAGE_LENGTH {
		// The NOTIFICATION must quote the bad length field, which follows the 16-byte marker.
		lengthField := []byte{header[16], header[17]}
		return nil, packet.NewMessageError(packet.BGP_ERROR_MESSAGE_HEADER_ERROR, packet.BGP_ERROR_SUB_BAD_MESSAGE_LENGTH,
			lengthField, "it is too long")
	}
	data, err := c.reader.Peek(length)
	if err != nil {
		return nil, err
	}

	if msg.Header.Type != packet.BGP_MSG_UPDATE {
		// The data comes from the peer, so turn a panic in the parser into an error.
		panicErr := guard.Run(func() { msg, err = parseMessage(msg.Header, bytes.Clone(data)) })
		if panicErr != nil {
			err = panicErr
		}
	}

	_, _ = c.reader.Discard(length)
	return msg, err
}

// parseMessage decodes a complete message, whose header is already decoded. It uses parseOpen instead of gobgp for OPEN
// messages.
func parseMessage(header packet.BGPHeader, data []byte) (*packet.BGPMessage, error) {
	if header.Type != packet.BGP_MSG_OPEN {
		return packet.ParseBGPMessage(data)
	}
	body, err := parseOpen(data[packet.BGP_HEADER_LENGTH:])
	return &packet.BGPMessage{Header: header, Body: body}, err
}

// writeMessages encodes the messages and sends them in a single write.
func (c *messageConn) writeMessages(messages ...*packet.BGPMessage) error {
	var buf []byte
	for _, msg := range messages {
		data, err := msg.Serialize()
		if err != nil {
			return fmt.Errorf("encode a message: %w", err)
		}
		buf = append(buf, data...)
	}

	_ = c.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err := c.Write(buf)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("the peer has read nothing for %s", writeTimeout)
	case err != nil:
		return errClosedByPeer
	}
	return nil
}

// sendNotification sends a NOTIFICATION that tells the peer why the connection is ending. It does nothing unless err is
// a BGP protocol error.
func (c *messageConn) sendNotification(err error) {
	if msgErr, ok := errors.AsType[*packet.MessageError](err); ok {
		_ = c.writeMessages(packet.NewBGPNotificationMessage(msgErr.TypeCode, msgErr.SubTypeCode, msgErr.Data))
	}
}

func unexpectedMessageError(msg *packet.BGPMessage) error {
	text := fmt.Sprintf("the peer has sent an unexpected message of type %d", msg.Header.Type)
	return packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, 0, nil, text)
}

// describeNotification explains a NOTIFICATION for the user. A shutdown message (RFC 9003) is quoted, because the peer
// controls its contents.
func describeNotification(n *packet.BGPNotification) string {
	code, subcode := n.ErrorCode, n.ErrorSubcode
	if code == packet.BGP_ERROR_OPEN_MESSAGE_ERROR && subcode == packet.BGP_ERROR_SUB_BAD_PEER_AS {
		return "it expects another AS number from this node (Bad Peer AS); compare myASN with the router's settings"
	}

	text := packet.NewNotificationErrorCode(code, subcode).String()
	if code != packet.BGP_ERROR_CEASE {
		return text
	}

	switch subcode {
	case subcodeBFDDown:
		return "its BFD session has failed"
	case packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN, packet.BGP_ERROR_SUB_ADMINISTRATIVE_RESET:
		// The data is a length byte, followed by the shutdown message.
		if len(n.Data) > 1 && int(n.Data[0]) < len(n.Data) {
			return fmt.Sprintf("%s: %q", text, n.Data[1:1+int(n.Data[0])])
		}
	}
	return text
}
