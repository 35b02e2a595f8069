//go:build linux

package nfnltest

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// FlowOfReply is like nfnl.Conn.FlowOfReply, but searches a list of flows.
func FlowOfReply(all []nfnl.Flow, protocol uint8, from, to netip.AddrPort) (nfnl.Flow, error) {
	for _, f := range all {
		if f.Protocol == protocol && f.ReplySrc == from && f.ReplyDst == to {
			return f, nil
		}
	}
	return nfnl.Flow{}, unix.ENOENT
}
