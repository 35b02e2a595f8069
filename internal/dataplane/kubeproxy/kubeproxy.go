//go:build linux

// Package kubeproxy deals with what kube-proxy leaves behind: its rules on a node, and its configuration. It runs no
// other program, because the agent's image has none.
//
//	kubeproxy.go  finds and removes the leftovers of all modes
//	running.go    tells whether kube-proxy still runs
//	wait.go      waits until a new kube-proxy translates connections
//	chains.go     which chains and rules of iptables are kube-proxy's
//	nft.go        reads and changes them in iptables-nft; removes the tables of the nftables mode
//	legacy.go     reads and changes them in iptables-legacy
//	ipvs.go       removes the virtual servers, the link and the ipsets of the IPVS mode
//	config.go     reads kube-proxy's configuration file; the only part for all systems, because `migrate` needs it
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

// FindLeftovers names the places where kube-proxy has rules in a namespace, whether or not it still runs.
func FindLeftovers(ns netns.NS) (places []string, err error) {
	err = doInNamespace(ns, func(conn *nfnl.Conn) error {
		tables, err := listIPTables(conn)
		if err != nil {
			return err
		}

		for _, t := range tables {
			if found, err := t.hasLeftovers(); err != nil {
				return err
			} else if found {
				places = append(places, t.String())
			}
		}

		own, err := findNFTablesModeTables(conn)
		for _, f := range own {
			places = append(places, describeNFTablesModeTable(f))
		}

		if link, _ := findIPVSLink(); link != nil {
			places = append(places, "link "+ipvsLinkName)
		}
		return err
	})
	return places, err
}

// packetDrainDelay is longer than a packet needs from one hook of netfilter to the next.
const packetDrainDelay = 50 * time.Millisecond

// Cleanup removes the leftovers of all modes from a namespace, and writes a line for each to out. It refuses while
// kube-proxy runs there. After an error or an interruption, it can be run again.
func Cleanup(ctx context.Context, ns netns.NS, out io.Writer) error {
	if sign := DetectRunning(ctx, ns); sign != "" {
		return fmt.Errorf("kube-proxy still runs on this node (%s); stop it first", sign)
	}

	c := cleanup{out: out}
	err := doInNamespace(ns, func(conn *nfnl.Conn) error {
		// New connections are no longer translated before the rest goes: a packet that is translated but not
		// masqueraded would lead its connection astray for good.
		if err := errors.Join(c.editIPTables(conn, (*iptablesTable).planUnhook), unhookNFTablesMode(conn)); err != nil {
			return err
		}
		time.Sleep(packetDrainDelay)
		err := errors.Join(c.editIPTables(conn, (*iptablesTable).planRemoval), c.removeNFTablesMode(conn), c.removeIPVS())
		if err != nil {
			return err // the next attempt needs the ipsets to find the virtual servers
		}
		return c.removeIPSets()
	})
	if err != nil {
		return fmt.Errorf("remove the rules of kube-proxy: %w", err)
	}

	if !c.reported {
		c.report("kube-proxy has left nothing on this node")
	}
	return nil
}

// doInNamespace calls f on a thread in the namespace.
func doInNamespace(ns netns.NS, f func(*nfnl.Conn) error) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()
	return ns.Do(func() error { return f(conn) })
}

// cleanup is one run of Cleanup.
type cleanup struct {
	out      io.Writer
	reported bool
}

func (c *cleanup) report(format string, a ...any) {
	c.reported = true
	fmt.Fprintf(c.out, format+"\n", a...)
}

// listIPTables reads the tables of both kinds of iptables in which kube-proxy has chains.
func listIPTables(conn *nfnl.Conn) (all []*iptablesTable, err error) {
	for _, f := range families {
		nft, err := listNFTTables(conn, f)
		if err != nil {
			return nil, err
		}
		legacy, err := listLegacyTables(f)
		if err != nil {
			return nil, err
		}
		all = slices.Concat(all, nft, legacy)
	}
	return slices.DeleteFunc(all, func(t *iptablesTable) bool { return !slices.ContainsFunc(t.chains, t.isKubeProxyChain) }), nil
}

// editIPTables carries out a plan for every table.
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
