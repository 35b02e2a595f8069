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

// wire reads and writes messages. One goroutine may read while another one writes.
type wire struct {
	net.Conn
	reader *bufio.Reader
}

func newWire(conn net.Conn) *wire {
	return &wire{conn, bufio.NewReaderSize(conn, 4*packet.BGP_MAX_MESSAGE_LENGTH)}
}

var errClosedByPeer = errors.New("the peer has closed the connection")

// notification is a NOTIFICATION of the peer, in words.
type notification string

func (n notification) Error() string { return "the peer has ended the session: " + string(n) }

// read returns the next message, which must come within hold unless that is 0. An UPDATE has no body. A NOTIFICATION
// is an error.
func (w *wire) read(hold time.Duration) (*packet.BGPMessage, error) {
	var deadline time.Time
	if hold > 0 {
		deadline = time.Now().Add(hold)
	}

	_ = w.SetReadDeadline(deadline)
	m, err := w.next()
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
		return nil, notification(describe(n))
	}
	return m, nil
}

func (w *wire) next() (m *packet.BGPMessage, err error) {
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
		if failure := guard.Run(func() { m, err = parse(m.Header, bytes.Clone(b)) }); failure != nil {
			err = failure
		}
	}

	_, _ = w.reader.Discard(length)
	return m, err
}

// parse decodes a whole message.
func parse(header packet.BGPHeader, b []byte) (*packet.BGPMessage, error) {
	if header.Type != packet.BGP_MSG_OPEN {
		return packet.ParseBGPMessage(b)
	}
	body, err := parseOpen(b[packet.BGP_HEADER_LENGTH:])
	return &packet.BGPMessage{Header: header, Body: body}, err
}

func (w *wire) write(all ...*packet.BGPMessage) error {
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

// notify tells the peer why the connection ends, if err is an error of the protocol.
func (w *wire) notify(err error) {
	if e, ok := errors.AsType[*packet.MessageError](err); ok {
		_ = w.write(packet.NewBGPNotificationMessage(e.TypeCode, e.SubTypeCode, e.Data))
	}
}

func unexpected(m *packet.BGPMessage) error {
	return packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, 0, nil,
		fmt.Sprintf("the peer has sent an unexpected message of type %d", m.Header.Type))
}

// describe words a NOTIFICATION. Its text (RFC 9003) is quoted, because the peer has written it.
func describe(n *packet.BGPNotification) string {
	text := packet.NewNotificationErrorCode(n.ErrorCode, n.ErrorSubcode).String()
	switch [2]uint8{n.ErrorCode, n.ErrorSubcode} {
	case [2]uint8{packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_BAD_PEER_AS}:
		return "it expects another AS number from this node (Bad Peer AS); compare myASN with the router's settings"
	case [2]uint8{packet.BGP_ERROR_CEASE, bfdDown}:
		return "its BFD session has failed"
	case [2]uint8{packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN},
		[2]uint8{packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_RESET}:
		if len(n.Data) > 1 && int(n.Data[0]) < len(n.Data) {
			return fmt.Sprintf("%s: %q", text, n.Data[1:1+int(n.Data[0])])
		}
	}
	return text
}
