package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// maxFindings limits the findings listed per object, and the length of the "not checked" list.
const maxFindings = 10

// Health holds the findings of the last check for one object.
type Health struct {
	Broken   bool      `json:"broken,omitempty"`
	Rank     int       `json:"rank,omitempty"` // position of the object's worst finding in the report, from 1; 0 if none
	Findings []Finding `json:"findings,omitempty"`
}

// Finding describes what is wrong with an object. If Broken is false, the configuration looks like a mistake but may
// work.
type Finding struct {
	Reason string `json:"reason"`
	Advice string `json:"advice,omitempty"` // the check's first suggestion
	Broken bool   `json:"broken,omitempty"`

	object    model.ObjectRef
	code      model.Code
	fieldPath string
	cause     model.ObjectRef // as in check.Entry
	rootCause model.Finding
	rank      int // its position in the report, from 1
	ordinal   int // tells apart the findings of one object that have the same code and field
}

func newFinding(f check.Entry, rank int) Finding {
	return Finding{
		Reason:    f.Reason,
		Advice:    cmp.Or(f.Advice...),
		Broken:    f.Severity == check.Broken,
		object:    f.Object(),
		code:      f.Code,
		fieldPath: f.Field,
		cause:     f.Cause,
		rootCause: f.RootCause,
		rank:      rank,
	}
}

// compare orders objects by their worst finding. Objects without findings come last.
func (h Health) compare(other Health) int {
	return cmp.Or(model.CompareBool(h.Rank == 0, other.Rank == 0), cmp.Compare(h.Rank, other.Rank))
}

// forPort narrows a Service's Health to the findings that affect connections to one port. external is true for
// connections to an address other than the ClusterIP.
func (h Health) forPort(svc *model.Service, portIndex int, external bool) Health {
	return h.withoutFindings(func(f Finding) bool {
		// Findings about external addresses and external clients do not affect connections to the ClusterIP.
		if f.code == model.AddressMissing || f.code == model.AddressUnreachable || f.code == model.AddressConflict {
			return !external
		}
		if f.code == model.PolicyBlocksOutside && !external {
			return true
		}

		// Drop a finding about another port, unless the whole Service has no ready backend.
		var index int
		_, err := fmt.Sscanf(f.fieldPath, "spec.ports[%d]", &index)
		return err == nil && index != portIndex && svc.HasReadyBackend()
	})
}

func (h Health) withoutFindings(drop func(Finding) bool) Health {
	if !slices.ContainsFunc(h.Findings, drop) {
		return h
	}

	h.Findings = slices.DeleteFunc(slices.Clone(h.Findings), drop)
	if len(h.Findings) == 0 {
		return Health{}
	}

	h.Broken = slices.ContainsFunc(h.Findings, func(f Finding) bool { return f.Broken })
	return h
}

// findings is the result of a check, by object.
type findings struct {
	services, ingresses map[model.ObjectName]Health
	otherKinds          map[model.ObjectRef]Health // Gateways, routes and any other objects
	notChecked          []string
	calls               []*check.Call
	findingsByCall      map[*check.Call]Finding // only calls that have a finding
}

// serviceHealth returns the Health of a Service. The check may be older than the snapshot, so a "no endpoints" finding
// is dropped if every port has a ready endpoint by now.
func (f findings) serviceHealth(s *model.Service) Health {
	return f.services[s.Name].withoutFindings(func(f Finding) bool {
		return f.code == model.NoEndpoints && serviceReadiness(s).allPortsReady()
	})
}

// runCheck checks the cluster and groups the findings by object.
func (s *server) runCheck(ctx context.Context) (findings, error) {
	report, err := s.Check(ctx)
	if err != nil {
		return findings{}, err
	}

	unchecked := slices.Concat(report.Errors, report.NotChecked)
	result := findings{
		services:       map[model.ObjectName]Health{},
		ingresses:      map[model.ObjectName]Health{},
		otherKinds:     map[model.ObjectRef]Health{},
		notChecked:     unchecked[:min(len(unchecked), maxFindings)],
		calls:          report.Calls,
		findingsByCall: map[*check.Call]Finding{},
	}

	for i, entry := range report.Findings {
		f := newFinding(entry, i+1)
		name := f.object.ObjectName
		switch {
		case entry.Call != nil:
			result.findingsByCall[entry.Call] = f
		case entry.Kind == "Service":
			result.services[name] = result.services[name].withFinding(f)
		case entry.Kind == "Ingress":
			result.ingresses[name] = result.ingresses[name].withFinding(f)
		default:
			result.otherKinds[f.object] = result.otherKinds[f.object].withFinding(f)
		}
	}
	return result, nil
}

func (h Health) withFinding(f Finding) Health {
	for _, other := range h.Findings {
		if other.code == f.code && other.fieldPath == f.fieldPath {
			f.ordinal++
		}
	}

	h.Rank = cmp.Or(h.Rank, f.rank)
	h.Broken = h.Broken || f.Broken
	if len(h.Findings) < maxFindings {
		h.Findings = append(h.Findings, f)
	}
	return h
}
