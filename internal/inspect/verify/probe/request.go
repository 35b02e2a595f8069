package probe

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// Request is the standard input of `minato-agent --probe-client`. The CLI and the image may be from different releases,
// so fields may only be added.
type Request struct {
	Probes  []Probe       `json:"probes,omitempty"`
	Timeout time.Duration `json:"timeout,omitempty"`
}

// Response is the standard output of `minato-agent --probe-client`. If the Request has no probes, it describes the
// pod's network instead.
type Response struct {
	Observations   []Observation   `json:"observations,omitempty"`
	InterfaceAddrs []InterfaceAddr `json:"links,omitempty"`
	Nameserver     string          `json:"nameserver,omitempty"` // HOST:PORT
	Domain         string          `json:"domain,omitempty"`     // the cluster domain
}

// InterfaceAddr is a global address of a network interface.
type InterfaceAddr struct {
	Name    string     `json:"name"`
	Address netip.Addr `json:"address"`
}

// HandleRequest reads one Request, and writes its Response.
func HandleRequest(ctx context.Context, in io.Reader, out io.Writer) error {
	var req Request
	if err := json.NewDecoder(in).Decode(&req); err != nil {
		return fmt.Errorf("read the probes that `minato verify` sends: %w", err)
	}

	resp := Response{Observations: Observe(ctx, new(net.Dialer).DialContext, req.Probes, req.Timeout)}
	if len(req.Probes) == 0 {
		var err error
		if resp.InterfaceAddrs, err = InterfaceAddrs(); err != nil {
			return err
		}
		resolver, err := dns.ClientConfigFromFile("/etc/resolv.conf")
		if err == nil && len(resolver.Servers) > 0 { // without a name server, `minato verify` fails the DNS probes
			resp.Nameserver = net.JoinHostPort(resolver.Servers[0], resolver.Port)
			resp.Domain = clusterDomain(resolver.Search)
		}
	}
	return json.NewEncoder(out).Encode(resp)
}

// clusterDomain finds the domain in the search list of a pod, which begins with NAMESPACE.svc.DOMAIN.
func clusterDomain(search []string) string {
	if len(search) == 0 {
		return ""
	}
	_, domain, _ := strings.Cut(search[0], ".svc.")
	return strings.TrimSuffix(domain, ".")
}

// InterfaceAddrs returns the global addresses of this machine or pod. It skips the interfaces on which IPVS and
// NodeLocal DNSCache put Service IPs.
func InterfaceAddrs() (result []InterfaceAddr, err error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the network interfaces: %w", err)
	}

	for _, l := range links {
		if l.Name == "kube-ipvs0" || l.Name == "nodelocaldns" || l.Flags&net.FlagUp == 0 {
			continue
		}
		addrs, _ := l.Addrs() // ignore errors: a pod's veth may have just been deleted
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
				result = append(result, InterfaceAddr{Name: l.Name, Address: p.Addr()})
			}
		}
	}
	return result, nil
}
