//go:build linux

// Package kubeproxy handles what kube-proxy leaves behind: its rules on a node, and its configuration. It runs no
// external binaries, because the agent's image contains none.
//
//	kubeproxy.go  finds and removes the leftovers of all modes
//	running.go    detects whether kube-proxy is still running
//	wait.go       waits until a new kube-proxy has rules for Services
//	chains.go     decides which iptables chains and rules belong to kube-proxy
//	nft.go        reads and edits iptables-nft, and removes the tables of nftables mode
//	legacy.go     reads and edits iptables-legacy
//	ipvs.go       removes the virtual servers, the interface and the ipsets of IPVS mode
//	config.go     parses kube-proxy's configuration file
//	flags.go      converts kube-proxy's flags to a configuration file
//
// Only config.go and flags.go are built on all platforms, because `migrate` needs them.
package kubeproxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/text/plural"
)

var families = []nfnl.Family{nfnl.IPv4, nfnl.IPv6}

// FindLeftovers describes each table or interface of a network namespace that holds leftovers of kube-proxy, whether or
// not kube-proxy is still running.
func FindLeftovers(ns netns.NS) (places []string, err error) {
	err = doInNamespace(ns, func(conn *nfnl.Conn) error {
		tables, err := listIPTables(conn)
		if err != nil {
			return err
		}
		for _, t := range tables {
			found, err := t.hasLeftovers()
			if err != nil {
				return err
			}
			if found {
				places = append(places, t.String())
			}
		}

		nftFamilies, err := findNFTablesModeTables(conn)
		for _, family := range nftFamilies {
			places = append(places, describeNFTablesModeTable(family))
		}

		if link, _ := findIPVSLink(); link != nil {
			places = append(places, "link "+ipvsLinkName)
		}
		return err
	})
	return places, err
}

// packetDrainDelay is longer than the time that a packet takes from one netfilter hook to the next.
const packetDrainDelay = 50 * time.Millisecond

// Cleanup removes the leftovers of all kube-proxy modes from a network namespace, and reports each removal to out. It
// returns an error if kube-proxy is still running there. It is safe to run again after an error or an interruption.
func Cleanup(ctx context.Context, ns netns.NS, out io.Writer) error {
	if evidence := DetectRunning(ctx, ns); evidence != "" {
		return fmt.Errorf("kube-proxy still runs on this node (%s); stop it first", evidence)
	}

	c := cleanup{out: out}
	if err := doInNamespace(ns, c.removeAll); err != nil {
		return fmt.Errorf("remove the rules of kube-proxy: %w", err)
	}

	if !c.hasOutput {
		c.report("kube-proxy has left nothing on this node")
	}
	return nil
}

// doInNamespace calls f on a thread in the network namespace, with a netlink connection to that namespace.
func doInNamespace(ns netns.NS, f func(*nfnl.Conn) error) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()
	return ns.Do(func() error { return f(conn) })
}

type cleanup struct {
	out       io.Writer
	hasOutput bool // at least one line was written to out
}

func (c *cleanup) report(format string, args ...any) {
	c.hasOutput = true
	fmt.Fprintf(c.out, format+"\n", args...)
}

// removeAll removes the leftovers of all modes. It must run in the node's network namespace.
func (c *cleanup) removeAll(conn *nfnl.Conn) error {
	// First stop DNAT of new connections, and wait for packets in flight. A packet that got DNAT but missed
	// masquerading would break its connection permanently.
	iptablesErr := c.editIPTables(conn, (*iptablesTable).planStopDNAT)
	nftablesErr := stopNFTablesModeDNAT(conn)
	if err := errors.Join(iptablesErr, nftablesErr); err != nil {
		return err
	}
	time.Sleep(packetDrainDelay)

	iptablesErr = c.editIPTables(conn, (*iptablesTable).planRemoval)
	nftablesErr = c.removeNFTablesMode(conn)
	ipvsErr := c.removeIPVS()
	if err := errors.Join(iptablesErr, nftablesErr, ipvsErr); err != nil {
		return err // keep the ipsets, because the next attempt needs them to find the virtual servers
	}

	return c.removeIPSets()
}

// listIPTables returns the tables of iptables-nft and iptables-legacy that contain chains of kube-proxy.
func listIPTables(conn *nfnl.Conn) ([]*iptablesTable, error) {
	var tables []*iptablesTable
	for _, family := range families {
		nft, err := listNFTTables(conn, family)
		if err != nil {
			return nil, err
		}
		legacy, err := listLegacyTables(family)
		if err != nil {
			return nil, err
		}
		tables = slices.Concat(tables, nft, legacy)
	}

	return slices.DeleteFunc(tables, func(t *iptablesTable) bool {
		return !slices.ContainsFunc(t.chains, t.isKubeProxyChain)
	}), nil
}

// editIPTables applies the change that plan returns to each table with chains of kube-proxy, and reports the result. It
// continues after an error.
func (c *cleanup) editIPTables(conn *nfnl.Conn, plan func(*iptablesTable, []iptablesRule) tableChange) error {
	tables, err := listIPTables(conn)
	errs := []error{err}
	for _, t := range tables {
		change, err := t.store.editRules(func(rules []iptablesRule) tableChange { return plan(t, rules) })
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", t, err))
			continue
		}

		if len(change.deletedChains) > 0 {
			c.report("removed %s from %s", plural.Count(len(change.deletedChains), "chain"), t)
		}
		for _, chain := range change.keptChains {
			c.report("kept chain %s of %s, because rules of another program need it", chain, t)
		}
	}
	return errors.Join(errs...)
}
