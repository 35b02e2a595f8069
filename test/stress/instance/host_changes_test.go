//go:build linux

package instance

// A hostChange is something that happens to a laptop, as lines of shell. The host has the uplink wan0 at 198.51.100.1,
// a bridge of Docker, and vpn0, a second link to the same internet. $LINK is minato's own link.
type hostChange struct {
	name     string
	do, undo string // without undo, the change leaves nothing for the user to undo
	// cause matches what `status` must say if traffic does not flow. Without it, traffic must flow.
	cause string
	// ofMinato marks a change of something that only minato has made.
	ofMinato bool
	// only is the mode in which the change is possible; empty for both.
	only string
}

const (
	virtualNodes = "virtual nodes"
	hostNode     = "host node"
)

const (
	restoreUplink = "ip address replace 198.51.100.1/24 dev wan0; ip route replace default via 198.51.100.2"
	// keepOwn lets the host's own connections through, as every firewall does.
	keepOwn = `-A INPUT -i lo -j ACCEPT\n-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n`
	vpn     = " via 192.0.2.2 dev vpn0"
)

// hostChanges are in groups. Those of one group exclude each other.
var hostChanges = map[string][]hostChange{
	"addresses": {
		{name: "the router restarts", do: "ip address flush dev wan0 scope global", undo: restoreUplink,
			cause: `wan0|198\.51\.100\.1`},
		{name: "the uplink is down", do: "ip link set wan0 down", undo: "ip link set wan0 up; " + restoreUplink,
			cause: `wan0|198\.51\.100\.1`},
		{name: "a second address", do: "ip address add 192.168.77.5/24 dev wan0",
			undo: "ip address del 192.168.77.5/24 dev wan0"},
		{name: "the lease is renewed", do: "ip address flush dev wan0 scope global; " + restoreUplink},
	},
	"what minato has made": {
		{name: "its link goes down", do: "ip link set $LINK down", ofMinato: true, only: virtualNodes},
		{name: "its link is deleted", do: "ip link del $LINK", ofMinato: true, only: virtualNodes},
		{name: "its link loses its address", do: "ip address flush dev $LINK", ofMinato: true, only: virtualNodes},
		{name: "the routes of its link are flushed", do: "ip route flush dev $LINK", ofMinato: true, only: virtualNodes},
		{name: "its routes are flushed", do: "ip route flush proto 77", ofMinato: true},
		{name: "lo loses the address of DNS", do: "ip address del 10.96.0.10/32 dev lo", ofMinato: true, only: hostNode},
	},
	"VPN": {
		{name: "OpenVPN", do: "ip route add 0.0.0.0/1" + vpn + "; ip route add 128.0.0.0/1" + vpn,
			undo: "ip route del 0.0.0.0/1; ip route del 128.0.0.0/1"},
		{name: "an exit node of Tailscale",
			do: "ip route add default" + vpn + " table 52; ip route add throw 198.51.100.0/24 table 52; " +
				"ip rule add pref 5270 lookup 52",
			undo: "ip rule del pref 5270; ip route flush table 52"},
		{name: "a rule without a priority, which the kernel puts before all others",
			do: "ip route add default" + vpn + " table 51; ip route add throw 198.51.100.0/24 table 51; " +
				"ip rule add not fwmark 51 lookup 51",
			undo: "ip rule del not fwmark 51 lookup 51; ip route flush table 51", cause: `rule|table 51`},
	},
	"routes": {
		{name: "a company's 10.0.0.0/8", do: "ip route add 10.0.0.0/8" + vpn, undo: "ip route del 10.0.0.0/8"},
		{name: "a company's 172.16.0.0/12", do: "ip route add 172.16.0.0/12" + vpn, undo: "ip route del 172.16.0.0/12"},
		{name: "a route within the nodes' network", do: "ip route add 172.30.0.0/25" + vpn,
			undo: "ip route del 172.30.0.0/25", cause: `172\.30\.0\.0/25`},
	},
	"iptables": {
		{name: "iptables-restore with DROP",
			do: `printf '*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n` + keepOwn +
				`COMMIT\n' | iptables-restore`,
			undo: "iptables -P INPUT ACCEPT; iptables -P FORWARD ACCEPT; iptables -F"},
		{name: "the policy becomes DROP", do: "iptables -P FORWARD DROP", undo: "iptables -P FORWARD ACCEPT"},
		{name: "a last rule rejects", do: "iptables -A FORWARD -j REJECT", undo: "iptables -D FORWARD -j REJECT"},
		{name: "Docker starts",
			do:   "iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -I FORWARD -j DOCKER-USER",
			undo: "iptables -P FORWARD ACCEPT; iptables -F; iptables -X"},
		{name: "a first rule drops", do: "iptables -I FORWARD -j DROP", undo: "iptables -D FORWARD -j DROP",
			cause: `FORWARD`},
	},
	"reloads": {
		{name: "nft flush ruleset", do: "nft flush ruleset"},
		{name: "saved rules are restored", do: `saved=$(iptables-nft-save -t filter) && echo "$saved" | iptables-restore`},
	},
	"nftables": {
		{name: "a table drops what is forwarded",
			do: "nft 'add table inet office; " +
				"add chain inet office passing { type filter hook forward priority 0; policy drop; }'",
			undo: "nft delete table inet office", cause: `office`},
		{name: "a table only counts",
			do: "nft 'add table inet tally; add chain inet tally passing { type filter hook forward priority 0; }; " +
				"add rule inet tally passing counter'",
			undo: "nft delete table inet tally"},
	},
	"MTU": {
		{name: "MTU 1400", do: "ip link set wan0 mtu 1400", undo: "ip link set wan0 mtu 1500"},
		{name: "MTU 1280", do: "ip link set wan0 mtu 1280; ip link set vpn0 mtu 1280",
			undo: "ip link set wan0 mtu 1500; ip link set vpn0 mtu 1500"},
	},
	"kernel parameters": {
		{name: "forwarding is turned off", do: "sysctl -w net.ipv4.ip_forward=0", ofMinato: true},
		{name: "the uplink stops forwarding", do: "sysctl -w net.ipv4.conf.wan0.forwarding=0", ofMinato: true},
		{name: "strict reverse paths", do: "sysctl -w net.ipv4.conf.all.rp_filter=1",
			undo: "sysctl -w net.ipv4.conf.all.rp_filter=0"},
	},
}
