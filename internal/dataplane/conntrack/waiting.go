//go:build linux

package conntrack

import (
	"context"
	"time"
)

// answerTime is how long endpoints that are gone have to answer datagrams that they have received.
const answerTime = time.Second

func (c *Cleaner) deleteWaiting(ctx context.Context, t Table) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.late:
		}
		c.mu.Lock()
		waiting := c.waiting
		c.waiting = nil
		c.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-time.After(answerTime):
		}
		for _, f := range waiting {
			if err := t.DeleteFlow(f); err != nil {
				c.log.Warn("a client may get no answer", "error", err)
			}
			c.deleted.WithLabelValues(f.Family.Label()).Inc()
		}
	}
}
