package source

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"minato/internal/model"
)

// SharesAnnotation is an EndpointSlice annotation that splits the connections to a Service among other Services, in the
// kernel. Its value is a JSON object that maps each port name to a list of shares: target Services with weights. This
// lets nodes forward a Gateway's traffic without reading Gateways and routes.
//
// The annotation is on the EndpointSlice and not on the Service, so that directing traffic into other namespaces
// requires permission to write EndpointSlices (CVE-2021-25740).
const SharesAnnotation = "minato.io/shares"

// shareJSON is the JSON form of a model.Share in SharesAnnotation. A share for an invalid backend has only a weight.
type shareJSON struct {
	Namespace string `json:"namespace,omitempty"`
	Service   string `json:"service,omitempty"`
	Port      uint16 `json:"port,omitempty"`
	Weight    int    `json:"weight"`
}

// EncodeShares returns the value of SharesAnnotation for the ports of a Gateway, or "" if no port has shares.
func EncodeShares(ports []model.GatewayPort) string {
	sharesByPort := map[string][]shareJSON{}
	for _, port := range ports {
		for _, share := range port.Shares {
			sharesByPort[port.Name()] = append(sharesByPort[port.Name()], shareJSON{
				Namespace: share.Service.Namespace,
				Service:   share.Service.Name,
				Port:      share.Port,
				Weight:    share.Weight,
			})
		}
	}
	if len(sharesByPort) == 0 {
		return ""
	}

	text, _ := json.Marshal(sharesByPort) // cannot fail for strings and numbers
	return string(text)
}

// These limit the value of SharesAnnotation. The limits of Gateway API routes are lower but not sufficient, because
// anyone who can write EndpointSlices can set the annotation directly.
const (
	maxSharesBytes   = 256 << 10
	maxSharesPerPort = 256
	maxShareWeight   = 1_000_000
	maxShareBackends = 100_000 // in all shares of one Service together
)

// decodeShares parses the value of SharesAnnotation, and returns the shares by port name.
func decodeShares(text string) (ports map[string][]shareJSON, err error) {
	if err := checkLimit(maxSharesBytes, "bytes", len(text)); err != nil {
		return nil, err
	}
	if err := json.Unmarshal([]byte(text), &ports); err != nil {
		return nil, err
	}
	return ports, nil
}

// checkShares returns an error if a port has too many shares, or a weight is out of range.
func checkShares(shares []shareJSON) error {
	for _, s := range shares {
		if s.Weight < 0 || s.Weight > maxShareWeight {
			return fmt.Errorf("the weight %d is not between 0 and %d", s.Weight, maxShareWeight)
		}
	}
	return checkLimit(maxSharesPerPort, "shares", len(shares))
}

// shareIndex tracks which Services forward traffic to which targets. When a target changes, only the Services that
// depend on it are joined again.
type shareIndex struct {
	dependentsByTarget map[model.ServiceName]map[*serviceRecord]struct{} // a target need not exist
	targetsByService   map[*serviceRecord][]model.ServiceName
}

func newShareIndex() shareIndex {
	return shareIndex{
		dependentsByTarget: map[model.ServiceName]map[*serviceRecord]struct{}{},
		targetsByService:   map[*serviceRecord][]model.ServiceName{},
	}
}

// addDependents extends changed with every Service that forwards traffic to a Service in changed.
func (s shareIndex) addDependents(changed map[*serviceRecord]struct{}) {
	if len(s.dependentsByTarget) == 0 {
		return
	}

	var dependents []*serviceRecord
	for rec := range changed {
		dependents = slices.AppendSeq(dependents, maps.Keys(s.dependentsByTarget[rec.name]))
	}
	for _, rec := range dependents {
		changed[rec] = struct{}{}
	}
}

// addTarget records that rec forwards traffic to target.
func (s shareIndex) addTarget(rec *serviceRecord, target model.ServiceName) {
	if s.dependentsByTarget[target] == nil {
		s.dependentsByTarget[target] = map[*serviceRecord]struct{}{}
	}
	s.dependentsByTarget[target][rec] = struct{}{}
	s.targetsByService[rec] = append(s.targetsByService[rec], target)
}

// removeService forgets all targets of rec.
func (s shareIndex) removeService(rec *serviceRecord) {
	for _, target := range s.targetsByService[rec] {
		delete(s.dependentsByTarget[target], rec)
		if len(s.dependentsByTarget[target]) == 0 {
			delete(s.dependentsByTarget, target)
		}
	}
	delete(s.targetsByService, rec)
}

