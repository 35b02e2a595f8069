package directive

import (
	"minato/internal/dns"
	"minato/internal/model"
)

// hostDNSName is model.HostDNSName, the name of the user's machine, in wire format.
var hostDNSName, _ = dns.ParseName(model.HostDNSName)

// isHostDNSName reports whether a wire name is model.HostDNSName and addresses are configured for it.
func (c *Blocks) isHostDNSName(name []byte) bool {
	return len(c.HostAddrs) > 0 && string(name) == hostDNSName
}

// answerHostDNSName is the Handler that answers queries for model.HostDNSName. It runs just before forward, so all
// other plugins take precedence.
func (c *Blocks) answerHostDNSName(q *Query) Action {
	if !c.isHostDNSName(q.Name.Wire()) {
		return nil
	}
	reply := &Reply{RecursionAvailable: true}
	reply.AddAddrs(q, dns.DefaultTTL, c.HostAddrs)
	return reply
}
