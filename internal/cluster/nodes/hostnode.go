//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// A Host node runs in the machine's own network namespace, which Delete cannot simply remove. So the journal records
// the tables and addresses that the node adds, and Delete removes them one by one.

// ErrOtherCluster says that the machine is a node of another cluster.
var ErrOtherCluster = errors.New("this machine is already a Kubernetes node")

// Any of these objects shows that kube-proxy runs on the machine. It would DNAT the same packets as minato.
const (
	kubeProxyTable = "kube-proxy"    // in nftables mode
	kubeProxyChain = "KUBE-SERVICES" // in iptables mode, in the table nat
	kubeProxyLink  = "kube-ipvs0"    // in ipvs mode
)

// checkOtherCluster returns an error if kube-proxy or another minato process already handles Services on this machine.
func (h *host) checkOtherCluster(own DataPath, j *journal) error {
	const stop = "stop that cluster first (k3s: `k3s-killall.sh`, kubeadm: `kubeadm reset`), or leave out --host"
	link, err := h.findLink(kubeProxyLink)
	if err != nil {
		return err
	}
	if link != nil {
		return fmt.Errorf("%w: kube-proxy has made the link %s; %s", ErrOtherCluster, kubeProxyLink, stop)
	}

	all, err := listIPTables(h.nft)
	if err != nil {
		return err
	}

	for _, t := range all {
		switch {
		case t.Name == kubeProxyTable:
			return fmt.Errorf("%w: kube-proxy has the nftables table %s %s; %s", ErrOtherCluster, t.Family, t.Name, stop)
		// The table has the name that we use, but is missing from our journal, so another minato process created it.
		case slices.Contains(own.Tables, t.Name) && !slices.Contains(j.DataPath.Tables, t.Name):
			return fmt.Errorf(
				"%w: minato-agent or another instance with --host has the nftables table %s %s; stop that one first, or leave out --host",
				ErrOtherCluster, t.Family, t.Name)
		}
	}

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		chains, err := h.nft.Chains(family, "nat")
		if err != nil {
			return err
		}
		if hasChain(chains, kubeProxyChain) {
			return fmt.Errorf("%w: kube-proxy has the iptables chain %s; %s", ErrOtherCluster, kubeProxyChain, stop)
		}
	}
	return nil
}

// setConntrack applies conntrackSysctls to the host, after saving their old values in the journal.
func (h *host) setConntrack(j *journal) error {
	var before []sysctlChange
	err := h.ns.Do(func() error {
		for _, s := range conntrackSysctls {
			now, err := readSysctl(s.name)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("read sysctl %s: %w", s.name, err)
			}
			if err == nil && now != s.value {
				before = append(before, sysctlChange{Name: s.name, Before: now, AppliedValue: s.value})
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	err = j.record(func() {
		if len(j.Conntrack) == 0 { // only the first call knows the original values
			j.Conntrack = before
		}
	})
	if err != nil {
		return err
	}
	return h.setSysctls(h.ns, conntrackSysctls)
}

// removeDataPath removes a Host node's Service tables, hostPort tables and loopback addresses. It also restores the
// conntrack sysctls, unless someone else has changed them.
func (h *host) removeDataPath(j *journal) error {
	err := h.deleteTables(append([]string{hostPortTableName(h.instance)}, j.DataPath.Tables...)...)
	for _, a := range j.DataPath.Addrs {
		failed := h.AddrDel(nil, &netlink.Addr{IPNet: toIPNet(singleIPPrefix(a)), LinkIndex: loopbackIndex})
		if failed != nil && !errors.Is(failed, unix.EADDRNOTAVAIL) {
			err = errors.Join(err, fmt.Errorf("delete address %s of lo in %s: %w", a, h.ns, failed))
		}
	}
	return errors.Join(err, h.ns.Do(func() error { return restoreSysctls(j.Conntrack) }))
}
