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
	s.serve(serving, stop, &wg, socks)
	<-serving.Done()
	socks.StopReading()
	wg.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(serving)
}

func (r *responder) fromAuthority(out []byte) []byte {
	reply := r.s.authority(directive.Query{Name: &r.q.name, Type: r.q.qtype, Client: r.client})
	if reply.Rcode == dns.RcodeRefused {
		return r.finish(out, 0, reply.Rcode, 0, 0, 0)
	}
	return r.q.write(out, flagAA, reply)
}
