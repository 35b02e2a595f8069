//go:build linux

package nodes

import (
	"crypto/sha256"
	"encoding/hex"
	"net"
	"net/netip"
	"path/filepath"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
)

// lanName names the bridge's namespace. Node namespaces are named the same way, so no node may be called "lan".
const lanName = "lan"

// Interface names inside the namespaces of the bridge and the nodes.
const (
	bridgeLink     = "br0"
	hostBridgePort = "host" // the bridge's port towards the host
	nodeUplink     = "eth0" // a node's link to the LAN
)

// Name prefixes of minato's interfaces on the host.
const (
	hostLinkPrefix = "minato"
	podLinkPrefix  = model.PodInterfacePrefix
)

// NetnsPath returns the path at which the namespace of a node is mounted.
func NetnsPath(instance, node string) string {
	return filepath.Join(netns.Dir, instance+"-"+node)
}

// HostLinkName returns the name of the host's link into the LAN of an instance.
func HostLinkName(instance string) string {
	if instance == "minato" {
		return hostLinkPrefix + "0"
	}
	return linkName(hostLinkPrefix+"-", instance)
}

// TableName returns the name of an instance's nftables table on the host.
func TableName(instance string) string { return "minato-" + instance }

// EgressTable names the nftables table that SNATs outgoing pod connections to the node's address.
const EgressTable = "minato-egress"

func podLinkName(containerID string) string { return podLinkPrefix + hexDigest(containerID, 12) }

func bridgePortName(node string) string { return linkName("p-", node) }

// ownerMark returns the interface alias or rule comment that identifies an object as belonging to the instance.
func ownerMark(instance string) string { return "minato " + instance }

func hexDigest(s string, length int) string {
	h := sha256.Sum256([]byte(s))
	return hex.EncodeToString(h[:])[:length]
}

// linkName returns prefix+name. If that is too long for a link, a digest replaces the name.
func linkName(prefix, name string) string {
	if len(prefix)+len(name) < unix.IFNAMSIZ {
		return prefix + name
	}
	return prefix + hexDigest(name, 8)
}

// hardwareAddr derives a locally administered MAC from an IP address. It is the same after a restart, so neighbour
// entries stay valid.
func hardwareAddr(a netip.Addr) net.HardwareAddr {
	if a.Is4() {
		b := a.As4()
		return net.HardwareAddr{0x0a, 0x58, b[0], b[1], b[2], b[3]}
	}
	h := sha256.Sum256(a.AsSlice())
	return net.HardwareAddr{0x0a, 0x59, h[0], h[1], h[2], h[3]}
}

// podHardwareAddr derives the MAC of a pod's interface from the ID of its sandbox.
func podHardwareAddr(containerID string) net.HardwareAddr {
	h := sha256.Sum256([]byte(containerID))
	return net.HardwareAddr{0x0a, 0x5a, h[0], h[1], h[2], h[3]}
}
