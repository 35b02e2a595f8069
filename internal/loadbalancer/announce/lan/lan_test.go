package lan

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/livenesstest"
)

// start runs a Speaker on a fake link until the bubble's test ends.
func start(t *testing.T, open func() (Transport, error)) *Speaker {
	t.Helper()
	return startWith(t, open, Config{})
}

func startWith(t *testing.T, open func() (Transport, error), cfg Config) *Speaker {
	t.Helper()
	cfg.OpenTransport = func(netns.NS, Link, netip.Addr) (Transport, error) { return open() }
	cfg.WatchLinks = func(ctx context.Context, _ netns.NS, _ []netip.Addr, found func([]Link)) error {
		found([]Link{{Name: "eth0"}})
		<-ctx.Done()
		return nil
	}
	cfg.Addr = netip.MustParseAddr("192.0.2.11")
	cfg.Node, cfg.Log = "node1", Log(t)
	s := New(cfg)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run ended with %v", err)
		}
	})
	synctest.Wait()
	return s
}

func on(w Transport) func() (Transport, error) {
	return func() (Transport, error) { return w, nil }
}

// tellings are the times after start at which everybody was told of an address.
func tellings(start time.Time, all []told, a netip.Addr) (at []time.Duration) {
	for _, x := range all {
		if x.Addr == a && x.To == Broadcast {
			at = append(at, x.At.Sub(start))
		}
	}
	return at
}

func TestANewAddressIsToldAtOnceThenOftenThenSlowlyForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := start(t, on(w))
		began := time.Now()
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Sleep(2 * time.Minute)
		ms := time.Millisecond
		want := []time.Duration{0, 1100 * ms, 2200 * ms, 3300 * ms, 4400 * ms, 34400 * ms, 64400 * ms, 94400 * ms}
		if d := cmp.Diff(want, tellings(began, w.take(), vip)); d != "" {
			t.Errorf("told at (-want +got):\n%s", d)
		}
		synctest.Sleep(24 * time.Hour)
		if n := len(tellings(began, w.take(), vip)); n != 24*60*2 {
			t.Errorf("told %d times in a day", n)
		}
	})
}

func TestAfterAStallNothingIsAnnouncedUntilThePlanKnowsOfIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var unfit atomic.Bool
		w := newFakeLink()
		s := startWith(t, on(w), Config{MayHaveFailedOver: unfit.Load})
		apply := func(own model.PeerState) {
			Apply(t, s, livenesstest.WithPeers(World(vip, "web"), []model.Peer{{NodeName: "node1", State: own}}), Nobody)
			synctest.Wait()
		}
		apply(model.PeerHealthy)
		w.take()

		unfit.Store(true)
		w.in <- Message{Addr: vip, From: client, MAC: asker}
		synctest.Sleep(time.Minute)
		if sent := w.take(); len(sent) > 0 {
			t.Errorf("with the plan from before the stall, it sends %v", sent)
		}

		apply(model.PeerNew)
		if sent := w.take(); len(sent) != 1 {
			t.Errorf("as the only node, it then sends %v", sent)
		}
	})
}

func TestAnAddressThatComesLaterHasItsOwnTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := start(t, on(w))
		began := time.Now()
		Apply(t, s, World(vip, "a"), Nobody)
		synctest.Sleep(10500 * time.Millisecond)
		Apply(t, s, World(vip, "a", "b"), Nobody)
		synctest.Sleep(3 * time.Second)
		ms := time.Millisecond
		if d := cmp.Diff([]time.Duration{10500 * ms, 11600 * ms, 12700 * ms},
			tellings(began, w.take(), vip.Next())); d != "" {
			t.Errorf("told at (-want +got):\n%s", d)
		}
	})
}

func TestQuestionsAreAnsweredForAnnouncedAddressesOnly(t *testing.T) {
	for _, tt := range []struct {
		name     string
		question Message
		answer   bool
	}{
		{"who has it", Message{Addr: vip, From: client, MAC: asker}, true},
		{"is it free (RFC 5227, RFC 4862)", Message{Addr: vip, From: netip.IPv4Unspecified(), MAC: asker}, true},
		{"another address", Message{Addr: vip.Next(), From: client, MAC: asker}, false},
		// Who announces the address itself gets no answer: two of them would never end.
		{"another machine that announces the address", Message{Addr: vip, From: vip, MAC: asker}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeLink()
				s := start(t, on(w))
				Apply(t, s, World(vip, "web"), Nobody)
				synctest.Wait()
				w.take()
				w.in <- tt.question
				synctest.Wait()
				var want []told
				if tt.answer {
					want = []told{{time.Now(), asker, tt.question.Addr}}
				}
				if d := cmp.Diff(want, w.take(), cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
					t.Errorf("said (-want +got):\n%s", d)
				}
			})
		})
	}
}

