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

// deleteDNSFlows deletes answered flows of DNS, but postpones those that were just used: a busy resolver uses its ports
// again, and a lost answer costs it five seconds. Each flow is read again, because the list ages while thousands are
// deleted. The mutex is held.
func (c *Cleaner) deleteDNSFlows(flows []nfnl.Flow) (err error) {
	if len(flows) == 0 {
		return nil
	}
	timeouts := []time.Duration{c.readTimeout("udp_timeout", 30*time.Second), c.readTimeout("udp_timeout_stream", 2*time.Minute)}
	for _, f := range flows {
		now, _ := c.table.FlowOfReply(f.Protocol, f.ReplySrc, f.ReplyDst) // after an error, it has no time left
		if slices.ContainsFunc(timeouts, func(t time.Duration) bool { return t-replyGracePeriod <= now.TTL && now.TTL <= t }) {
			c.postponeDeletion(f)
		} else {
			err = errors.Join(err, c.deleteFlows(c.table, []nfnl.Flow{f}))
		}
	}
	return err
}
