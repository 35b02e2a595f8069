package verify

import (
	"fmt"

	"github.com/miekg/dns"

	"minato/internal/inspect/verify/probe"
)

// dnsQueries is the number of queries of each probe. Each has a new socket, so they reach several DNS pods.
const dnsQueries = 4

// names adds the DNS queries. They go to the name server of the pods, also from a node.
func (p *insider) names() {
	recordType := map[family]uint16{ipv4: dns.TypeA, ipv6: dns.TypeAAAA}[p.family]
	service := p.clusterIP(spreadService)
	name := p.fullName(spreadService) + "."
	for _, network := range []string{udp, tcp} {
		p.query("name of a Service", network, name, recordType, service.host)
	}

	if !p.isPod {
		return
	}

	var endpoints []string
	for _, pod := range p.sharedPods() {
		if a := p.family.first(p.shared()[pod]); a.IsValid() {
			endpoints = append(endpoints, a.String())
			if len(endpoints) == 1 {
				p.query("name of a pod", udp, p.fullName(pod+"."+headlessService)+".", recordType, a.String())
			}
		}
	}

	p.query("headless name", udp, p.fullName(headlessService)+".", recordType, endpoints...)
	p.query("ExternalName", udp, p.fullName(aliasService)+".", recordType, name, service.host)
	p.query("SRV", udp, "_tcp._tcp."+name, dns.TypeSRV, fmt.Sprintf("%s:%d", name, service.port))
	if reverse, err := dns.ReverseAddr(service.host); err == nil {
		p.query("PTR", udp, reverse, dns.TypePTR, name)
	}

	// In the pod's own namespace, CoreDNS's autopath would ask the upstreams, which may have a wildcard.
	unknown := "unknown.minato-verify.default.svc." + p.domain + "."
	p.query("unknown name", udp, unknown, recordType, dns.RcodeToString[dns.RcodeNameError])
}

func (p *insider) query(what, network, name string, recordType uint16, want ...string) {
	if network == tcp {
		what += ", TCP"
	}

	c := p.add(kindDNS, "DNS, "+what, network, target{}, expectation{answers: []string{probe.RecordsAnswer(want...)}})
	c.Address = p.nameserver
	c.probe = probe.Probe{
		Kind:    probe.KindRecords,
		Network: network,
		Address: p.nameserver,
		Name:    name,
		Type:    recordType,
		Count:   dnsQueries,
	}
	if p.domain == "" {
		c.Verdict = Failed
		c.Outcome = Errored
		c.Reason = "the resolv.conf of pods names no DNS of the cluster; check clusterDNS and clusterDomain of the kubelet"
	}
}
