//go:build linux

package load

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// Questions asks a name server for addresses, each name every few milliseconds. Its fields are read when Run has
// returned.
type Questions struct {
	From  Source            // Netns and DNS
	IPv6  bool              // ask for addresses of IPv6
	Names map[string]string // the wanted address, or response code, by fully qualified name
	// Waiting limits how many questions wait for an answer at a time, so that they do not fill the socket of a server that
	// a busy machine stops for a moment. 0: no limit.
	Waiting int
	Again   bool // ask a second time for what was lost, as resolvers do; otherwise never

	Asked int
	Twice int    // of them, asked a second time
	Lost  []Lost // in the order in which they were asked

	mu sync.Mutex
}

// Lost is a question without the right answer.
type Lost struct {
	At   time.Time // when it was asked
	Name string
	Err  error
}

// How often each name is asked for, and how long an answer is waited for: longer than a busy machine stands still.
const (
	askEvery    = 5 * time.Millisecond
	askPatience = 10 * time.Second
)

// Run asks until ctx ends.
func (q *Questions) Run(ctx context.Context) {
	var waiting sync.WaitGroup
	slots := make(chan struct{}, cmp.Or(q.Waiting, math.MaxInt32))
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		for name := range q.Names {
			q.Asked++
			slots <- struct{}{}
			waiting.Go(func() {
				defer func() { <-slots }()
				at := time.Now()
				err := q.Ask(name)
				twice := err != nil && q.Again
				if twice {
					err = q.Ask(name)
				}
				q.mu.Lock()
				defer q.mu.Unlock()
				if twice {
					q.Twice++
				}
				if err != nil {
					q.Lost = append(q.Lost, Lost{at, name, err})
				}
			})
		}
		<-tick.C
	}
	waiting.Wait()
	slices.SortFunc(q.Lost, func(a, b Lost) int { return a.At.Compare(b.At) })
}

// Ask asks for one of the names once. What is not the wanted answer is an error.
func (q *Questions) Ask(name string) error { return q.AskWithin(name, askPatience) }

// AskWithin is Ask with another timeout. A short one suits a caller that asks until a server has started.
func (q *Questions) AskWithin(name string, timeout time.Duration) error {
	conn, err := q.From.NS.DialContext(context.Background(), "udp", q.From.DNS)
	if err != nil {
		return fmt.Errorf("ask for %s: %w", name, err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	c := &dns.Conn{Conn: conn}
	kind := dns.TypeA
	if q.IPv6 {
		kind = dns.TypeAAAA
	}
	if err := c.WriteMsg(new(dns.Msg).SetQuestion(name, kind)); err != nil {
		return fmt.Errorf("ask for %s: %w", name, err)
	}
	m, err := c.ReadMsg()
	if err != nil {
		return fmt.Errorf("ask for %s: %w", name, err)
	}
	got := dns.RcodeToString[m.Rcode]
	for _, rr := range m.Answer {
		switch a := rr.(type) {
		case *dns.A:
			got = a.A.String()
		case *dns.AAAA:
			got = a.AAAA.String()
		}
	}
	if want := q.Names[name]; got != want {
		return fmt.Errorf("%s is %s, want %s", name, got, want)
	}
	return nil
}