// addShares sets svc.Shares, the weighted Services to which svc forwards its traffic. They come from the first
// EndpointSlice that has SharesAnnotation. A port with invalid shares gets no endpoints, so it refuses connections.
func (j *joiner) addShares(rec *serviceRecord, svc *model.Service) {
	i := slices.IndexFunc(svc.Slices, func(s *model.BackendSlice) bool { return s.Shares != "" })
	if i < 0 {
		return
	}
	annotated := svc.Slices[i]

	var warnings model.Warnings
	for _, other := range svc.Slices[i+1:] {
		if other.Shares != "" && other.Shares != annotated.Shares {
			warnings.Addf("annotation %s of EndpointSlice %s is not used, because EndpointSlice %s has it too",
				SharesAnnotation, other.Name, annotated.Name)
		}
	}

	sharesByPort, err := decodeShares(annotated.Shares)
	if err != nil {
		warnings.Addf("annotation %s of EndpointSlice %s is not used: %.200s", SharesAnnotation, annotated.Name, err)
	}

	resolver := shareResolver{joiner: j, forwardingService: rec, targets: map[model.ServiceName]*model.Service{}}
	svc.Shares = map[string][]model.ServiceShare{}
	for _, port := range svc.Ports {
		shares, err := resolver.resolvePort(sharesByPort[port.Name], port.Protocol)
		if err != nil {
			warnings.Addf("port %q gets no connections, because of annotation %s of EndpointSlice %s: %s",
				port.Name, SharesAnnotation, annotated.Name, err)
			shares = []model.ServiceShare{{Share: model.Share{Weight: 1}, Problem: err.Error()}}
		}
		if len(shares) > 0 {
			svc.Shares[port.Name] = shares
		}
	}

	svc.Findings.Add(warnings.All()...)
}

// shareResolver looks up the Services to which one Service forwards its traffic (see SharesAnnotation).
type shareResolver struct {
	joiner            *joiner
	forwardingService *serviceRecord
	targets           map[model.ServiceName]*model.Service // results of lookupTarget; nil if the Service does not exist
	numBackends       int                                  // total for the ports resolved so far
}

// resolvePort looks up the target Services of one port. It fails if the shares or their backends exceed a limit.
func (r *shareResolver) resolvePort(shares []shareJSON, protocol model.Protocol) ([]model.ServiceShare, error) {
	if err := checkShares(shares); err != nil {
		return nil, err
	}

	var result []model.ServiceShare
	numBackends := r.numBackends
	for _, s := range shares {
		share := model.Share{
			Service: model.ServiceName{Namespace: s.Namespace, Name: s.Service},
			Port:    s.Port,
			Weight:  s.Weight,
		}
		resolved := r.resolveShare(share, protocol)

		if resolved.Target != nil {
			for range resolved.Target.Backends(resolved.PortName, protocol) {
				numBackends++
			}
		}
		if err := checkLimit(maxShareBackends, "or more endpoints in the shares of all ports", numBackends); err != nil {
			return nil, err
		}
		result = append(result, resolved)
	}

	r.numBackends = numBackends
	return result, nil
}

// resolveShare finds the target Service and port of a share. If there is none, the result has a Problem.
func (r *shareResolver) resolveShare(share model.Share, protocol model.Protocol) model.ServiceShare {
	invalid := func(format string, args ...any) model.ServiceShare {
		return model.ServiceShare{Share: share, Problem: fmt.Sprintf(format, args...)}
	}
	if share.Service == (model.ServiceName{}) {
		return invalid("the route has no valid backend for it")
	}

	target := r.lookupTarget(share.Service)
	switch {
	case target == nil:
		return invalid("there is no Service %s", share.Service)
	case target.Type == model.TypeExternalName:
		return invalid("Service %s has type ExternalName", share.Service)
	}

	for _, port := range target.Ports {
		if port.Port == share.Port && port.Protocol == protocol {
			return model.ServiceShare{Share: share, Target: target, PortName: port.Name}
		}
	}
	return invalid("Service %s has no port %d/%s", share.Service, share.Port, protocol)
}

// lookupTarget returns the named Service with its EndpointSlices, or nil if it does not exist. It records the
// dependency in the share index.
func (r *shareResolver) lookupTarget(name model.ServiceName) *model.Service {
	if target, ok := r.targets[name]; ok {
		return target
	}

	var target *model.Service
	if rec := r.joiner.services[name]; rec != nil && rec.object != nil {
		target = &rec.withSlices(nil).Service
	}

	r.targets[name] = target
	r.joiner.shareIndex.addTarget(r.forwardingService, name)
	return target
}
