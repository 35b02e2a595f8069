package forward

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

func pod(n int) Client { return Client{Addr: netip.AddrFrom4([4]byte{10, 244, 0, byte(n)})} }

// burst sends n queries at once for some names, and returns a function that counts the answers by their limit.
func burst(p *Pool, client Client, n, names int) func() map[string]int {
	answers := make(chan *Answer, n)
	for i := range n {
		p.Resolve(addressOf(fmt.Sprintf("n%d.%x.example.", i%names, client.Addr.AsSlice())), client,
			func(a *Answer) { answers <- a })
	}
	return func() map[string]int {
		counts := map[string]int{}
		for range n {
			a := <-answers
			counts[mdns.RcodeToString[a.Rcode]+" "+a.ExceededLimit]++
		}
		return counts
	}
}

func TestABurstIsAnsweredUpToALimitThatHasAName(t *testing.T) {
	loopback := Client{Addr: netip.IPv6Loopback()} // asks the server blocks of another port for all clients
	for _, c := range []struct {
		client                                 Client
		maxConcurrent, queries, names, answers int
		rejection                              string
	}{
		{pod(1), 1000, 600, 600, 600, ""},
		{pod(1), 1000, 900, 900, 700, "SERVFAIL one client's share of max_concurrent 1000"},
		{pod(1), 0, 9000, 1, 7000, "SERVFAIL one client's share of 10000 waiting queries"},
		{pod(1), 3, 5, 5, 3, "REFUSED max_concurrent 3"},
		{loopback, 0, 1001, 1001, 1000, "SERVFAIL max_concurrent 1000 (the default)"},
		{loopback, 0, 10_001, 1, 10_000, "SERVFAIL 10000 waiting queries"},
	} {
		simulate(t, c.rejection, func(s *simulation) {
			p := s.pool(Rule{Zone: "example", MaxConcurrent: c.maxConcurrent}, mock{udp: late(time.Second/10, first.udp)})
			got := burst(p, c.client, c.queries, c.names)()
			if got["NOERROR "] != c.answers || got[c.rejection+" in the forward for example"] != c.queries-c.answers {
				s.t.Errorf("got %v, want %d answers", got, c.answers)
			}
		})
	}
}

func TestADeadZoneCostsAnotherOneNothing(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		dead, alive := s.pool(Rule{}, silent), s.pool(Rule{}, mock{udp: late(time.Second/10, first.udp)})
		for i := range 10 {
			burst(dead, pod(i), maxWaiters, 1)
		}
		if got := burst(alive, pod(0), 300, 300)(); got["NOERROR "] != 300 {
			s.t.Errorf("got %v", got)
		}
	})
}

func TestFloodingClientsLeaveRoomForAnother(t *testing.T) {
	for _, names := range []int{1, maxWaiters} {
		simulate(t, fmt.Sprint(names, " names"), func(s *simulation) {
			p := s.pool(Rule{}, mock{udp: late(time.Second/2, first.udp)})
			for i := range 6 {
				burst(p, pod(i), maxWaiters, names)
			}
			if got := burst(p, pod(9), 50, 50)(); got["NOERROR "] != 50 {
				s.t.Errorf("got %v", got)
			}
		})
	}
}
