package directive

import (
	"minato/internal/dns"
	"minato/internal/model"
)

var machineName, _ = dns.ParseName(model.HostDNSName)

// isMachine reports whether a wire name is that of the user's machine, and the server knows its addresses.
func (c *Blocks) isMachine(name []byte) bool {
	return len(c.HostAddrs) > 0 && string(name) == machineName
}

// machine answers a question about the user's machine. It takes the place of forward, so all other plugins go first.
func (c *Blocks) machine(q *Query) Action {
	if !c.isMachine(q.Name.Wire()) {
		return nil
	}
	reply := &Reply{Recursive: true}
	reply.AddAddrs(q, dns.DefaultTTL, c.HostAddrs)
	return reply
}
