//go:build linux

package kubeproxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/internal/text/plural"
)

// ipvsLinkName is the link on which the IPVS mode has the addresses of all Services.
const ipvsLinkName = "kube-ipvs0"

// findIPVSLink returns nil if there is no such link.
func findIPVSLink() (netlink.Link, error) {
	link, err := netlink.LinkByName(ipvsLinkName)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil, nil
	}
	return link, err
}

// removeIPVS removes kube-proxy's virtual servers, and then its link.
func (c *cleanup) removeIPVS() error {
	link, err := findIPVSLink()
	if link == nil {
		return err
	}

	if _, err := os.Stat("/proc/thread-self/net/ip_vs"); err == nil { // asking for IPVS would load its module
		family, err := netlink.GenlFamilyGet("IPVS")
		if err == nil {
			err = c.removeVirtualServers(link, ipvsFamily(family.ID).sendRequest)
		}
		if err != nil {
			return fmt.Errorf("remove the virtual servers of IPVS: %w", err)
		}
	}

	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("remove link %s: %w", ipvsLinkName, err)
	}

	c.report("removed link %s", ipvsLinkName)
	return nil
}

// The commands and attributes of linux/ip_vs.h.
const (
	ipvsCmdDelService, ipvsCmdGetService = 3, 4

	ipvsAttrService                                              = 1
	ipvsAttrFamily, ipvsAttrProtocol, ipvsAttrAddr, ipvsAttrPort = 1, 2, 3, 4
)

// ipvsFamily is the number of IPVS in generic netlink.
type ipvsFamily uint16

// sendRequest sends a command about a virtual server, or without one about all. It returns the attributes of each response.
func (f ipvsFamily) sendRequest(command uint8, server []byte) ([][]byte, error) {
	r := nl.NewNetlinkRequest(int(f), unix.NLM_F_ACK)
	r.AddRawData([]byte{command, 1, 0, 0}) // struct genlmsghdr, version 1
	if server == nil {
		r.Flags = unix.NLM_F_REQUEST | unix.NLM_F_DUMP
	} else {
		r.AddRawData(nl.NewRtAttr(ipvsAttrService|unix.NLA_F_NESTED, server).Serialize())
	}
	all, err := r.Execute(unix.NETLINK_GENERIC, 0)
	for i := range all {
		all[i] = all[i][nl.SizeofGenlmsg:]
	}
	return all, err
}

// nodePort is a port that kube-proxy serves at the node's own addresses.
type nodePort struct{ protocol, port uint16 }

// removeVirtualServers removes those at the addresses of the link, and those of NodePorts. kube-proxy's own cleanup removes
// all, also those of keepalived or kube-vip.
func (c *cleanup) removeVirtualServers(link netlink.Link, request func(uint8, []byte) ([][]byte, error)) error {
	addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return err
	}

	onLink := map[netip.Addr]bool{}
	for _, a := range addrs {
		addr, _ := netip.AddrFromSlice(a.IP)
		onLink[addr.Unmap()] = true
	}

	ports := readNodePorts()
	all, err := request(ipvsCmdGetService, nil)
	if err != nil {
		return err
	}

	removed := 0
	for _, response := range all {
		server := nfnl.Attr(response, ipvsAttrService)
		family := nfnl.Attr(server, ipvsAttrFamily)
		protocol := nfnl.Attr(server, ipvsAttrProtocol)
		raw := nfnl.Attr(server, ipvsAttrAddr)
		port := nfnl.Attr(server, ipvsAttrPort)
		if len(family) != 2 || len(protocol) != 2 || len(raw) != 16 || len(port) != 2 {
			continue // it is selected by a firewall mark
		}
		if binary.NativeEndian.Uint16(family) == unix.AF_INET {
			raw = raw[:4]
		}

		addr, _ := netip.AddrFromSlice(raw)
		at := nodePort{binary.NativeEndian.Uint16(protocol), binary.BigEndian.Uint16(port)}
		if !onLink[addr] && !ports[at] {
			continue
		}

		var key []byte // the response also has statistics, which the kernel does not accept
		for attr := ipvsAttrFamily; attr <= ipvsAttrPort; attr++ {
			key = append(key, nl.NewRtAttr(attr, nfnl.Attr(server, uint16(attr))).Serialize()...)
		}

		if _, err := request(ipvsCmdDelService, key); err != nil {
			return fmt.Errorf("%s: %w", netip.AddrPortFrom(addr, at.port), err)
		}
		removed++
	}

	if removed > 0 {
		c.report("removed %s of IPVS", plural.Count(removed, "virtual server"))
	}
	return nil
}

// readNodePorts reads the NodePorts from kube-proxy's ipsets.
func readNodePorts() map[nodePort]bool {
	ports := map[nodePort]bool{}
	for suffix, protocol := range map[string]uint16{
		"TCP":       unix.IPPROTO_TCP,
		"UDP":       unix.IPPROTO_UDP,
		"SCTP-HASH": unix.IPPROTO_SCTP,
	} {
		for _, name := range ipsetNames("NODE-PORT-" + suffix) {
			set, err := netlink.IpsetList(name)
			if err != nil {
				continue // kube-proxy has only the sets of its IP families
			}
			for _, e := range set.Entries {
				if e.Port != nil {
					ports[nodePort{protocol, *e.Port}] = true
				}
			}
		}
	}
	return ports
}

// kubeProxyIPSets are the ipsets of the IPVS mode, without their prefix. kube-router has others with the same prefix.
const kubeProxyIPSets = `LOOP-BACK CLUSTER-IP EXTERNAL-IP EXTERNAL-IP-LOCAL LOAD-BALANCER LOAD-BALANCER-LOCAL LOAD-BALANCER-FW
	LOAD-BALANCER-SOURCE-IP LOAD-BALANCER-SOURCE-CIDR NODE-PORT-TCP NODE-PORT-LOCAL-TCP NODE-PORT-UDP
	NODE-PORT-LOCAL-UDP NODE-PORT-SCTP-HASH NODE-PORT-LOCAL-SCTP-HASH HEALTH-CHECK-NODE-PORT IPVS-IPS`

// ipsetNames returns the names of a set for IPv4 and IPv6.
func ipsetNames(set string) []string {
	const longest = 31
	v6 := "KUBE-6-" + set
	return []string{"KUBE-" + set, v6[:min(len(v6), longest)]}
}

// removeIPSets removes the ipsets, after the rules that use them.
func (c *cleanup) removeIPSets() error {
	if _, _, err := netlink.IpsetProtocol(); err != nil {
		return nil // the kernel has no ipsets
	}

	const inUse = nl.IPSetError(nl.IPSET_ERR_BUSY)
	removed := 0
	freed := time.Now().Add(2 * time.Second) // the kernel frees deleted rules a little later
	for set := range strings.FieldsSeq(kubeProxyIPSets) {
		for _, name := range ipsetNames(set) {
			if _, err := netlink.IpsetList(name); errors.Is(err, unix.ENOENT) {
				continue
			}

			err := netlink.IpsetDestroy(name)
			for ; errors.Is(err, inUse) && time.Now().Before(freed); err = netlink.IpsetDestroy(name) {
				time.Sleep(10 * time.Millisecond)
			}

			switch {
			case err == nil:
				removed++
			case errors.Is(err, inUse):
				c.report("kept ipset %s, because rules of another program need it", name)
			default:
				return fmt.Errorf("remove ipset %s: %w", name, err)
			}
		}
	}

	if removed > 0 {
		c.report("removed %s", plural.Count(removed, "ipset"))
	}
	return nil
}
