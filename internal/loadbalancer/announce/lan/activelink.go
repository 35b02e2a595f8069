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

// activeLink is an interface on which the Speaker answers requests. Speaker.mu guards its fields.
type activeLink struct {
	Link
	stop context.CancelFunc

	transport *linkTransport // nil while the interface cannot be used
	err       error          // why the interface cannot be used; nil before the first attempt to open it
}

// linkTransport is the open Transport of an activeLink.
type linkTransport struct {
	Transport
	closeWithError context.CancelCauseFunc // closes the Transport, after which the interface is reopened
}

// Run announces addresses and answers requests on the node's interfaces, as these come and go. It returns nil when ctx
// is canceled.
func (s *Speaker) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.announceLoop(ctx) })

	watchLinks := func() error {
		return s.cfg.WatchLinks(ctx, s.cfg.Netns, s.nodeAddrs(), func(links []Link) { s.setLinks(ctx, &wg, links) })
	}
	retryWithBackoff(ctx, watchLinks, func(err error, delay time.Duration) {
		s.cfg.Log.Warn("cannot follow the node's links; trying again", "in", delay, "error", err)
	})
	return nil
}

// retryWithBackoff calls run repeatedly, with exponential backoff, until ctx is canceled. It calls onError before each
// delay.
func retryWithBackoff(ctx context.Context, run func() error, onError func(err error, delay time.Duration)) {
	delay := minRetryDelay
	for {
		start := time.Now()
		err := run()
		if ctx.Err() != nil {
			return
		}

		if time.Since(start) > maxRetryDelay {
			delay = minRetryDelay // run worked for a while, so reset the backoff
		}
		onError(err, delay)

		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
		delay = min(2*delay, maxRetryDelay)
	}
}

// setLinks starts serving the interfaces that are new, and stops serving those that are gone or down. The others keep
// answering without interruption.
func (s *Speaker) setLinks(ctx context.Context, wg *sync.WaitGroup, links []Link) {
	s.mu.Lock()
	defer s.mu.Unlock()

	unmatched := s.activeLinks
	s.activeLinks = nil
	s.linkStates = LinkStates(links)
	s.linksListed = true

	for _, link := range links {
		source := link.sourceAddr(s.cfg.Addr)
		if link.Down || !source.IsValid() {
			continue
		}

		// Keep the running link if its index, MAC address and source address are unchanged. Otherwise start a new one.
		i := slices.IndexFunc(unmatched, func(old *activeLink) bool {
			return old.Index == link.Index && old.MAC == link.MAC && old.sourceAddr(s.cfg.Addr) == source
		})
		if i < 0 {
			s.startLink(ctx, wg, link)
			continue
		}

		unmatched[i].Link = link
		s.activeLinks = append(s.activeLinks, unmatched[i])
		unmatched = slices.Delete(unmatched, i, i+1)
	}

	// Stop serving the interfaces that are gone, down or replaced.
	for _, old := range unmatched {
		old.stop()
	}

	s.reannounceAll()
	s.scheduleChanged.Notify()
}

// startLink adds an interface to s.activeLinks, and starts the goroutine that serves it. The caller must hold s.mu.
func (s *Speaker) startLink(ctx context.Context, wg *sync.WaitGroup, link Link) {
	ctx, stop := context.WithCancel(ctx)
	active := &activeLink{Link: link, stop: stop}
	s.activeLinks = append(s.activeLinks, active)

	serve := func() error { return s.serveLink(ctx, active, link) }
	logError := func(err error, delay time.Duration) {
		s.cfg.Log.Warn("load balancer addresses are not announced on a link; trying again",
			"link", link.Name, "in", delay, "error", err)
	}
	wg.Go(func() { retryWithBackoff(ctx, serve, logError) })
}

// serveLink opens an interface and answers requests on it, until ctx is canceled or the interface fails.
func (s *Speaker) serveLink(ctx context.Context, active *activeLink, link Link) error {
	transport, err := s.cfg.OpenTransport(s.cfg.Netns, link, link.sourceAddr(s.cfg.Addr))
	if err != nil {
		s.setTransport(active, nil, err)
		return err
	}

	// fail ends this attempt. It is called when receiving fails, and by announceDueAddrs when sending fails.
	ctx, fail := context.WithCancelCause(ctx)
	s.setTransport(active, &linkTransport{Transport: transport, closeWithError: fail}, nil)

	var wg sync.WaitGroup
	wg.Go(func() { fail(s.answerRequests(active, transport)) })
	<-ctx.Done()

	// Stop new announcements on the transport before closing it.
	s.setTransport(active, nil, context.Cause(ctx))
	err = errors.Join(context.Cause(ctx), transport.Close())
	wg.Wait()

	s.setTransport(active, nil, err)
	return err
}

// setTransport records an interface's open transport, or the error that explains why it has none. Opening an interface
// reannounces all addresses, because machines on it may have missed announcements.
func (s *Speaker) setTransport(link *activeLink, transport *linkTransport, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	link.transport = transport
	link.err = err
	if transport != nil {
		s.reannounceAll()
		s.scheduleChanged.Notify()
	}
}

// answerRequests receives packets and answers requests until the transport is closed or fails.
func (s *Speaker) answerRequests(link *activeLink, transport Transport) error {
	for {
		msg, err := transport.Receive()
		if errors.Is(err, os.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}

		// An ARP or NDP packet shows that its sender uses the address msg.From. That is a conflict if this node announces it.
		now := time.Now()
		if isContested := s.handleContestMessage(link, msg, now); !isContested {
			s.handleClaim(link, msg.From, msg.MAC, now)
		}

		// Never answer an announcement, or two machines with the same address would answer each other forever.
		isAnnouncement := msg.From == msg.Addr
		if isAnnouncement || !s.IsAnnounced(msg.Addr) || !s.shouldAnswerOn(link, msg) {
			continue
		}
		if err := transport.Answer(msg); err != nil {
			return err
		}
	}
}

// checkLinks returns an error if no interface is usable. During startup, while the interfaces are still being listed or
// opened, it returns nil. The caller must hold s.mu.
func (s *Speaker) checkLinks() error {
	if !s.linksListed {
		return nil
	}

	var err error
	for _, link := range s.activeLinks {
		if link.err == nil {
			return nil
		}
		err = errors.Join(err, link.err)
	}
	return cmp.Or(err, ErrNoLink)
}
