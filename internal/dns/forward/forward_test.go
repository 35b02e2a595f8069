package forward

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

// One question at a time also leaves a forger only one id to guess (CVE-2023-30464).
func TestEqualQuestionsAtTheSameTimeAreAskedOnce(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{Cache: noCache}, mock{udp: late(time.Second/2, first.udp)})
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if got, _ := s.ask(p, "slow.example.com."); got != "192.0.2.1 0" {
					s.t.Errorf("got %s", got)
				}
			})
		}
		wg.Wait()
		s.wantAsked(0)
	})
}

func TestAnswersAreKeptForTheirTTL(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		kept, fleeting := s.pool(Rule{}, mock{udp: dnstest.Answering("192.0.2.1", 60)}), s.pool(Rule{}, second)
		for _, ttl := range []string{"60", "40", "60"} { // for at most 30 seconds
			s.want(kept, "a.example.", "192.0.2.1 "+ttl, 0)
			s.want(fleeting, "a.example.", "192.0.2.2 0", 0)
			time.Sleep(20 * time.Second)
		}
		s.wantAsked(0, 1, 1, 0, 1)
	})
}

func TestForgedAndStrayAnswersArePassedOver(t *testing.T) {
	forge := map[string]func(m *mdns.Msg){
		"another id":                  func(m *mdns.Msg) { m.Id++ },
		"another question":            func(m *mdns.Msg) { m.Question[0].Name = "other.example.com." },
		"another type":                func(m *mdns.Msg) { m.Question[0].Qtype = mdns.TypeMX },
		"no question":                 func(m *mdns.Msg) { m.Question = nil },
		"NXDOMAIN without a question": func(m *mdns.Msg) { m.Question, m.Rcode = nil, mdns.RcodeNameError },
		"FORMERR with another id":     func(m *mdns.Msg) { m.Question, m.Rcode, m.Id = nil, mdns.RcodeFormatError, m.Id+1 },
		"a question":                  func(m *mdns.Msg) { m.Response = false },
	}
	for name, change := range forge {
		t.Run(name, func(t *testing.T) {
			u := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
				m := new(mdns.Msg).SetReply(q)
				rr, _ := mdns.NewRR(q.Question[0].Name + " 60 IN A 192.0.2.66")
				m.Answer = append(m.Answer, rr)
				m.Question = []mdns.Question{q.Question[0]}
				change(m)
				w.WriteMsg(m)
				w.Write([]byte("rubbish"))
				dnstest.Answering("192.0.2.1", 60)(w, q)
			})
			dnstest.WantA(t, dnstest.Exchange(t, "udp", forwarding(t, u), dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.1")
		})
	}
}

func TestTruncatedAnswersAreAskedForOverTCP(t *testing.T) {
	u := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		if w.RemoteAddr().Network() == "udp" {
			m := new(mdns.Msg).SetReply(q)
			m.Truncated = true
			w.WriteMsg(m)
			return
		}
		dnstest.Answering("192.0.2.1", 60)(w, q)
	})
	dnstest.WantA(t, dnstest.Exchange(t, "udp", forwarding(t, u), dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.1")
}

func TestTheNextUpstreamAnswersForOneThatDoesNot(t *testing.T) {
	dead := dnstest.Dead()
	for name, bad := range map[string]*dnstest.Upstream{
		"dead": dead, "silent": dnstest.Start(t, dnstest.Silent),
		"SERVFAIL": dnstest.Start(t, dnstest.Rcode(mdns.RcodeServerFailure)), "REFUSED": dnstest.Start(t, dnstest.Rcode(mdns.RcodeRefused)),
	} {
		t.Run(name, func(t *testing.T) {
			good := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
			dnstest.WantA(t, dnstest.Exchange(t, "udp", forwarding(t, bad, good), dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.1")
		})
	}
}

func TestAnUpstreamThatFailsIsNotAskedFirstAgain(t *testing.T) {
	for _, delay := range []time.Duration{0, 200 * time.Millisecond} {
		simulate(t, delay.String(), func(s *simulation) {
			p := s.pool(Rule{}, silent, mock{udp: late(delay, first.udp)})
			for i := range maxConsecutiveFailures + 5 {
				got, took := s.ask(p, "a.example.")
				if got != "192.0.2.1 0" || i == 0 && took == delay || i >= maxConsecutiveFailures && took != delay {
					s.t.Errorf("question %d: %s after %s", i, got, took)
				}
			}
		})
	}
}

func TestResolvConfIsFollowed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	p := &Pool{forwarder: New(Config{Log: discard,
		ListenAddrs: []netip.AddrPort{netip.MustParseAddrPort("10.96.0.10:53")}}),
		rule: Rule{ResolvConf: file}}
	p.upstreams.Store(new([]*upstream))
	steps := []struct{ contents, want string }{
		{"nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch lan\n", "[127.0.0.53:53]"},
		{"nameserver 192.0.2.1\nnameserver fe80::1%eth0\n", "[192.0.2.1:53 [fe80::1%eth0]:53]"},
		{"nameserver 10.96.0.10\nnameserver 192.0.2.2\n", "[192.0.2.2:53]"},
		{"# none\n", "[]"},
	}
	for _, s := range steps {
		if err := os.WriteFile(file, []byte(s.contents), 0o644); err != nil {
			t.Fatal(err)
		}
		p.reloadUpstreams()
		var got []netip.AddrPort
		for _, u := range *p.upstreams.Load() {
			got = append(got, u.addr)
		}
		if fmt.Sprint(got) != s.want {
			t.Errorf("after %q: %v, want %s", s.contents, got, s.want)
		}
	}
	before := p.upstreams.Load()
	os.Remove(file)
	if p.reloadUpstreams(); p.upstreams.Load() != before {
		t.Error("a file that is gone for a moment changed the list")
	}
}
