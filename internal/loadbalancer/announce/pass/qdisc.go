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

// While any socket asks for timestamps, as that of chrony does, the kernel stamps every packet that it receives. To the
// queue fq, that stamp is a departure time decades away, so it drops the copy. The statement fwd clears the stamp. So a
// rule at the link's hook egress sends each copy to the same link once more.

// ensureFQWorkaround writes the rules for those links that have fq. It returns an obstacle if the kernel lacks the means.
func (p *Path) ensureFQWorkaround(links []lan.Link) (obstacle string, err error) {
	var fqLinks []lan.Link
	err = p.netns.Do(func() error {
		fqLinks, err = linksWithFQ(links)
		return err
	})
	if err != nil || len(fqLinks) == 0 {
		return "", err // old rules do no harm, and go when the Path is no longer in use
	}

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

// egressRules change the priority of a packet, so that they do not match it again.
func egressRules(link lan.Link) (rules []nfnl.Rule) {
	const resentPriority = 0x6d69_0000 // queues take the band from the lower bits

	r := nfnl.R(0)
	resend := []nfnl.Expr{
		nfnl.Meta(nfnl.MetaPriority, r), nfnl.Cmp(nfnl.NotEqual, r, nfnl.NativeU32(resentPriority)),
		nfnl.Immediate(r, nfnl.NativeU32(resentPriority)), nfnl.SetMeta(nfnl.MetaPriority, r),
		nfnl.Counter(),
		nfnl.Immediate(r, nfnl.NativeU32(uint32(link.Index))), nfnl.ForwardTo(r),
	}

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		etherType := uint16(unix.ETH_P_IP)
		if family == nfnl.IPv6 {
			etherType = unix.ETH_P_IPV6
		}

		matchFamily := []nfnl.Expr{
			nfnl.Meta(nfnl.MetaEtherType, r), nfnl.Cmp(nfnl.Equal, r, binary.BigEndian.AppendUint16(nil, etherType)),
		}

		for _, mark := range []TTLMark{DSRMark(), RelayMark()} {
			rules = append(rules, nfnl.Rule{
				Family: nfnl.Netdev,
				Table:  tableName,
				Chain:  egressChainName(link),
				Exprs:  slices.Concat(matchFamily, TTL{family.Header()}.MatchMark(mark), resend),
			})
		}
	}
	return rules
}

// linksWithFQ returns the links whose packets may pass the queue fq: their own, one below mq, or that of a lower link.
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
		if slices.ContainsFunc(linkStack(link.Index, allLinks), func(index int) bool { return hasFQ[index] }) {
			fqLinks = append(fqLinks, link)
		}
	}
	return fqLinks, nil
}

// linkStack returns the index of a link and those of all links below it: the ports of bridges and bonds, and the parents
// of VLANs.
func linkStack(index int, links []netlink.Link) []int {
	stack := []int{index}
	add := func(lower int) {
		if !slices.Contains(stack, lower) {
			stack = append(stack, lower)
		}
	}

	for i := 0; i < len(stack); i++ {
		for _, link := range links {
			attrs := link.Attrs()
			if attrs.MasterIndex == stack[i] {
				add(attrs.Index)
			}
			hasLocalParent := attrs.ParentIndex != 0 && attrs.NetNsID < 0
			if attrs.Index == stack[i] && hasLocalParent {
				add(attrs.ParentIndex)
			}
		}
	}
	return stack
}
