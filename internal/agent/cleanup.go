package agent

import (
	"context"
	"errors"

	"minato/internal/dataplane/firewall"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dataplane/reset"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/loadbalancer/announce/relay"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Cleanup removes everything that agents have left in nftables and iptables.
func Cleanup(ctx context.Context) error {
	var host netns.NS
	conn, err := nfnl.Open(host)
	if err != nil {
		return err
	}
	defer conn.Close()

	return errors.Join(
		removeProxyRules(ctx),
		relay.RemoveRules(host, conn.Commit),
		dsr.RemoveRules(host, conn.Commit),
		pass.RemoveRules(host, conn.Commit))
}

// removeProxyRules removes the rules of the proxy component.
func removeProxyRules(ctx context.Context) error {
	dataplane, err := kernel.Open(kernel.Config{})
	if err != nil {
		return err
	}
	defer dataplane.Close()

	var host netns.NS
	return errors.Join(
		reset.RemoveTables(host, dataplane),
		reset.RemoveInherited(host, dataplane),
		dataplane.Remove(ctx),
		firewall.Remove(ctx, host))
}
