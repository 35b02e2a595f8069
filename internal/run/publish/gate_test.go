package publish

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"minato/internal/sys/tunnel"
)

type reachable struct{}

func (reachable) Ports(tunnel.Target) ([]tunnel.Port, error)            { return nil, nil }
func (reachable) Dial(context.Context, tunnel.Target) (net.Conn, error) { return nil, nil }

func TestConnectionsWaitForTheEndOfTheStart(t *testing.T) {
	for name, c := range map[string]struct{ opens, ends bool }{
		"it succeeds": {opens: true}, "it fails": {ends: true}, "it succeeds, and a successor comes": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				process, end := context.WithCancel(t.Context())
				defer end()
				g, results := NewGate(process, reachable{}), make(chan error, 3)
				dial := func() { _, err := g.Dial(t.Context(), tunnel.Target{}); results <- err }
				go dial()
				go func() { _, err := g.Ports(tunnel.Target{}); results <- err }()
				if synctest.Wait(); len(results) > 0 {
					t.Fatalf("a request did not wait: %v", <-results)
				}
				if c.opens {
					g.Open()
				}
				if c.ends {
					end()
				}
				dial()
				for range cap(results) {
					if err := <-results; (err == nil) != c.opens {
						t.Errorf("got %v", err)
					}
				}
			})
		})
	}
}
