//go:build linux

package nodes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"minato/internal/cluster/nodes/ruleeval"
	"minato/internal/sys/nfnl"
)

// IngressExposure says how other machines reach the Ingress proxy of a Host node. It is zero if there are no Ingresses.
type IngressExposure struct {
	Ports           [2]uint16 // the machine's ports for HTTP and HTTPS
	HasLoadBalancer bool      // a load balancer address leads to these ports too
}

// WatchIngress makes Run report the firewalls that block the ports of Ingresses. Run calls current every second.
func (n *Network) WatchIngress(current func() IngressExposure) {
	n.reconciler.ingressChecker.getExposure.Store(&current)
}

// ingressPortChecker reports Ingress ports that a firewall blocks. minato does not open them itself, because that would
// expose ports of the user's machine.
type ingressPortChecker struct {
	getExposure atomic.Pointer[func() IngressExposure]
	IngressExposure
}

// refresh reloads the IngressExposure, and reports whether it has changed.
func (in *ingressPortChecker) refresh() bool {
	before := in.IngressExposure
	if current := in.getExposure.Load(); current != nil {
		in.IngressExposure = (*current)()
	}
	return in.IngressExposure != before
}

func (in *ingressPortChecker) stepFunc(h *host) func(context.Context) ([]HostProblem, error) {
	return func(context.Context) (found []HostProblem, err error) {
		for _, b := range h.boundaries {
			if b.hostNode == nil || in.IngressExposure == (IngressExposure{}) {
				continue
			}

			lan, err := h.linkByAddr(b.hostNode.addr)
			if err != nil || lan == nil {
				return found, err
			}

			chains, err := h.foreignChains(b)
			if err != nil {
				return nil, err
			}

			for _, ch := range slices.DeleteFunc(chains, func(ch nfnl.Chain) bool { return ch.Hook != nfnl.Input }) {
				f, err := in.checkChain(h.nft, b, ch, toEvalLink(lan))
				if err != nil {
					return nil, err
				}
				if f.Text != "" && !slices.Contains(found, f) {
					found = append(found, f)
				}
			}
		}
		return found, nil
	}
}

// checkChain returns a problem about the Ingress ports that a chain drops, or the zero value. The problem is only a
// warning if one port or the LoadBalancer IP is still reachable, because the user may want that.
func (in IngressExposure) checkChain(
	conn *nfnl.Conn, b boundary, ch nfnl.Chain, lan ruleeval.Link,
) (HostProblem, error) {
	var place string
	var names []string
	var traffic []trafficMatch
	var visited map[string]ruleeval.Outcome
	allDropped := true
	for _, port := range in.Ports {
		p := ruleeval.Packet{
			Hook:     nfnl.Input,
			In:       lan,
			Src:      b.NodeCIDR,
			Dst:      singleIPPrefix(b.hostNode.addr),
			Protocol: unix.IPPROTO_TCP,
			Port:     port,
		}

		e := ruleeval.NewEvaluator(conn, b.nftFamily(), ch, p)
		droppedAt, err := e.FindDroppingRule(ch)
		if droppedAt != "" {
			place = droppedAt
			visited = e.VisitedChains()
			names = append(names, fmt.Sprintf("%d/tcp", port))
			traffic = append(traffic, trafficMatch{tcpPort: port})
			// The port is blocked. Check again with DNAT, which is how connections to the LoadBalancer IP arrive.
			p.IsDNAT = in.HasLoadBalancer
			if p.IsDNAT {
				droppedAt, err = ruleeval.NewEvaluator(conn, b.nftFamily(), ch, p).FindDroppingRule(ch)
			}
		}

		if err != nil {
			return HostProblem{}, err
		}
		allDropped = allDropped && droppedAt != ""
	}

	if place == "" {
		return HostProblem{}, nil
	}

	advice, fix := openPortsCommands(b, ch, visited, names, traffic)
	problem := "other machines do not reach Ingresses at port " + strings.Join(names, " and ") + " of this machine"
	return HostProblem{IsError: allDropped, Text: formatBlockedMessage(place, ch, problem, advice, fix)}, nil
}

// openPortsCommands returns the commands that open the ports in names, such as "80/tcp", and advice on making that
// permanent. It uses visited, the chains that the dropped packet traversed, to detect ufw and the firewalld zone.
func openPortsCommands(b boundary, ch nfnl.Chain, visited map[string]ruleeval.Outcome, names []string,
	traffic []trafficMatch) (advice, fix string) {
	advice = persistenceAdvice(ch)
	fix = acceptCommands(b, ch, traffic)
	if isFirewalld(ch.Table) {
		fix = firewallCmd(firewalldZoneFlag(visited) + "--add-port=" + strings.Join(names, " --add-port="))
	} else if visited["ufw-user-input"] != (ruleeval.Outcome{}) || visited["ufw6-user-input"] != (ruleeval.Outcome{}) {
		advice = ""
		fix = "ufw allow " + strings.Join(names, "; ufw allow ")
	}
	return advice, fix
}
