package server

import (
	"context"
	"log/slog"
	"sync"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/listen"
)

// Authority answers all queries of a server that has one zone, and neither the cluster's names nor upstreams.
type Authority func(directive.Query) *directive.Reply

// Serve answers on the sockets until ctx ends or one of them fails. The caller closes them.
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

func (r *responder) answerFromAuthority(out []byte) []byte {
	reply := r.server.authority(directive.Query{Name: &r.query.name, Type: r.query.qtype, Client: r.client})
	if reply.Rcode == dns.RcodeRefused {
		return r.finishAndCount(out, 0, reply.Rcode, 0, 0, 0)
	}
	return r.query.writeRecords(out, flagAA, reply)
}
