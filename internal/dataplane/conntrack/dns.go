//go:build linux

package conntrack

import (
	"errors"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

func isDNSFlow(f nfnl.Flow) bool { return f.Protocol == uint8(model.UDP) && f.Dst.Port() == 53 }

// deleteDNSFlows deletes stale DNS flows, but postpones those that were just used. A busy resolver reuses its ports, so
// it may be waiting for another reply, and losing that reply costs it five seconds.
//
// Each flow is read again first, because the listing gets out of date while thousands are deleted. c.mu must be held.
func (c *Cleaner) deleteDNSFlows(flows []nfnl.Flow) (err error) {
	if len(flows) == 0 {
		return nil
	}

	timeouts := []time.Duration{
		c.readTimeout("udp_timeout", 30*time.Second),
		c.readTimeout("udp_timeout_stream", 2*time.Minute),
	}
	for _, flow := range flows {
		// after an error the TTL is 0, so delete now
		current, _ := c.table.FlowOfReply(flow.Protocol, flow.ReplySrc, flow.ReplyDst)
		if wasJustUsed(current.TTL, timeouts) {
			c.postponeDeletion(flow)
			continue
		}
		err = errors.Join(err, c.deleteFlows(c.table, []nfnl.Flow{flow}))
	}
	return err
}

// wasJustUsed reports whether a flow with this TTL saw a packet within replyGracePeriod. Each packet resets the TTL to
// one of the timeouts.
func wasJustUsed(ttl time.Duration, timeouts []time.Duration) bool {
	return slices.ContainsFunc(timeouts, func(timeout time.Duration) bool {
		return timeout-replyGracePeriod <= ttl && ttl <= timeout
	})
}
