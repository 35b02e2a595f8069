package agent

import (
	"net/netip"
	"slices"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/source"
)

// DNSConfig configures how the agent answers questions about names.
type DNSConfig struct {
	Domain         string         // of the cluster
	Port           uint16         // at the node's addresses: the targetPort of Service kube-system/kube-dns
	AllowedClients []netip.Prefix // whose questions are answered, beside those of nodes and pods; none: privateRanges
}

// privateRanges are the ranges that are not routed on the Internet (RFC 6890). They include 100.64.0.0/10,
// 198.18.0.0/15 and 240.0.0.0/4, which are reserved for other purposes, because some clusters use them for pods.
func privateRanges() (ranges []netip.Prefix) {
	for _, r := range []string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16", "fc00::/7",
		"fe80::/10", "100.64.0.0/10", "198.18.0.0/15", "240.0.0.0/4"} {
		ranges = append(ranges, netip.MustParsePrefix(r))
	}
	return ranges
}

// reserveDNSPort keeps Services from the port of DNS at the nodes' addresses: questions from nodes without an agent come
// there.
func (a *agent) reserveDNSPort(b *source.Batch) {
	for _, p := range []model.Protocol{model.UDP, model.TCP} {
		b.Restrictions.SystemPorts = append(b.Restrictions.SystemPorts,
			model.SystemPort{Protocol: p, Port: a.DNS.Port, Owner: "DNS"})
	}
}

// startDNS starts the DNS server of this node. The reverse zones are those of the Corefile.
func (a *agent) startDNS(self model.Node) (err error) {
	clients := a.DNS.AllowedClients
	if len(clients) == 0 {
		clients = privateRanges()
	}
	if s := a.Proxy.Settings; s != nil { // pods may ask before the API has been read
		clients = slices.Concat(clients, s.ClusterCIDRs)
	}

	a.dns, err = node.NewDNS(node.DNSConfig{
		Node:           self,
		Sockets:        a.sockets,
		Log:            a.Log,
		Zone:           dns.Zone{Domain: a.DNS.Domain, DNSService: model.DNSService},
		Port:           a.DNS.Port,
		AllowedClients: clients,
		StateFile:      a.stateFile("names"),
	})
	if err == nil {
		a.dns.Start(a.Run, a.Serve)
	}
	return err
}
