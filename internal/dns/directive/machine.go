package directive

import (
	"minato/internal/dns"
	"minato/internal/model"
)

var hostDNSName, _ = dns.ParseName(model.HostDNSName)

// isHostDNSName reports whether a wire name is that of the user's machine, and the server knows its addresses.
func (c *Blocks) isHostDNSName(name []byte) bool {
	return len(c.HostAddrs) > 0 && string(name) == hostDNSName
}

// answerHostDNSName answers a question about the user's machine. It takes the place of forward, so all other plugins go first.
func (c *Blocks) answerHostDNSName(q *Query) Action {
	if !c.isHostDNSName(q.Name.Wire()) {
		return nil
	}
	reply := &Reply{Recursive: true}
	reply.AddAddrs(q, dns.DefaultTTL, c.HostAddrs)
	return reply
}