func TestAnAddressIsAnnouncedOnlyWhereItsAdvertisementAllows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		var failed []string
		s := startWith(t, on(w),
			Config{OnMissingInterface: func(_ []model.ServiceName, text string) { failed = append(failed, text) }})
		only := func(link string) *model.Snapshot {
			all := World(vip, "web")
			return all.Edit(func(e *model.Editor) {
				l := *all.LoadBalancing
				l.Pools = slices.Clone(l.Pools)
				l.Pools[0].RestrictedByAdvertisements, l.Pools[0].L2Advertisements = true,
					[]model.L2Advertisement{{Interfaces: []string{link}}}
				e.SetLoadBalancing(&l)
			})
		}
		for _, link := range []string{"eth1", "eth0", "eth1"} {
			Apply(t, s, only(link), Nobody)
			synctest.Sleep(time.Minute)
			allowed := link == "eth0"
			if got := w.take(); len(got) > 0 != allowed || s.IsAnnounced(vip) != allowed || (s.Problem() == "") != allowed {
				t.Errorf("only at %s: said %+v, answers: %t, problem %q", link, got, s.IsAnnounced(vip), s.Problem())
			}
			if all := s.Addresses(); len(all) != 1 || all[0].Addr != vip || all[0].Problem != s.Problem() {
				t.Errorf("only at %s: the addresses are %+v", link, all)
			}
		}
		if len(failed) != 2 {
			t.Errorf("reported %q", failed)
		}
	})
}

func TestAddressesOfTheOtherFamilyAreLeftToTheOtherWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink() // panics when it is told of one
		s := start(t, on(w))
		other := netip.MustParseAddr("2001:db8::200")
		Apply(t, s, World(other, "web"), Nobody)
		synctest.Sleep(time.Hour)
		if got := w.take(); len(got) > 0 || s.IsAnnounced(other) {
			t.Errorf("said %+v", got)
		}
	})
}

func TestWithdrawnIsSilentBeforePublish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := start(t, on(w))
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Wait()
		w.take()
		if err := s.Withdraw(t.Context(), World(vip)); err != nil {
			t.Fatal(err)
		}
		w.in <- Message{Addr: vip, From: client, MAC: asker}
		synctest.Sleep(time.Hour)
		if got := w.take(); len(got) > 0 {
			t.Errorf("sent %+v", got)
		}
	})
}

func TestAHeldServiceIsNotAnnouncedButStaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, on(newFakeLink()))
		held := func(model.ServiceName) bool { return true }
		Apply(t, s, World(vip, "web"), held)
		if s.IsAnnounced(vip) {
			t.Error("announced before it was programmed")
		}
		Apply(t, s, World(vip, "web"), Nobody)
		Apply(t, s, World(vip, "web"), held)
		if !s.IsAnnounced(vip) {
			t.Error("no longer announced, although what was programmed is still there")
		}
	})
}

func TestALinkThatFailsIsOpenedAgainAndToldAnew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, opened := newFakeLink(), 0
		s := start(t, func() (Transport, error) {
			if opened++; opened > 1 {
				w = newFakeLink()
			}
			return w, nil
		})
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Sleep(time.Minute) // long past the first tellings: the next is 4.4 s away
		w.failNext(errors.New("network is down"))
		synctest.Sleep(5 * time.Second)
		if opened != 2 || len(w.take()) != 1 {
			t.Errorf("opened %d times, and not told at once", opened)
		}
	})
}

