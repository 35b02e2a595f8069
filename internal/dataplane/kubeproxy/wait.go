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

// WaitForRules waits until kube-proxy translates connections in a namespace, or until ctx ends. If its rules appear
// meanwhile, WaitForRules waits a little longer, because kube-proxy writes those of each IP family separately.
func WaitForRules(ctx context.Context, ns netns.NS) error {
	for first := true; ; first = false {
		var ready bool
		err := doInNamespace(ns, func(conn *nfnl.Conn) (err error) { ready, err = hasServiceRules(conn); return err })
		if err != nil || (ready && first) {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.New("kube-proxy has written no rules for Services on this node; see its log")
		case <-time.After(5 * time.Second):
		}
		if ready {
			return nil
		}
	}
}

// hasServiceRules reports whether kube-proxy has rules for a Service; every cluster has at least that of the API. Its other
// chains prove nothing: it makes them first, and may need minutes to add the Services of a large cluster.
func hasServiceRules(conn *nfnl.Conn) (bool, error) {
	tables, err := listIPTables(conn)
	if err != nil || slices.ContainsFunc(tables, (*iptablesTable).hasServices) {
		return err == nil, err
	}

	for _, f := range families {
		chains, err := conn.Chains(f, nftablesModeTable)
		if err != nil || slices.ContainsFunc(chains, func(c nfnl.Chain) bool { return strings.Contains(c.Name, "/") }) {
			return err == nil, err // the chains of Services have NAMESPACE/NAME in their names
		}
	}

	link, err := findIPVSLink()
	return link != nil && slices.ContainsFunc(ipsetNames("CLUSTER-IP"), func(name string) bool {
		set, err := netlink.IpsetList(name) // the IPVS mode fills it after its virtual servers
		return err == nil && len(set.Entries) > 0
	}), err
}
