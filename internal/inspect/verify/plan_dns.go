package verify

import (
	"fmt"

	"github.com/miekg/dns"

	"minato/internal/inspect/verify/probe"
)

// Each query of a DNS probe uses a new socket, so several queries are spread over the DNS pods.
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
			if len(endpoints) == 1 { // test the DNS name of the first pod only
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

	// Query a name that does not exist. It must be in another namespace: within the pod's own, CoreDNS's autopath would
	// forward the query upstream, where a wildcard record could answer it.
	unknown := "unknown.minato-verify.default.svc." + p.domain + "."
	p.addDNSQuery("unknown name", udp, unknown, recordType, dns.RcodeToString[dns.RcodeNameError])
}

// addDNSQuery adds a DNS probe that expects exactly the values in want. If the pods are not configured with a cluster
// DNS, the probe is marked as failed without running.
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
