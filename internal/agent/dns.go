package agent

import (
	"net/netip"
	"slices"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/source"
)

// DNSConfig configures the agent's DNS server.
type DNSConfig struct {
	Domain         string         // the cluster domain
	Port           uint16         // listen port on the node; the targetPort of Service kube-system/kube-dns
	AllowedClients []netip.Prefix // clients allowed besides nodes and pods; defaults to privateRanges
}

// privateRanges returns the ranges that are not routed on the Internet (RFC 6890). The reserved ranges 100.64.0.0/10,
// 198.18.0.0/15 and 240.0.0.0/4 are included, because some clusters use them for pods.
func privateRanges() (ranges []netip.Prefix) {
	cidrs := []string{
		"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16", "fc00::/7", "fe80::/10",
		"100.64.0.0/10", "198.18.0.0/15", "240.0.0.0/4",
	}
	for _, r := range cidrs {
		ranges = append(ranges, netip.MustParsePrefix(r))
	}
	return ranges
}

// reserveDNSPort keeps Services from using the agent's DNS port on node addresses. Nodes without an agent send their
// queries to that port.
func (a *agent) reserveDNSPort(b *source.Batch) {
	for _, p := range []model.Protocol{model.UDP, model.TCP} {
		b.Restrictions.SystemPorts = append(b.Restrictions.SystemPorts,
			model.SystemPort{Protocol: p, Port: a.DNS.Port, Owner: "DNS"})
	}
}

// startDNS starts the node's DNS server. Its reverse zones come from the Corefile.
func (a *agent) startDNS(self model.Node) (err error) {
	clients := a.DNS.AllowedClients
	if len(clients) == 0 {
		clients = privateRanges()
	}
	if s := a.Proxy.KubeProxySettings; s != nil { // allow the pod ranges, because pods may query before the initial sync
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
