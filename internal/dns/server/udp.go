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

// maxUDPReadErrors is how many consecutive read errors a UDP socket may have before the server gives up on it.
const maxUDPReadErrors = 100

// serveUDP answers the queries on one socket in batches, until the socket is closed or its read deadline passes.
func (s *Server) serveUDP(conn *net.UDPConn) error {
	batchConn, err := batch.New(conn, maxUDPSize+512)
	if err != nil {
		return fmt.Errorf("serve UDP socket %s: %w", conn.LocalAddr(), err)
	}

	var sender netip.AddrPort // source of the message that is being answered
	r := responder{server: s, counters: s.newCounters("udp", conn.LocalAddr().(*net.UDPAddr).IP)}
	r.deferReply = func() func([]byte) {
		// Copy the address, because the loop below overwrites sender for each message.
		client := sender
		return func(reply []byte) { conn.WriteToUDPAddrPort(reply, client) } //nolint:errcheck // the client retries
	}

	var sent [batch.MaxMessages]struct{ zone, size int } // replies of the current batch, for metrics
	readErrors := 0
	for {
		count, err := batchConn.Read()
		if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}
		if err != nil { // for example, an ICMP error caused by an earlier reply
			readErrors++
			if readErrors > maxUDPReadErrors {
				return fmt.Errorf("read from UDP socket %s: %w", conn.LocalAddr(), err)
			}
			continue
		}
		readErrors = 0

		replies := 0
		r.receivedAt = time.Now()
		for i := range count {
			sender = batchConn.Sender(i)
			r.client = sender.Addr()

			var reply []byte
			if s.isClientAllowed(r.client) {
				reply = r.respond(batchConn.ReplyBuffer(), batchConn.Message(i), maxUDPSize)
			} else {
				reply = r.refuseClient(batchConn.ReplyBuffer(), batchConn.Message(i))
			}
			if len(reply) == 0 {
				continue // there is no reply, or it is sent later
			}

			batchConn.QueueReply(i, reply)
			sent[replies].zone = r.metricsZone
			sent[replies].size = len(reply)
			replies++
		}

		if err := batchConn.Flush(); errors.Is(err, net.ErrClosed) {
			return nil
		}

		elapsed := time.Since(r.receivedAt)
		for _, reply := range sent[:replies] {
			r.counters.observeReply(reply.zone, reply.size, elapsed)
		}
	}
}
