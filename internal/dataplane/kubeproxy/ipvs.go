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

// ipvsLinkName is the dummy interface to which kube-proxy's IPVS mode assigns the addresses of all Services.
const ipvsLinkName = "kube-ipvs0"

// findIPVSLink returns the interface ipvsLinkName, or nil if it does not exist.
func findIPVSLink() (netlink.Link, error) {
	link, err := netlink.LinkByName(ipvsLinkName)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil, nil
	}
	return link, err
}

// removeIPVS removes kube-proxy's IPVS virtual servers, and then its interface.
func (c *cleanup) removeIPVS() error {
	link, err := findIPVSLink()
	if link == nil {
		return err
	}

	// Query IPVS only if its kernel module is loaded, because the query would load it.
	if _, err := os.Stat("/proc/thread-self/net/ip_vs"); err == nil {
		family, err := netlink.GenlFamilyGet("IPVS")
		if err == nil {
			err = c.removeVirtualServers(link, ipvsNetlinkFamily(family.ID).sendRequest)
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

// Netlink commands and attributes from linux/ip_vs.h, which calls a virtual server a service.
const (
	ipvsCmdDelService = 3
	ipvsCmdGetService = 4

	ipvsAttrService = 1

	// These are nested in ipvsAttrService.
	ipvsAttrFamily   = 1
	ipvsAttrProtocol = 2
	ipvsAttrAddr     = 3
	ipvsAttrPort     = 4
)

// ipvsNetlinkFamily is the generic netlink family ID of IPVS.
type ipvsNetlinkFamily uint16

// sendRequest sends a command for one virtual server, or a dump request for all if server is nil. It returns the
// attributes of each response.
func (f ipvsNetlinkFamily) sendRequest(command uint8, server []byte) ([][]byte, error) {
	req := nl.NewNetlinkRequest(int(f), unix.NLM_F_ACK)
	req.AddRawData([]byte{command, 1, 0, 0}) // struct genlmsghdr, version 1
	if server == nil {
		req.Flags = unix.NLM_F_REQUEST | unix.NLM_F_DUMP
	} else {
		req.AddRawData(nl.NewRtAttr(ipvsAttrService|unix.NLA_F_NESTED, server).Serialize())
	}

	responses, err := req.Execute(unix.NETLINK_GENERIC, 0)
	// Strip the generic netlink header from each response.
	for i := range responses {
		responses[i] = responses[i][nl.SizeofGenlmsg:]
	}
	return responses, err
}

// nodePort is the IP protocol number and the port of a NodePort.
type nodePort struct{ protocol, port uint16 }

// removeVirtualServers removes the virtual servers at the addresses of link, and those of NodePorts. Unlike
// kube-proxy's own cleanup, it leaves all others alone, such as those of keepalived or kube-vip.
func (c *cleanup) removeVirtualServers(link netlink.Link, request func(uint8, []byte) ([][]byte, error)) error {
	linkAddrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return err
	}
	isOnLink := map[netip.Addr]bool{}
	for _, linkAddr := range linkAddrs {
		addr, _ := netip.AddrFromSlice(linkAddr.IP)
		isOnLink[addr.Unmap()] = true
	}
	nodePorts := readNodePorts()

	responses, err := request(ipvsCmdGetService, nil)
	if err != nil {
		return err
	}

	removed := 0
	for _, response := range responses {
		server := nfnl.Attr(response, ipvsAttrService)
		addr, protocol, ok := decodeVirtualServer(server)
		if !ok {
			continue
		}
		if !isOnLink[addr.Addr()] && !nodePorts[nodePort{protocol: protocol, port: addr.Port()}] {
			continue
		}

		if _, err := request(ipvsCmdDelService, virtualServerKey(server)); err != nil {
			return fmt.Errorf("%s: %w", addr, err)
		}
		removed++
	}

	if removed > 0 {
		c.report("removed %s of IPVS", plural.Count(removed, "virtual server"))
	}
	return nil
}

// decodeVirtualServer returns the address and the IP protocol number in the attributes of a virtual server. ok is false
// if it has none, because it is selected by a firewall mark.
func decodeVirtualServer(attrs []byte) (addr netip.AddrPort, protocol uint16, ok bool) {
	rawFamily := nfnl.Attr(attrs, ipvsAttrFamily)
	rawProtocol := nfnl.Attr(attrs, ipvsAttrProtocol)
	rawAddr := nfnl.Attr(attrs, ipvsAttrAddr)
	rawPort := nfnl.Attr(attrs, ipvsAttrPort)
	if len(rawFamily) != 2 || len(rawProtocol) != 2 || len(rawAddr) != 16 || len(rawPort) != 2 {
		return netip.AddrPort{}, 0, false
	}

	// The address field always has 16 bytes. IPv4 uses the first four.
	if binary.NativeEndian.Uint16(rawFamily) == unix.AF_INET {
		rawAddr = rawAddr[:4]
	}
	ip, _ := netip.AddrFromSlice(rawAddr)
	addr = netip.AddrPortFrom(ip, binary.BigEndian.Uint16(rawPort))
	return addr, binary.NativeEndian.Uint16(rawProtocol), true
}

// virtualServerKey returns only the attributes that identify a virtual server. A listing also contains statistics,
// which the kernel does not accept in a request.
func virtualServerKey(attrs []byte) []byte {
	var key []byte
	for attrType := ipvsAttrFamily; attrType <= ipvsAttrPort; attrType++ {
		attr := nl.NewRtAttr(attrType, nfnl.Attr(attrs, uint16(attrType)))
		key = append(key, attr.Serialize()...)
	}
	return key
}

// readNodePorts reads the NodePorts from kube-proxy's ipsets.
func readNodePorts() map[nodePort]bool {
	protocolsBySuffix := map[string]uint16{
		"TCP":       unix.IPPROTO_TCP,
		"UDP":       unix.IPPROTO_UDP,
		"SCTP-HASH": unix.IPPROTO_SCTP,
	}

	ports := map[nodePort]bool{}
	for suffix, protocol := range protocolsBySuffix {
		for _, name := range ipsetNames("NODE-PORT-" + suffix) {
			set, err := netlink.IpsetList(name)
			if err != nil {
				continue // kube-proxy creates sets only for the IP families that it uses
			}
			for _, entry := range set.Entries {
				if entry.Port != nil {
					ports[nodePort{protocol: protocol, port: *entry.Port}] = true
				}
			}
		}
	}
	return ports
}

// ipvsSets lists the ipsets of kube-proxy's IPVS mode, without their KUBE- prefix. The prefix alone does not
// identify them, because kube-router uses it too.
const ipvsSets = `LOOP-BACK CLUSTER-IP EXTERNAL-IP EXTERNAL-IP-LOCAL LOAD-BALANCER LOAD-BALANCER-LOCAL LOAD-BALANCER-FW
	LOAD-BALANCER-SOURCE-IP LOAD-BALANCER-SOURCE-CIDR NODE-PORT-TCP NODE-PORT-LOCAL-TCP NODE-PORT-UDP
	NODE-PORT-LOCAL-UDP NODE-PORT-SCTP-HASH NODE-PORT-LOCAL-SCTP-HASH HEALTH-CHECK-NODE-PORT IPVS-IPS`

// ipsetNames returns the full IPv4 and IPv6 names for an entry of ipvsSets.
func ipsetNames(set string) []string {
	const maxNameLen = 31
	ipv6Name := "KUBE-6-" + set
	return []string{"KUBE-" + set, ipv6Name[:min(len(ipv6Name), maxNameLen)]}
}

// errIPSetInUse is the kernel's error for destroying an ipset that a rule still refers to.
const errIPSetInUse = nl.IPSetError(nl.IPSET_ERR_BUSY)

// removeIPSets removes kube-proxy's ipsets. The rules that use them must have been removed before.
func (c *cleanup) removeIPSets() error {
	if _, _, err := netlink.IpsetProtocol(); err != nil {
		return nil // the kernel does not support ipsets
	}

	removed := 0
	deadline := time.Now().Add(2 * time.Second)
	for set := range strings.FieldsSeq(ipvsSets) {
		for _, name := range ipsetNames(set) {
			if _, err := netlink.IpsetList(name); errors.Is(err, unix.ENOENT) {
				continue
			}

			err := destroyIPSet(name, deadline)
			switch {
			case err == nil:
				removed++
			case errors.Is(err, errIPSetInUse):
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

// destroyIPSet destroys an ipset. While the set is in use, it retries until deadline, because the kernel frees deleted
// rules with a delay.
func destroyIPSet(name string, deadline time.Time) error {
	err := netlink.IpsetDestroy(name)
	for errors.Is(err, errIPSetInUse) && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
		err = netlink.IpsetDestroy(name)
	}
	return err
}
