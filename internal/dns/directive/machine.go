package directive

import (
	"minato/internal/dns"
	"minato/internal/model"
)

var machineName, _ = dns.ParseName(model.MachineName)

// IsMachine reports whether a wire name is that of the user's machine, and the server knows its addresses.
func (c *Blocks) IsMachine(name []byte) bool {
	return len(c.Machine) > 0 && string(name) == machineName
}

// MachineReply answers a question about the user's machine. It takes the place of forward, so all other directives go
// first.
func (c *Blocks) MachineReply(q Question) *Reply {
	return (&hosts{ttl: 5}).reply(q, c.Machine, nil, nil)
}
