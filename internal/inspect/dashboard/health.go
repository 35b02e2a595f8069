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

	code      model.Code
	fieldPath string
}

// compare orders objects by their worst finding. Objects without findings come last.
func (h Health) compare(other Health) int {
	return cmp.Or(model.CompareBool(h.Rank == 0, other.Rank == 0), cmp.Compare(h.Rank, other.Rank))
}

func (h Health) outcome() Outcome {
	switch {
	case h.Broken:
		return Fails
	case len(h.Findings) > 0:
		return Doubtful
	}
	return Passes
}

func (h Health) worstReason() string {
	if len(h.Findings) == 0 {
		return ""
	}
	return h.Findings[0].Reason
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
	findingsByCall      map[*check.Call]check.Entry // only calls that have a finding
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
		findingsByCall: map[*check.Call]check.Entry{},
	}

	for i, f := range report.Findings {
		ref := model.ObjectRef{Kind: f.Kind, ObjectName: model.ObjectName{Namespace: f.Namespace, Name: f.Name}}
		switch {
		case f.Call != nil:
			result.findingsByCall[f.Call] = f
		case f.Kind == "Service":
			result.services[ref.ObjectName] = result.services[ref.ObjectName].withFinding(f, i+1)
		case f.Kind == "Ingress":
			result.ingresses[ref.ObjectName] = result.ingresses[ref.ObjectName].withFinding(f, i+1)
		default:
			result.otherKinds[ref] = result.otherKinds[ref].withFinding(f, i+1)
		}
	}
	return result, nil
}

// withFinding returns h with the finding added. rank is the finding's position in the report, starting at 1.
func (h Health) withFinding(f check.Entry, rank int) Health {
	broken := f.Severity == check.Broken
	h.Rank = cmp.Or(h.Rank, rank)
	h.Broken = h.Broken || broken
	if len(h.Findings) < maxFindings {
		h.Findings = append(h.Findings, Finding{
			Reason:    f.Reason,
			Advice:    cmp.Or(f.Advice...),
			Broken:    broken,
			code:      f.Code,
			fieldPath: f.Field,
		})
	}
	return h
}
