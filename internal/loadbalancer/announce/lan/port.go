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

// activeLink is a link of a Speaker. The Speaker's mutex guards its fields.
type activeLink struct {
	Link
	stop context.CancelFunc

	transport *linkTransport // nil while the link cannot be used
	err       error          // why it cannot; nil before the first attempt
}

// linkTransport is the Transport of a port, until it fails.
type linkTransport struct {
	Transport
	fail context.CancelCauseFunc // makes the port open it anew
}

// Run announces on the node's links until ctx ends, and then returns nil. It follows them as they come and go.
func (s *Speaker) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.announceLoop(ctx) })
	retryWithBackoff(ctx, func() error {
		return s.cfg.WatchLinks(ctx, s.cfg.Netns, s.nodeAddrs(), func(links []Link) { s.setLinks(ctx, &running, links) })
	}, func(err error, delay time.Duration) {
		s.cfg.Log.Warn("cannot follow the node's links; trying again", "in", delay, "error", err)
	})
	return nil
}

// retryWithBackoff calls work again and again until ctx ends, with growing pauses.
func retryWithBackoff(ctx context.Context, work func() error, failed func(err error, delay time.Duration)) {
	for delay := minRetryDelay; ; delay = min(2*delay, maxRetryDelay) {
		start := time.Now()
		err := work()
		if ctx.Err() != nil {
			return
		}
		if time.Since(start) > maxRetryDelay { // it worked for a while
			delay = minRetryDelay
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

	old := s.activeLinks
	s.activeLinks, s.linkStates, s.linksListed = nil, LinkStates(links), true
	for _, l := range links {
		from := l.sourceAddr(s.cfg.Addr)
		if l.Down || !from.IsValid() {
			continue
		}

		same := func(p *activeLink) bool {
			return p.Index == l.Index && p.MAC == l.MAC && p.sourceAddr(s.cfg.Addr) == from
		}
		if i := slices.IndexFunc(old, same); i >= 0 {
			old[i].Link = l
			s.activeLinks, old = append(s.activeLinks, old[i]), slices.Delete(old, i, i+1)
			continue
		}

		ctx, stop := context.WithCancel(ctx)
		p := &activeLink{Link: l, stop: stop}
		s.activeLinks = append(s.activeLinks, p)
		running.Go(func() {
			retryWithBackoff(ctx, func() error { return s.serveLink(ctx, p, l) }, func(err error, delay time.Duration) {
				s.cfg.Log.Warn("load balancer addresses are not announced on a link; trying again", "link", l.Name, "in", delay,
					"error", err)
			})
		})
	}

	for _, p := range old {
		p.stop()
	}

	s.reannounceAll()
	s.scheduleChanged.Notify()
}

// serveLink opens a link, and answers on it until ctx ends or the link fails.
func (s *Speaker) serveLink(ctx context.Context, p *activeLink, l Link) error {
	transport, err := s.cfg.OpenTransport(s.cfg.Netns, l, l.sourceAddr(s.cfg.Addr))
	if err == nil {
		ctx, fail := context.WithCancelCause(ctx)
		s.setTransport(p, &linkTransport{transport, fail}, nil)
		var answering sync.WaitGroup
		answering.Go(func() { fail(s.answerRequests(p, transport)) })
		<-ctx.Done()
		s.setTransport(p, nil, context.Cause(ctx))
		err = errors.Join(context.Cause(ctx), transport.Close())
		answering.Wait()
	}
	s.setTransport(p, nil, err)
	return err
}

// setTransport records that a link is open, or why it is not. Machines that have lost it may have missed announcements.
func (s *Speaker) setTransport(p *activeLink, open *linkTransport, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.transport = open
	p.err = err
	if open != nil {
		s.reannounceAll()
		s.scheduleChanged.Notify()
	}
}

// answerRequests answers requests until the link is closed or fails.
func (s *Speaker) answerRequests(p *activeLink, link Transport) error {
	for {
		m, err := link.Receive()
		if errors.Is(err, os.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}

		s.handleClaim(p, m.From, m.MAC, time.Now())
		// An announcement gets no answer, or two machines with the address would answer each other for ever.
		if m.From == m.Addr || !s.IsAnnounced(m.Addr) || !s.shouldAnswerOn(p, m) {
			continue
		}
		if err := link.Answer(m); err != nil {
			return err
		}
	}
}

// checkLinks says why no link can be used; nil if one can, or may soon. The caller holds the mutex.
func (s *Speaker) checkLinks() (err error) {
	if !s.linksListed {
		return nil
	}
	for _, p := range s.activeLinks {
		if p.err == nil {
			return nil
		}
		err = errors.Join(err, p.err)
	}
	return cmp.Or(err, ErrNoLink)
}
