package source

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"minato/internal/model"
)

// SharesAnnotation on an EndpointSlice says where the kernel forwards ports of its Service: it has the shares of each
// port by the port's name, as JSON. So nodes need not read Gateways and routes. It is not on the Service, because only
// an account that may write EndpointSlices may lead traffic into other namespaces (CVE-2021-25740).
const SharesAnnotation = "minato.io/shares"

// share is a model.Share in the annotation. An invalid backend has only a weight.
type share struct {
	Namespace string `json:"namespace,omitempty"`
	Service   string `json:"service,omitempty"`
	Port      uint16 `json:"port,omitempty"`
	Weight    int    `json:"weight"`
}

// EncodeShares returns the value of SharesAnnotation for the ports of a Gateway; empty if none has shares.
func EncodeShares(ports []model.GatewayPort) string {
	all := map[string][]share{}
	for _, p := range ports {
		for _, s := range p.Shares {
			all[p.Name()] = append(all[p.Name()], share{s.Service.Namespace, s.Service.Name, s.Port, s.Weight})
		}
	}
	if len(all) == 0 {
		return ""
	}
	text, _ := json.Marshal(all) // it has only strings and numbers
	return string(text)
}

// The limits of SharesAnnotation. Those of a route are lower, but anyone who writes EndpointSlices can set it.
const (
	maxSharesText    = 256 << 10 // bytes
	maxShares        = 256       // of a port
	maxShareWeight   = 1_000_000
	maxShareBackends = 100_000 // of all shares of a Service together
)

// decodeShares is the reverse of EncodeShares.
func decodeShares(text string) (ports map[string][]share, err error) {
	if err := atMost(maxSharesText, "bytes", len(text)); err != nil {
		return nil, err
	}
	if err := json.Unmarshal([]byte(text), &ports); err != nil {
		return nil, err
	}
	return ports, nil
}

// checkShares returns an error if the shares of a port are beyond the limits.
func checkShares(shares []share) error {
	for _, s := range shares {
		if s.Weight < 0 || s.Weight > maxShareWeight {
			return fmt.Errorf("the weight %d is not between 0 and %d", s.Weight, maxShareWeight)
		}
	}
	return atMost(maxShares, "shares", len(shares))
}

// sharers finds the Services whose shares name a Service, so that a change of that one costs only those.
type sharers struct {
	of      map[model.ServiceName]map[*record]struct{} // by target, which need not exist
	targets map[*record][]model.ServiceName
}

func newSharers() sharers {
	return sharers{map[model.ServiceName]map[*record]struct{}{}, map[*record][]model.ServiceName{}}
}

// renew adds the Services whose targets have changed to changed.
func (x sharers) renew(changed map[*record]struct{}) {
	if len(x.of) == 0 {
		return
	}
	var more []*record
	for r := range changed {
		more = slices.AppendSeq(more, maps.Keys(x.of[r.name]))
	}
	for _, r := range more {
		changed[r] = struct{}{}
	}
}

func (x sharers) add(r *record, target model.ServiceName) {
	if x.of[target] == nil {
		x.of[target] = map[*record]struct{}{}
	}
	x.of[target][r] = struct{}{}
	x.targets[r] = append(x.targets[r], target)
}

func (x sharers) remove(r *record) {
	for _, target := range x.targets[r] {
		delete(x.of[target], r)
		if len(x.of[target]) == 0 {
			delete(x.of, target)
		}
	}
	delete(x.targets, r)
}

// addShares gives the ports of the new Service of r their shares. A port whose shares cannot be read has no endpoints,
// so it refuses connections.
func (w *world) addShares(r *record, svc *model.Service) {
	i := slices.IndexFunc(svc.Slices, func(s *model.BackendSlice) bool { return s.Shares != "" })
	if i < 0 {
		return
	}

	from := svc.Slices[i]
	var warn model.Warnings
	for _, s := range svc.Slices[i+1:] {
		if s.Shares != "" && s.Shares != from.Shares {
			warn.Addf("annotation %s of EndpointSlice %s is not used, because EndpointSlice %s has it too",
				SharesAnnotation, s.Name, from.Name)
		}
	}

	ports, err := decodeShares(from.Shares)
	if err != nil {
		warn.Addf("annotation %s of EndpointSlice %s is not used: %.200s", SharesAnnotation, from.Name, err)
	}

	j := shareJoin{world: w, from: r, targets: map[model.ServiceName]*model.Service{}}
	svc.Shares = map[string][]model.ServiceShare{}
	for _, p := range svc.Ports {
		shares, err := j.port(ports[p.Name], p.Protocol)
		if err != nil {
			warn.Addf("port %q gets no connections, because of annotation %s of EndpointSlice %s: %s", p.Name,
				SharesAnnotation, from.Name, err)
			shares = []model.ServiceShare{{Share: model.Share{Weight: 1}, Problem: err.Error()}}
		}
		if len(shares) > 0 {
			svc.Shares[p.Name] = shares
		}
	}
	svc.Findings.Add(warn.All()...)
}

// shareJoin joins the shares of one Service with their targets.
type shareJoin struct {
	world    *world
	from     *record
	targets  map[model.ServiceName]*model.Service // nil for one that does not exist
	backends int                                  // of the ports so far
}

func (j *shareJoin) port(shares []share, p model.Protocol) (joined []model.ServiceShare, err error) {
	if err := checkShares(shares); err != nil {
		return nil, err
	}

	backends := j.backends
	for _, s := range shares {
		one := j.share(model.Share{
			Service: model.ServiceName{Namespace: s.Namespace, Name: s.Service},
			Port:    s.Port,
			Weight:  s.Weight,
		}, p)
		if one.Target != nil {
			for range one.Target.Backends(one.PortName, p) {
				backends++
			}
		}

		if err := atMost(maxShareBackends, "or more endpoints in the shares of all ports", backends); err != nil {
			return nil, err
		}
		joined = append(joined, one)
	}

	j.backends = backends
	return joined, nil
}

func (j *shareJoin) share(s model.Share, p model.Protocol) model.ServiceShare {
	invalid := func(format string, v ...any) model.ServiceShare {
		return model.ServiceShare{Share: s, Problem: fmt.Sprintf(format, v...)}
	}
	if s.Service == (model.ServiceName{}) {
		return invalid("the route has no valid backend for it")
	}

	target := j.target(s.Service)
	switch {
	case target == nil:
		return invalid("there is no Service %s", s.Service)
	case target.Type == model.TypeExternalName:
		return invalid("Service %s has type ExternalName", s.Service)
	}

	for _, port := range target.Ports {
		if port.Port == s.Port && port.Protocol == p {
			return model.ServiceShare{Share: s, Target: target, PortName: port.Name}
		}
	}
	return invalid("Service %s has no port %d/%s", s.Service, s.Port, p)
}

func (j *shareJoin) target(name model.ServiceName) *model.Service {
	target, known := j.targets[name]
	if !known {
		if r := j.world.services[name]; r != nil && r.object != nil {
			target = &r.withSlices(nil).Service
		}
		j.targets[name] = target
		j.world.sharers.add(j.from, name)
	}
	return target
}
