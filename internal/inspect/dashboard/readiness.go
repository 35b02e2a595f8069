package dashboard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// readiness counts the endpoints of a Service. A pod counts once, whatever ports and addresses it has.
type readiness struct {
	ready, total                              int
	portsWithEndpoints, portsWithoutEndpoints []string
}

// serviceReadiness counts the pods of a Service, and finds the ports that have a ready endpoint. An endpoint without a
// pod is counted by its address.
func serviceReadiness(s *model.Service) (r readiness) {
	readyByPod := map[string]bool{}
	for b := range s.AllBackends() {
		owner := cmp.Or(b.Pod, b.Addr.Addr().String())
		if b.Ready && !readyByPod[owner] {
			r.ready++
		}
		readyByPod[owner] = readyByPod[owner] || b.Ready
	}

	r.total = len(readyByPod)
	for _, p := range s.Ports {
		backends := slices.Collect(s.ReachableBackends(p.Name, p.Protocol))
		if slices.ContainsFunc(backends, func(b *model.Backend) bool { return b.Ready && b.Addr.Port() != 0 }) {
			r.portsWithEndpoints = append(r.portsWithEndpoints, portText(p))
		} else {
			r.portsWithoutEndpoints = append(r.portsWithoutEndpoints, portText(p))
		}
	}
	return r
}

func portText(p model.Port) string { return fmt.Sprintf("%d/%s", p.Port, p.Protocol) }

// portTexts never returns nil, which the page would get as null.
func portTexts(ports []model.Port) []string {
	texts := []string{}
	for _, p := range ports {
		texts = append(texts, portText(p))
	}
	return texts
}

func (r readiness) allPortsReady() bool { return r.ready > 0 && len(r.portsWithoutEndpoints) == 0 }

// String summarizes the readiness, as in "2 of 3 endpoints ready". If there are ready endpoints but a port has none, it
// names ports instead, as in "endpoints only for port 80/tcp".
func (r readiness) String() string {
	count := fmt.Sprintf("%d of %d endpoints ready", r.ready, r.total)
	switch {
	case r.total == 0:
		return ""
	case r.ready == 0 || r.allPortsReady():
		return count
	case len(r.portsWithEndpoints) == 0:
		return plural.Count(r.total, "endpoint") + ", but none for port " + strings.Join(r.portsWithoutEndpoints, ", ")
	}
	return "endpoints only for port " + strings.Join(r.portsWithEndpoints, ", ")
}
