package server

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"minato/internal/dns/batch"
)

// serveUDP reads, answers and writes on one socket until it is closed.
func (s *Server) serveUDP(c *net.UDPConn) error {
	m, err := batch.New(c, maxUDPSize+512)
	if err != nil {
		return fmt.Errorf("serve UDP socket %s: %w", c.LocalAddr(), err)
	}

	var from netip.AddrPort // of the present message
	r := responder{server: s, counters: s.newCounters("udp", c.LocalAddr().(*net.UDPAddr).IP.To4() == nil)}
	r.deferReply = func() func([]byte) {
		to := from
		return func(reply []byte) { c.WriteToUDPAddrPort(reply, to) } //nolint:errcheck // the client asks again
	}

	var sent [batch.MaxMessages]struct{ zone, size int }
	for failed := 0; ; {
		n, err := m.Read()
		if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}

		if err != nil { // an ICMP error of an earlier reply, say
			failed++
			if failed > 100 {
				return fmt.Errorf("read from UDP socket %s: %w", c.LocalAddr(), err)
			}
			continue
		}

		failed = 0
		replies := 0
		r.receivedAt = time.Now()
		for i := range n {
			from = m.Sender(i)
			r.client = from.Addr()
			var b []byte
			if s.isClientAllowed(r.client) {
				b = r.respond(m.ReplyBuffer(), m.Message(i), maxUDPSize)
			} else {
				b = r.refuseClient(m.ReplyBuffer(), m.Message(i))
			}
			if len(b) > 0 {
				m.QueueReply(i, b)
				sent[replies].zone, sent[replies].size = r.zone, len(b)
				replies++
			}
		}

		if err := m.Flush(); errors.Is(err, net.ErrClosed) {
			return nil
		}

		took := time.Since(r.receivedAt)
		for _, reply := range sent[:replies] {
			r.counters.observeReply(reply.zone, reply.size, took)
		}
	}
}