func TestPublishFailsWhileTheLinkIsNotThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var there atomic.Bool
		s := start(t, func() (Transport, error) {
			if !there.Load() {
				return nil, ErrNoLink
			}
			return newFakeLink(), nil
		})
		if err := s.Publish(t.Context(), World(vip), Nobody); err != nil {
			t.Errorf("without addresses nothing is needed of the link: %v", err)
		}
		if err := s.Publish(t.Context(), World(vip, "web"), Nobody); !errors.Is(err, ErrNoLink) {
			t.Errorf("got %v", err)
		}
		there.Store(true)
		synctest.Sleep(10 * time.Second)
		Apply(t, s, World(vip, "web"), Nobody)
	})
}

func TestAMutedSpeakerSaysNothingUntilItIsToldAnewWhatToAnnounce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := start(t, on(w))
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Wait()
		w.take()
		s.SetMuted(true)
		Apply(t, s, World(vip, "web"), Nobody)
		w.in <- Message{Addr: vip, From: client, MAC: asker}
		synctest.Sleep(time.Hour)
		s.SetMuted(false)
		synctest.Wait()
		if got := w.take(); len(got) > 0 || s.IsAnnounced(vip) {
			t.Errorf("said %+v", got)
		}
		began := time.Now()
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Wait()
		if at := tellings(began, w.take(), vip); len(at) != 1 {
			t.Errorf("told at %v", at)
		}
	})
}

func TestAChangeOfPeersIsToldToEverybody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := start(t, on(w))
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Sleep(20 * time.Second)
		w.take()
		began := time.Now()
		healed := livenesstest.WithPeers(World(vip, "web"), []model.Peer{{NodeName: "node2"}})
		Apply(t, s, healed, Nobody)
		Apply(t, s, healed, Nobody)
		synctest.Sleep(time.Second)
		if at := tellings(began, w.take(), vip); len(at) != 1 || at[0] != 0 {
			t.Errorf("told at %v, want once at once", at)
		}
	})
}

func TestAClaimThatIsRepeatedIsAConflict(t *testing.T) {
	theirs := Message{Addr: vip, From: vip, MAC: asker}
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		var told []string
		s := startWith(t, on(w), Config{OnConflict: func(_ []model.ServiceName, text string) { told = append(told, text) }})
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Sleep(20 * time.Second)
		w.take()
		began := time.Now()
		w.in <- theirs // as of a node that takes the address over
		synctest.Sleep(500 * time.Millisecond)
		w.in <- theirs
		synctest.Wait()
		if len(told) > 0 || s.Problem() != "" {
			t.Fatalf("told %q at once", told)
		}
		synctest.Sleep(time.Second)
		if at := tellings(began, w.take(), vip); len(at) != 1 || at[0] != 1100*time.Millisecond {
			t.Errorf("told everybody at %v, want once after 1.1 s", at)
		}
		for range 3 {
			w.in <- theirs
			synctest.Wait()
		}
		if len(told) != 1 || s.Problem() != told[0] {
			t.Errorf("told %q, and the problem is %q", told, s.Problem())
		}
		synctest.Sleep(2 * time.Minute)
		if s.Problem() != "" {
			t.Errorf("still: %s", s.Problem())
		}
	})
}

// A pod that stops waits until every node has applied its going. Then the address must have moved.
func TestPublishReturnsWhenEverybodyHasBeenToldOfNewAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, opened := newFakeLink(), false
		s := start(t, func() (Transport, error) {
			if opened {
				return newFakeLink(), nil // after the failure below
			}
			opened = true
			return w, nil
		})
		began := time.Now()
		Apply(t, s, World(vip, "web"), Nobody)
		if at := tellings(began, w.take(), vip); len(at) != 1 { // without synctest.Wait: no other goroutine has run
			t.Errorf("told at %v, want once", at)
		}
		w.failNext(errors.New("network is down"))
		if err := s.Publish(t.Context(), World(vip, "web", "new"), Nobody); err == nil {
			t.Error("no error, although nobody was told")
		}
		synctest.Sleep(time.Second)
	})
}

// moved is World with the address on its way from node1, where the only endpoint terminates, to node2.
func moved() *model.Snapshot {
	return World(vip, "web").Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "node2", Ready: true, Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.12")}})
		web := *World(vip, "web").Service(model.ServiceName{Namespace: "default", Name: "web"})
		web.ExternalTrafficPolicy = model.Local
		web.Slices = []*model.BackendSlice{{Backends: []model.Backend{
			{Addr: netip.MustParseAddrPort("10.244.1.1:80"), Protocol: model.TCP, Serving: true, Terminating: true,
				NodeName: "node1"},
			{Addr: netip.MustParseAddrPort("10.244.2.1:80"), Protocol: model.TCP, Serving: true, Ready: true, NodeName: "node2"},
		}}}
		e.SetService(&web)
	})
}

