package server

import (
	"context"
	"log/slog"
	"sync"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/listen"
)

// Authority is the handler of an authoritative-only server for a single zone. Such a server does not serve the
// cluster's names, and forwards nothing.
type Authority func(directive.Query) *directive.Reply

// Serve answers queries on the sockets until ctx is done or a socket fails. The caller must close the sockets.
func (a Authority) Serve(ctx context.Context, socks *listen.Sockets, log *slog.Logger) error {
	s := &Server{log: log, authority: a}
	serving, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var wg sync.WaitGroup
	s.serveSockets(serving, stop, &wg, socks)

	<-serving.Done()
	socks.StopReading()
	wg.Wait()

	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(serving)
}

// answerFromAuthority completes the reply in out with the answer of the server's Authority.
func (r *responder) answerFromAuthority(out []byte) []byte {
	reply := r.server.authority(directive.Query{Name: &r.query.name, Type: r.query.qtype, Client: r.client})
	if reply.Rcode == dns.RcodeRefused {
		return r.finishWithoutRecords(out, noFlags, reply.Rcode)
	}
	return r.query.writeRecords(out, flagAA, reply)
}
