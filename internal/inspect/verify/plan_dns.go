package verify

import (
	"fmt"

	"github.com/miekg/dns"

	"minato/internal/inspect/verify/probe"
)

// queriesPerDNSProbe is the number of queries per DNS probe. Each uses a new socket, so they are spread over the DNS pods.
const queriesPerDNSProbe = 4

// addDNSChecks adds the DNS probes. They always query the pods' name server, even from a node.
func (p *insidePlanner) addDNSChecks() {
	recordType := map[family]uint16{ipv4: dns.TypeA, ipv6: dns.TypeAAAA}[p.family]
	service := p.clusterIPTarget(twoEndpointService)
	name := p.serviceFQDN(twoEndpointService) + "."
	for _, network := range []string{udp, tcp} {
		p.addDNSQuery("name of a Service", network, name, recordType, service.host)
	}

	if !p.isPod {
		return
	}

	var endpoints []string
	for _, pod := range p.sharedPodNames() {
		if a := p.family.firstAddr(p.sharedEndpoints()[pod]); a.IsValid() {
			endpoints = append(endpoints, a.String())
			if len(endpoints) == 1 { // one pod's name is enough
				p.addDNSQuery("name of a pod", udp, p.serviceFQDN(pod+"."+headlessService)+".", recordType, a.String())
			}
		}
	}

	p.addDNSQuery("headless name", udp, p.serviceFQDN(headlessService)+".", recordType, endpoints...)
	p.addDNSQuery("ExternalName", udp, p.serviceFQDN(externalNameService)+".", recordType, name, service.host)
	p.addDNSQuery("SRV", udp, "_tcp._tcp."+name, dns.TypeSRV, fmt.Sprintf("%s:%d", name, service.port))
	if reverse, err := dns.ReverseAddr(service.host); err == nil {
		p.addDNSQuery("PTR", udp, reverse, dns.TypePTR, name)
	}

	// Query a name in another namespace. For a name in the pod's own namespace, CoreDNS's autopath would ask the upstream
	// servers, which may have a wildcard record.
	unknown := "unknown.minato-verify.default.svc." + p.domain + "."
	p.addDNSQuery("unknown name", udp, unknown, recordType, dns.RcodeToString[dns.RcodeNameError])
}

// addDNSQuery adds a probe that expects exactly the values in want. It fails at once if pods have no cluster DNS.
func (p *insidePlanner) addDNSQuery(what, network, name string, recordType uint16, want ...string) {
	if network == tcp {
		what += ", TCP"
	}

	c := p.addCheck(kindDNS, "DNS, "+what, network, target{}, expectation{answers: []string{probe.RecordsAnswer(want...)}})
	c.Address = p.nameserver
	c.probe = probe.Probe{
		Kind:    probe.KindRecords,
		Network: network,
		Address: p.nameserver,
		Name:    name,
		Type:    recordType,
		Count:   queriesPerDNSProbe,
	}
	if p.domain == "" {
		c.Verdict = Failed
		c.Outcome = Errored
		c.Reason = "the resolv.conf of pods names no DNS of the cluster; check clusterDNS and clusterDomain of the kubelet"
	}
}