func TestAnAddressThatMovesIsAnsweredForUntilTheOtherNodeAnnouncesIt(t *testing.T) {
	ask := Message{Addr: vip, From: client, MAC: asker}
	for _, tt := range []struct {
		name  string
		until func(w *fakeLink)
	}{
		{"it announces", func(w *fakeLink) { w.in <- Message{Addr: vip, From: vip, MAC: MAC{2, 0, 0, 0, 0, 2}} }},
		{"it never announces", func(*fakeLink) { synctest.Sleep(time.Second) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeLink()
				s := start(t, on(w))
				Apply(t, s, World(vip, "web"), Nobody)
				w.take()
				Apply(t, s, moved(), Nobody)
				w.in <- ask
				synctest.Wait()
				if d := cmp.Diff([]told{{time.Now(), asker, vip}}, w.take(),
					cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
					t.Errorf("said before (-want +got):\n%s", d)
				}
				tt.until(w)
				w.in <- ask
				synctest.Sleep(time.Minute)
				if got := w.take(); len(got) > 0 {
					t.Errorf("said afterwards: %+v", got)
				}
				began := time.Now()
				Apply(t, s, World(vip, "web"), Nobody)
				if at := tellings(began, w.take(), vip); len(at) != 1 {
					t.Errorf("announced at %v when it came back, want once", at)
				}
			})
		})
	}
}

// The nodes learn of a change one after the other, in any order.
func TestTheNodeThatAnAddressLeavesIsSilentOnceTheOtherHasAnnouncedIt(t *testing.T) {
	theirs := MAC{2, 0, 0, 0, 0, 2}
	questions := []Message{
		{Addr: vip, From: client, MAC: asker},
		{Addr: vip, From: netip.IPv4Unspecified(), MAC: theirs}, // the other node asks whether the address is free
	}
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := start(t, on(w))
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Sleep(10 * time.Second)
		w.take()
		w.in <- Message{Addr: vip, From: vip, MAC: theirs}
		for _, when := range []string{"before this node knows", "after"} {
			for _, q := range questions {
				w.in <- q
			}
			synctest.Wait()
			if got := w.take(); len(got) > 0 {
				t.Errorf("%s it said %+v", when, got)
			}
			Apply(t, s, moved(), Nobody)
		}
		synctest.Sleep(time.Minute)
		if got := w.take(); len(got) > 0 {
			t.Errorf("later it said %+v", got)
		}
	})
}

// The process that has taken over may move an address while this one still answers for it, from what it knew last.
func TestAReplacedProcessGivesUpAnAddressThatAnotherNodeAnnounces(t *testing.T) {
	theirs := Message{Addr: vip, From: vip, MAC: MAC{2, 0, 0, 0, 0, 2}}
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		var replaced atomic.Bool
		s := startWith(t, on(w), Config{HasSuccessor: replaced.Load,
			OnConflict: func(_ []model.ServiceName, text string) { t.Errorf("reported a conflict: %s", text) }})
		Apply(t, s, World(vip, "web"), Nobody)
		synctest.Sleep(10 * time.Second)
		replaced.Store(true)
		if !s.IsAnnounced(vip) {
			t.Error("the address is given up before another node announces it")
		}
		synctest.Wait()
		w.take()
		for range 3 {
			w.in <- theirs
			w.in <- Message{Addr: vip, From: client, MAC: asker}
			synctest.Sleep(time.Minute)
		}
		synctest.Wait()
		if got := w.take(); len(got) > 0 {
			t.Errorf("said %+v", got)
		}
	})
}

func TestOwnersAreThoseWhoAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		w.owners = map[netip.Addr]MAC{vip: asker, client: asker}
		owners, err := ProbeOwners(t.Context(), w, []netip.Addr{vip, vip.Next()})
		if d := cmp.Diff(map[netip.Addr]MAC{vip: asker}, owners,
			cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" || err != nil {
			t.Errorf("%v (-want +got):\n%s", err, d)
		}
		if got := w.take(); len(got) > 0 {
			t.Errorf("whoever asks has announced %+v", got)
		}
	})
}
