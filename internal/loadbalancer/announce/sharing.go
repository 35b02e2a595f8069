package announce

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file is about Services of policy Local that share an address, but not their pods. All packets for the address
// enter at one node, which may lack the pods of some of them.

// byPrecedence returns the Services of policy Local in the order in which they get a node with their pods. It returns
// nil if there are no two to choose between.
//
// The oldest comes first, so that a new Service takes nothing away. With direct server return, only ports that it does
// not spread need a pod on the announcing node. So if all Services use it, one with such ports comes first.
func byPrecedence(services []*model.Service) []*model.Service {
	if len(services) < 2 {
		return nil
	}
	local := slices.DeleteFunc(slices.Clone(services), func(s *model.Service) bool {
		return s.ExternalTrafficPolicy != model.Local
	})
	if len(local) < 2 {
		return nil
	}

	allDirect := !slices.ContainsFunc(local, func(s *model.Service) bool { return !s.DirectReturn })
	slices.SortFunc(local, func(a, b *model.Service) int {
		if !allDirect {
			return a.CompareAge(b)
		}
		return cmp.Or(model.CompareBool(a.SpreadsAllPorts(), b.SpreadsAllPorts()), a.CompareAge(b))
	})
	return local
}

// shortfall says how well a node serves each Service of an address, with one rank for each in the order of precedence.
// The lower one is better, and it is empty for a node with ready endpoints of all.
type shortfall string

func (r *reach) shortfall(n *model.Node) shortfall {
	var ranks []byte
	for i := range r.precedence {
		rank, _ := r.rank(n, r.precedence[i:i+1])
		ranks = append(ranks, byte(rank))
	}
	return shortfall(strings.TrimRight(string(ranks), string(rune(ready))))
}

// servesFirst reports whether a node has an endpoint of the first Service that has any.
func (r *reach) servesFirst(n *model.Node) bool {
	for i := range r.precedence {
		first := r.precedence[i : i+1]
		if _, hasEndpoints := state(r.addr, first); hasEndpoints {
			_, serves := r.rank(n, first)
			return serves
		}
	}
	return true
}

// Unreached says why a Service with ready endpoints loses connections to the address, although that is announced. The
// result is zero if it does not.
func (a *Announcement) Unreached(s *model.Service) model.Finding {
	if a.reach == nil || s.ExternalTrafficPolicy != model.Local {
		return model.Finding{}
	}
	withoutPod := a.choice != nil && a.choice.passesOn
	if len(a.Services) < 2 && !withoutPod {
		return model.Finding{}
	}

	entries, _ := a.Entries()
	for _, f := range frontends(a.Addr, []*model.Service{s}) {
		if s.HasShares(f.PortName) || model.Select(s, f, nil, model.Outside).Verdict == model.Reject {
			continue
		}

		if a.Node != "" && !a.delivers(s, f, a.Node) && !a.spreadsPort(s, f) {
			return model.AddressUnreachable.Findingf("port %d/%s gets no traffic at %s, because %s announces that "+
				"address, and has no ready pod of this Service", f.Addr.Port(), f.Protocol, a.Addr, a.Node).
				Fixf("%s", a.cure(s, f))
		}
		for _, e := range entries {
			if !a.delivers(s, f, e.Node) {
				return model.AddressUnreachable.Findingf("port %d/%s loses the traffic that enters at %s, which "+
					"advertises %s for another Service, and has no ready pod of this one", f.Addr.Port(), f.Protocol,
					e.Node, a.Addr).Fixf("%s", ownAddress)
			}
		}
	}
	return model.Finding{}
}

const ownAddress = "give the Service an address of its own, or run its pods on the same nodes as those of the others"

func (a *Announcement) cure(s *model.Service, f model.Frontend) string {
	switch {
	case a.choice.passesOn:
		return "run a pod on a node that the L2Advertisement selects; direct server return spreads only TCP"
	case s.DirectPort(f) && !s.DirectReturn:
		return ownAddress + ", or annotate it with " + model.DirectAnnotation + "=true"
	}
	return ownAddress
}

func (a *Announcement) delivers(s *model.Service, f model.Frontend, node string) bool {
	return model.Select(s, f, a.cluster.NodeNamed(node), model.Outside).Verdict == model.Forward
}

// spreadsPort reports whether the announcing node passes the connections to a port on.
func (a *Announcement) spreadsPort(s *model.Service, f model.Frontend) bool {
	announcer := a.cluster.judge(a.cluster.NodeNamed(a.Node))
	return s.DirectReturn && s.DirectPort(f) && announcer.spreads
}
