//go:build linux

package pass

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/sys/nfnl"
)

// If any socket requests timestamps, as chrony's does, the kernel timestamps every received packet. A packet forwarded
// with dup keeps its timestamp. The fq qdisc takes it for a departure time decades in the future, and drops the packet.
// The nftables fwd statement clears the timestamp, so the workaround is an egress rule that resends each such packet on
// the same interface.

// ensureFQWorkaround installs the rules that clear the timestamps of forwarded packets, on the interfaces that use the
// fq qdisc. If the kernel does not support these rules, obstacle explains that to the user.
func (p *EgressPath) ensureFQWorkaround(links []lan.Link) (obstacle string, err error) {
	var fqLinks []lan.Link
	err = p.netns.Do(func() error {
		fqLinks, err = linksWithFQ(links)
		return err
	})
	if err != nil || len(fqLinks) == 0 {
		return "", err // rules from an earlier check are harmless, and UpdateObstacles removes them eventually
	}

	// The comment lists the interfaces, so that ensureTable replaces the table when they change.
	comment := "clears the timestamps of passed packets, for the queue fq of"
	var rules []nfnl.Rule
	for _, link := range fqLinks {
		comment += fmt.Sprintf(" %s (%d)", link.Name, link.Index)
		rules = append(rules, egressRules(link)...)
	}

	err = p.ensureTable(nfnl.Netdev, comment, rules, func(b *nfnl.Batch) {
		for _, link := range fqLinks {
			b.AddChain(nfnl.Chain{
				Family: nfnl.Netdev,
				Table:  tableName,
				Name:   egressChainName(link),
				Type:   "filter",
				Hook:   nfnl.Egress,
				Device: link.Name,
			})
		}
	})
	if nfnl.IsUnsupported(err) {
		return fmt.Sprintf("the queue fq of %s would drop the packets; choose another queue, such as fq_codel, or a "+
			"kernel from Linux 5.17 on with nft_fwd_netdev", fqLinks[0].Name), nil
	}
	return "", err
}

func egressChainName(link lan.Link) string { return fmt.Sprint("egress", link.Index) }

// egressRules returns the rules that resend DSR and relay packets on an interface, to clear their timestamps. A resent
// packet gets a special priority, so that it is not resent again.
func egressRules(link lan.Link) (rules []nfnl.Rule) {
	const resentPriority = 0x6d69_0000 // the lower bits stay 0, because qdiscs use them to select a band

	reg := nfnl.R(0)
	// Unless the packet already has resentPriority, set that priority and forward the packet to the same interface.
	resend := []nfnl.Expr{
		nfnl.Meta(nfnl.MetaPriority, reg),
		nfnl.Cmp(nfnl.NotEqual, reg, nfnl.NativeU32(resentPriority)),
		nfnl.Immediate(reg, nfnl.NativeU32(resentPriority)),
		nfnl.SetMeta(nfnl.MetaPriority, reg),
		nfnl.Counter(),
		nfnl.Immediate(reg, nfnl.NativeU32(uint32(link.Index))),
		nfnl.ForwardTo(reg),
	}

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		etherType := uint16(unix.ETH_P_IP)
		if family == nfnl.IPv6 {
			etherType = unix.ETH_P_IPV6
		}
		matchFamily := []nfnl.Expr{
			nfnl.Meta(nfnl.MetaEtherType, reg),
			nfnl.Cmp(nfnl.Equal, reg, binary.BigEndian.AppendUint16(nil, etherType)),
		}

		ttl := TTL{Header: family.Header()}
		for _, mark := range []TTLMark{DSRMark(), RelayMark()} {
			rules = append(rules, nfnl.Rule{
				Family: nfnl.Netdev,
				Table:  tableName,
				Chain:  egressChainName(link),
				Exprs:  slices.Concat(matchFamily, ttl.MatchMark(mark), resend),
			})
		}
	}
	return rules
}

// linksWithFQ returns the interfaces whose packets may go through an fq qdisc. The qdisc may be the interface's own, a
// child of mq, or belong to a lower interface.
func linksWithFQ(links []lan.Link) (fqLinks []lan.Link, err error) {
	qdiscs, err := netlink.QdiscList(nil)
	if err != nil {
		return nil, fmt.Errorf("list the queues: %w", err)
	}

	hasFQ := map[int]bool{}
	for _, q := range qdiscs {
		if q.Type() == "fq" {
			hasFQ[q.Attrs().LinkIndex] = true
		}
	}
	if len(hasFQ) == 0 {
		return nil, nil
	}

	allLinks, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list the links: %w", err)
	}

	for _, link := range links {
		if slices.ContainsFunc(linkAndLowerLinks(link.Index, allLinks), func(index int) bool { return hasFQ[index] }) {
			fqLinks = append(fqLinks, link)
		}
	}
	return fqLinks, nil
}

// linkAndLowerLinks returns the index of an interface, followed by the indexes of all its lower interfaces: the ports
// of bridges and bonds, and the parents of VLANs.
func linkAndLowerLinks(index int, links []netlink.Link) []int {
	stack := []int{index}
	add := func(lower int) {
		if !slices.Contains(stack, lower) {
			stack = append(stack, lower)
		}
	}

	// The stack grows during the loop, so the lower interfaces of each added interface are visited too.
	for i := 0; i < len(stack); i++ {
		for _, link := range links {
			attrs := link.Attrs()
			if attrs.MasterIndex == stack[i] {
				add(attrs.Index)
			}
			// Ignore a parent in another network namespace (NetNsID >= 0), such as the other end of a veth pair.
			hasLocalParent := attrs.ParentIndex != 0 && attrs.NetNsID < 0
			if attrs.Index == stack[i] && hasLocalParent {
				add(attrs.ParentIndex)
			}
		}
	}
	return stack
}
