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

// IngressExposure says how other machines reach the Ingresses of a Host node. It is zero while there are none.
type IngressExposure struct {
	Ports           [2]uint16 // the machine's ports for HTTP and HTTPS
	HasLoadBalancer bool      // a load balancer address leads to these ports too
}

// WatchIngress makes Run report the firewalls that block the ports of Ingresses. Run calls current every second.
func (n *Network) WatchIngress(current func() IngressExposure) {
	n.reconciler.ingressChecker.getExposure.Store(&current)
}

// ingressPortChecker finds the Ingress ports that a firewall blocks. They are ports of the machine itself, so only the
// user may open them.
type ingressPortChecker struct {
	getExposure atomic.Pointer[func() IngressExposure]
	IngressExposure
}

// refresh reports whether the Ingress has changed.
func (in *ingressPortChecker) refresh() bool {
	before := in.IngressExposure
	if current := in.getExposure.Load(); current != nil {
		in.IngressExposure = (*current)()
	}
	return in.IngressExposure != before
}

// stepFunc returns the reconcile step that checks the ports.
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
		droppedAt, err := e.DropsAt(ch)
		if droppedAt != "" {
			place = droppedAt
			visited = e.Visited()
			names = append(names, fmt.Sprintf("%d/tcp", port))
			traffic = append(traffic, trafficMatch{tcpPort: port})
			// The port is blocked. Check again with DNAT, which is how connections to the LoadBalancer IP arrive.
			p.Translated = in.HasLoadBalancer
			if p.Translated {
				droppedAt, err = ruleeval.NewEvaluator(conn, b.nftFamily(), ch, p).DropsAt(ch)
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
	return HostProblem{Broken: allDropped, Text: formatBlockedMessage(place, ch, problem, advice, fix)}, nil
}

// openPortsCommands returns the commands that open ports of the machine, and advice on making them permanent. names lists
// the ports as in "80/tcp". visited has the chains that a dropped packet has passed, which reveal ufw or firewalld's
// zone.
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
