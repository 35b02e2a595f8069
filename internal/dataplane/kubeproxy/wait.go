//go:build linux

package kubeproxy

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// WaitForRules waits until kube-proxy has rules for Services in a network namespace. It returns an error if ctx is
// canceled first. If the rules appear during the wait, it waits one more interval, because kube-proxy writes the rules
// of each IP family separately.
func WaitForRules(ctx context.Context, ns netns.NS) error {
	ready, err := HasServiceRules(ns)
	if err != nil || ready {
		return err
	}

	const pollInterval = 5 * time.Second
	for {
		select {
		case <-ctx.Done():
			return errors.New("kube-proxy has written no rules for Services on this node; see its log")
		case <-time.After(pollInterval):
		}
		// If the previous check found rules, kube-proxy has now had one more interval to write the other IP family.
		if ready {
			return nil
		}

		if ready, err = HasServiceRules(ns); err != nil {
			return err
		}
	}
}

// HasServiceRules reports whether kube-proxy, in any mode, has rules for at least one Service. Every cluster has the
// "kubernetes" Service. The base chains are not enough: kube-proxy creates them first, and may need minutes to add the
// Services of a large cluster.
func HasServiceRules(ns netns.NS) (found bool, err error) {
	err = doInNamespace(ns, func(conn *nfnl.Conn) (err error) {
		found, err = hasServiceRules(conn)
		return err
	})
	return found, err
}

func hasServiceRules(conn *nfnl.Conn) (bool, error) {
	// iptables mode.
	tables, err := listIPTables(conn)
	if err != nil {
		return false, err
	}
	if slices.ContainsFunc(tables, (*iptablesTable).hasServices) {
		return true, nil
	}

	// nftables mode: the chains of Services have NAMESPACE/NAME in their names.
	for _, family := range families {
		chains, err := conn.Chains(family, nftablesModeTable)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(chains, func(c nfnl.Chain) bool { return strings.Contains(c.Name, "/") }) {
			return true, nil
		}
	}

	// IPVS mode: kube-proxy fills the ClusterIP ipset after it has created the virtual servers, so check that set.
	link, err := findIPVSLink()
	if link == nil {
		return false, err
	}
	return slices.ContainsFunc(ipsetNames("CLUSTER-IP"), ipsetHasEntries), err
}

func ipsetHasEntries(name string) bool {
	set, err := netlink.IpsetList(name)
	return err == nil && len(set.Entries) > 0
}
