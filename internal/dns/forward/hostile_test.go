package forward

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"minato/test/kit/dnstest"
)

func TestTheNextUpstreamIsAskedBeforeASlowOneGivesUp(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	slow := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) { <-release })
	server := forwarding(t, slow, dnstest.Start(t, dnstest.Answering("192.0.2.2", 60)))
	dnstest.WantA(t, dnstest.Exchange(t, "udp", server, dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.2")
}

func TestAMuchSlowerUpstreamGoesBehindAFastOneAndIsTriedAgainLater(t *testing.T) {
	now := time.Now()
	p := &Pool{}
	slow, fast := &upstream{addr: netip.MustParseAddrPort("192.0.2.1:53")}, &upstream{addr: netip.MustParseAddrPort(
		"192.0.2.2:53")}
	p.upstreams.Store(&[]*upstream{slow, fast})
	slow.recordRTT(200*time.Millisecond, now)
	fast.recordRTT(2*time.Millisecond, now)
	if got := p.orderByLatency(now); got[0] != fast {
		t.Error("the slow one is asked first")
	}
	if got := p.orderByLatency(now.Add(time.Minute)); got[0] != slow {
		t.Error("the one that was slow a minute ago is not tried again")
	}
	near := &upstream{addr: netip.MustParseAddrPort("192.0.2.3:53")}
	near.recordRTT(5*time.Millisecond, now)
	p.upstreams.Store(&[]*upstream{near, fast})
	if got := p.orderByLatency(now); got[0] != near {
		t.Error("a small difference changed the given order")
	}
}

func TestASlowerAnswerThatWasNotWaitedForMakesAnUpstreamSlower(t *testing.T) {
	now, u := time.Now(), &upstream{}
	u.recordRTT(10*time.Millisecond, now)
	u.recordUnanswered(5*time.Millisecond, now) // given up earlier than it usually answers: says nothing
	if u.estimatedRTT(now) != 10*time.Millisecond {
		t.Errorf("usual time is %v", u.estimatedRTT(now))
	}
	u.recordUnanswered(90*time.Millisecond, now)
	if u.estimatedRTT(now) != 20*time.Millisecond {
		t.Errorf("usual time is %v, want 20ms", u.estimatedRTT(now))
	}
}

func TestWhenNoUpstreamAnswersWhatWasKnownIsUsed(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{}, mock{udp: dnstest.Answering("192.0.2.1", 60)})
		s.want(p, "a.example.", "192.0.2.1 60", 0)
		s.replace(0, failing)
		time.Sleep(time.Minute)
		for range 2 { // the second is answered without asking again
			s.want(p, "a.example.", "192.0.2.1 30", 0)
		}
		s.wantAsked(0, 0)
	})
}

func TestAClientThatWaitsLongGetsWhatWasKnown(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{}, mock{udp: dnstest.Answering("192.0.2.1", 60)})
		s.want(p, "a.example.", "192.0.2.1 60", 0)
		s.replace(0, silent)
		time.Sleep(time.Minute)
		s.want(p, "a.example.", "192.0.2.1 30", 1800*time.Millisecond)
		s.want(p, "a.example.", "192.0.2.1 30", 0) // while the lookup goes on
	})
}

func TestWhatIsAskedForOftenIsRenewedBeforeItsTimeIsOver(t *testing.T) {
	var c cache
	k, now := named("k"), time.Now()
	c.put(k, &Answer{receivedAt: now, cacheTTL: 100 * time.Second}, now)
	for _, at := range []time.Duration{10 * time.Second, 80 * time.Second} {
		if _, renew := c.get(k, now.Add(at)); renew {
			t.Errorf("after %v renew is %t", at, renew)
		}
	}
	if _, renew := c.get(k, now.Add(95*time.Second)); !renew {
		t.Error("not renewed shortly before its end")
	}
	if _, renew := c.get(k, now.Add(96*time.Second)); renew {
		t.Error("renewed twice")
	}
}

func TestARenewalAsksTheUpstreamOnce(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{}, mock{udp: late(time.Millisecond, dnstest.Answering("192.0.2.1", 60))})
		s.ask(p, "a.example.")
		time.Sleep(28 * time.Second)
		for range 5 {
			s.want(p, "a.example.", "192.0.2.1 32", 0)
		}
		s.wantAsked(0, 0)
		if n := testutil.ToFloat64(s.f.metrics.prefetches); n != 1 {
			s.t.Errorf("%v renewals, want 1", n)
		}
	})
}

func TestTheCacheIsBoundedInBytesAndForgetsWhatIsNotUsed(t *testing.T) {
	var c cache
	now := time.Now()
	big := func() *Answer { return &Answer{receivedAt: now, cacheTTL: time.Hour, wire: make([]byte, 4096)} }
	c.put(named("used"), big(), now)
	for i := range 20_000 {
		c.put(named(fmt.Sprint("other", i)), big(), now)
		if a, _ := c.get(named("used"), now); a == nil {
			t.Fatalf("forgotten after %d others, though it was always used", i)
		}
	}
	if c.totalBytes > maxCacheBytes || c.totalBytes < maxCacheBytes/2 {
		t.Errorf("%d bytes are kept, want at most %d and not much less", c.totalBytes, maxCacheBytes)
	}
}

func TestQuestionsToUpstreamsHaveRandomIDsAndPorts(t *testing.T) {
	var mu sync.Mutex
	ids, ports := map[uint16]bool{}, map[string]bool{}
	u := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		mu.Lock()
		ids[q.Id], ports[w.RemoteAddr().String()] = true, true
		mu.Unlock()
		dnstest.Answering("192.0.2.1", 60)(w, q)
	})
	server := forwarding(t, u)
	for i := range 50 {
		q := dnstest.Question(fmt.Sprintf("n%d.example.com.", i), mdns.TypeA)
		q.Id = 7
		dnstest.Exchange(t, "udp", server, q)
	}
	mu.Lock()
	defer mu.Unlock()
	if len(ids) < 45 || len(ports) < 45 {
		t.Errorf("50 questions had %d ids and %d ports", len(ids), len(ports))
	}
}
