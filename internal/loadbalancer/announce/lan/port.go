package lan

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"
)

// port is a link of a Speaker. The Speaker's mutex guards its fields.
type port struct {
	Link
	stop context.CancelFunc

	open   *openLink // nil while the link cannot be used
	broken error     // why it cannot; nil before the first attempt
}

// openLink is the Transport of a port, until it fails.
type openLink struct {
	Transport
	fail context.CancelCauseFunc // makes the port open it anew
}

// Run announces on the node's links until ctx ends, and then returns nil. It follows them as they come and go.
func (s *Speaker) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.announce(ctx) })
	retry(ctx, func() error {
		return s.cfg.WatchLinks(ctx, s.cfg.Netns, s.own(), func(links []Link) { s.setLinks(ctx, &running, links) })
	}, func(err error, delay time.Duration) {
		s.cfg.Log.Warn("cannot follow the node's links; trying again", "in", delay, "error", err)
	})
	return nil
}

// retry calls work again and again until ctx ends, with growing pauses.
func retry(ctx context.Context, work func() error, failed func(err error, delay time.Duration)) {
	for delay := retryMin; ; delay = min(2*delay, retryMax) {
		start := time.Now()
		err := work()
		if ctx.Err() != nil {
			return
		}
		if time.Since(start) > retryMax { // it worked for a while
			delay = retryMin
		}

		failed(err, delay)
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
	}
}

// setLinks starts a port for each new link, and stops those of the links that are gone. The others go on answering.
func (s *Speaker) setLinks(ctx context.Context, running *sync.WaitGroup, links []Link) {
	s.mu.Lock()
	defer s.mu.Unlock()

	old := s.ports
	s.ports, s.links, s.listed = nil, LinkStates(links), true
	for _, l := range links {
		from := l.source(s.cfg.Addr)
		if l.Down || !from.IsValid() {
			continue
		}

		same := func(p *port) bool { return p.Index == l.Index && p.MAC == l.MAC && p.source(s.cfg.Addr) == from }
		if i := slices.IndexFunc(old, same); i >= 0 {
			old[i].Link = l
			s.ports, old = append(s.ports, old[i]), slices.Delete(old, i, i+1)
			continue
		}

		ctx, stop := context.WithCancel(ctx)
		p := &port{Link: l, stop: stop}
		s.ports = append(s.ports, p)
		running.Go(func() {
			retry(ctx, func() error { return s.serve(ctx, p, l) }, func(err error, delay time.Duration) {
				s.cfg.Log.Warn("load balancer addresses are not announced on a link; trying again", "link", l.Name, "in", delay,
					"error", err)
			})
		})
	}

	for _, p := range old {
		p.stop()
	}

	s.reannounce()
	s.wake.Notify()
}

// serve opens a link, and answers on it until ctx ends or the link fails.
func (s *Speaker) serve(ctx context.Context, p *port, l Link) error {
	transport, err := s.cfg.OpenTransport(s.cfg.Netns, l, l.source(s.cfg.Addr))
	if err == nil {
		ctx, fail := context.WithCancelCause(ctx)
		s.setOpen(p, &openLink{transport, fail}, nil)
		var answering sync.WaitGroup
		answering.Go(func() { fail(s.answer(p, transport)) })
		<-ctx.Done()
		s.setOpen(p, nil, context.Cause(ctx))
		err = errors.Join(context.Cause(ctx), transport.Close())
		answering.Wait()
	}
	s.setOpen(p, nil, err)
	return err
}

// setOpen records that a link is open, or why it is not. Machines that have lost it may have missed announcements.
func (s *Speaker) setOpen(p *port, open *openLink, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.open = open
	p.broken = err
	if open != nil {
		s.reannounce()
		s.wake.Notify()
	}
}

// answer answers requests until the link is closed or fails.
func (s *Speaker) answer(p *port, link Transport) error {
	for {
		m, err := link.Receive()
		if errors.Is(err, os.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}

		s.claimed(p, m.From, m.MAC, time.Now())
		// An announcement gets no answer, or two machines with the address would answer each other for ever.
		if m.From == m.Addr || !s.IsAnnounced(m.Addr) || !s.answersAt(p, m) {
			continue
		}
		if err := link.Answer(m); err != nil {
			return err
		}
	}
}

// unlinked says why no link can be used; nil if one can, or may soon. The caller holds the mutex.
func (s *Speaker) unlinked() (err error) {
	if !s.listed {
		return nil
	}
	for _, p := range s.ports {
		if p.broken == nil {
			return nil
		}
		err = errors.Join(err, p.broken)
	}
	return cmp.Or(err, ErrNoLink)
}
