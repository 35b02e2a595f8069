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

// shareJSON is a model.Share in the annotation. An invalid backend has only a weight.
type shareJSON struct {
	Namespace string `json:"namespace,omitempty"`
	Service   string `json:"service,omitempty"`
	Port      uint16 `json:"port,omitempty"`
	Weight    int    `json:"weight"`
}

// EncodeShares returns the value of SharesAnnotation for the ports of a Gateway; empty if none has shares.
func EncodeShares(ports []model.GatewayPort) string {
	sharesByPort := map[string][]shareJSON{}
	for _, p := range ports {
		for _, s := range p.Shares {
			sharesByPort[p.Name()] = append(sharesByPort[p.Name()], shareJSON{s.Service.Namespace, s.Service.Name, s.Port, s.Weight})
		}
	}
	if len(sharesByPort) == 0 {
		return ""
	}
	text, _ := json.Marshal(sharesByPort) // it has only strings and numbers
	return string(text)
}

// The limits of SharesAnnotation. Those of a route are lower, but anyone who writes EndpointSlices can set it.
const (
	maxSharesBytes   = 256 << 10 // bytes
	maxSharesPerPort = 256       // of a port
	maxShareWeight   = 1_000_000
	maxShareBackends = 100_000 // of all shares of a Service together
)

// decodeShares is the reverse of EncodeShares.
func decodeShares(text string) (ports map[string][]shareJSON, err error) {
	if err := checkLimit(maxSharesBytes, "bytes", len(text)); err != nil {
		return nil, err
	}
	if err := json.Unmarshal([]byte(text), &ports); err != nil {
		return nil, err
	}
	return ports, nil
}

// checkShares returns an error if the shares of a port are beyond the limits.
func checkShares(shares []shareJSON) error {
	for _, s := range shares {
		if s.Weight < 0 || s.Weight > maxShareWeight {
			return fmt.Errorf("the weight %d is not between 0 and %d", s.Weight, maxShareWeight)
		}
	}
	return checkLimit(maxSharesPerPort, "shares", len(shares))
}

// shareIndex finds the Services whose shares name a Service, so that a change of that one costs only those.
type shareIndex struct {
	dependentsByTarget map[model.ServiceName]map[*serviceRecord]struct{} // by target, which need not exist
	targets            map[*serviceRecord][]model.ServiceName
}

func newShareIndex() shareIndex {
	return shareIndex{map[model.ServiceName]map[*serviceRecord]struct{}{}, map[*serviceRecord][]model.ServiceName{}}
}

// addDependents adds the Services whose targets have changed to changed.
func (s shareIndex) addDependents(changed map[*serviceRecord]struct{}) {
	if len(s.dependentsByTarget) == 0 {
		return
	}
	var dependents []*serviceRecord
	for r := range changed {
		dependents = slices.AppendSeq(dependents, maps.Keys(s.dependentsByTarget[r.name]))
	}
	for _, r := range dependents {
		changed[r] = struct{}{}
	}
}

func (s shareIndex) addTarget(r *serviceRecord, target model.ServiceName) {
	if s.dependentsByTarget[target] == nil {
		s.dependentsByTarget[target] = map[*serviceRecord]struct{}{}
	}
	s.dependentsByTarget[target][r] = struct{}{}
	s.targets[r] = append(s.targets[r], target)
}

func (s shareIndex) removeService(r *serviceRecord) {
	for _, target := range s.targets[r] {
		delete(s.dependentsByTarget[target], r)
		if len(s.dependentsByTarget[target]) == 0 {
			delete(s.dependentsByTarget, target)
		}
	}
	delete(s.targets, r)
}

// addShares gives the ports of the new Service of r their shares. A port whose shares cannot be read has no endpoints,
// so it refuses connections.
func (w *joiner) addShares(r *serviceRecord, svc *model.Service) {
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

	j := shareResolver{joiner: w, owner: r, targets: map[model.ServiceName]*model.Service{}}
	svc.Shares = map[string][]model.ServiceShare{}
	for _, p := range svc.Ports {
		shares, err := j.resolvePort(ports[p.Name], p.Protocol)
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

// shareResolver joins the shares of one Service with their targets.
type shareResolver struct {
	joiner      *joiner
	owner       *serviceRecord
	targets     map[model.ServiceName]*model.Service // nil for one that does not exist
	numBackends int                                  // of the ports so far
}

func (j *shareResolver) resolvePort(shares []shareJSON, p model.Protocol) (joined []model.ServiceShare, err error) {
	if err := checkShares(shares); err != nil {
		return nil, err
	}

	backends := j.numBackends
	for _, s := range shares {
		one := j.resolveShare(model.Share{
			Service: model.ServiceName{Namespace: s.Namespace, Name: s.Service},
			Port:    s.Port,
			Weight:  s.Weight,
		}, p)
		if one.Target != nil {
			for range one.Target.Backends(one.PortName, p) {
				backends++
			}
		}

		if err := checkLimit(maxShareBackends, "or more endpoints in the shares of all ports", backends); err != nil {
			return nil, err
		}
		joined = append(joined, one)
	}

	j.numBackends = backends
	return joined, nil
}

func (j *shareResolver) resolveShare(s model.Share, p model.Protocol) model.ServiceShare {
	invalid := func(format string, v ...any) model.ServiceShare {
		return model.ServiceShare{Share: s, Problem: fmt.Sprintf(format, v...)}
	}
	if s.Service == (model.ServiceName{}) {
		return invalid("the route has no valid backend for it")
	}

	target := j.lookupTarget(s.Service)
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

func (j *shareResolver) lookupTarget(name model.ServiceName) *model.Service {
	target, known := j.targets[name]
	if !known {
		if r := j.joiner.services[name]; r != nil && r.object != nil {
			target = &r.withSlices(nil).Service
		}
		j.targets[name] = target
		j.joiner.shareIndex.addTarget(j.owner, name)
	}
	return target
}
