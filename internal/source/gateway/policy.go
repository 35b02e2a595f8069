package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// backendTLS is what routes take from a BackendTLSPolicy.
type backendTLS struct {
	serverName string
	trust      *model.BackendTrust
	problem    string // why its backends get no requests; empty if they do
}

// targets returns the Services of a policy. Other kinds belong to other controllers.
func (s *spec) targets() (all []model.PolicyTarget) {
	for _, t := range s.policy.TargetRefs {
		if qualified(string(t.Group), string(t.Kind)) == KindService {
			all = append(all, model.PolicyTarget{
				Section: text(t.SectionName, ""),
				Service: model.ServiceName{Namespace: s.Ref.Namespace, Name: string(t.Name)},
			})
		}
	}
	return all
}

func (j *join) commitPolicy(exists bool) {
	var p *model.BackendTLSPolicy
	result := &backendTLS{problem: fmt.Sprintf("%s is set aside", j.Ref)}
	if exists {
		p, result = j.joinPolicy()
	}
	if !reflect.DeepEqual(j.trust, result) { // pools are told apart by the pointer to the trust
		j.trust = result
		j.graph.Invalidate(j.Ref)
	}
	j.out.BackendTLSPolicies, _ = put(j.out.BackendTLSPolicies, j.Ref.ObjectName, p)
}

func (j *join) joinPolicy() (*model.BackendTLSPolicy, *backendTLS) {
	p := &model.BackendTLSPolicy{ObjectMeta: j.spec.ObjectMeta, Targets: j.targets(), Ancestors: j.ancestors()}
	if len(p.Ancestors) == 0 { // so the ConfigMaps of other controllers are not read
		return p, &backendTLS{problem: fmt.Sprintf("%s is not read yet", j.Ref)}
	}

	j.foreign = j.TakeOverAll && !slices.ContainsFunc(p.Ancestors, func(n model.ObjectName) bool {
		return ours(j.out.Gateway(n))
	})

	api := j.policy.Validation
	trust := &model.BackendTrust{Policy: j.Ref.ObjectName}
	var refs []v1.ObjectReference
	for _, ref := range api.CACertificateRefs {
		refs = append(refs, v1.ObjectReference{Group: ref.Group, Kind: ref.Kind, Name: ref.Name})
	}

	der, usable, unresolved := j.authorities(refs, string(v1.BackendTLSPolicyReasonInvalidKind))
	trust.CAs = der
	var invalid *problem
	switch system := text(api.WellKnownCACertificates, "") == string(v1.WellKnownCACertificatesSystem); {
	case len(refs) > 0 && !usable:
		invalid = problemf(v1.BackendTLSPolicyReasonNoValidCACertificate, "no CA is valid: %s", unresolved)
	case len(refs) == 0 && !system:
		invalid = problemf(v1.PolicyReasonInvalid, "it needs caCertificateRefs, or wellKnownCACertificates: System")
	case !j.foreign:
		trust.Pinned, invalid = j.readOptions()
	}

	for _, name := range api.SubjectAltNames {
		switch name.Type {
		case v1.HostnameSubjectAltNameType:
			trust.Hostnames = append(trust.Hostnames, string(name.Hostname))
		case v1.URISubjectAltNameType:
			trust.URIs = append(trust.URIs, string(name.URI))
		default:
			invalid = problemf(v1.PolicyReasonInvalid, "subjectAltNames cannot have the type %s", name.Type)
		}
	}

	p.Conditions = model.Conditions{j.accepted(), j.resolved(unresolved)}
	if refusal := cmp.Or(invalid, j.checkTargets()); refusal != nil {
		p.Conditions[0] = j.condition(model.Accepted, false, refusal.reason, refusal.message)
	}
	if invalid != nil {
		return p, &backendTLS{problem: fmt.Sprintf("%s is invalid: %s", j.Ref, invalid.message)}
	}
	return p, &backendTLS{serverName: string(api.Hostname), trust: trust}
}

func (j *join) readOptions() (pinned bool, invalid *problem) {
	others := maps.Clone(j.policy.Options)
	value, given := others[model.PinCertificateOption]
	delete(others, model.PinCertificateOption)
	switch api := j.policy.Validation; {
	case len(others) > 0:
		invalid = problemf(v1.PolicyReasonInvalid, "minato does not know the options %s; remove them",
			joined(slices.Sorted(maps.Keys(others))))
	case given && value != "true" && value != "false":
		invalid = problemf(v1.PolicyReasonInvalid, `the option %s is %q; write "true" or "false"`, model.PinCertificateOption,
			value)
	case value == "true" && (len(api.CACertificateRefs) == 0 || len(api.SubjectAltNames) > 0):
		invalid = problemf(v1.PolicyReasonInvalid, "the option %s needs the backend's own certificate in "+
			"caCertificateRefs, and no subjectAltNames", model.PinCertificateOption)
	}
	return value == "true", invalid
}

// ancestors returns the Gateways whose routes use a Service of the policy.
func (j *join) ancestors() (all []model.ObjectName) {
	for _, t := range j.targets() {
		routes := model.ObjectRef{Kind: routesTo, ObjectName: t.Service}
		j.read(routes)
		for v := range j.graph.members[routes] {
			for _, p := range j.out.Route(v.Ref).Parents {
				if len(p.Attachments) > 0 && !slices.Contains(all, p.Gateway) {
					all = append(all, p.Gateway)
				}
			}
		}
	}
	slices.SortFunc(all, model.ObjectName.Compare)
	return all
}

// checkTargets returns why the policy has no effect on one of its targets.
func (j *join) checkTargets() *problem {
	for _, t := range j.targets() {
		for _, v := range j.all(model.ObjectRef{Kind: policiesOf, ObjectName: t.Service}) {
			if v == j.vertex {
				break
			}
			if slices.Contains(v.targets(), t) {
				return problemf(v1.PolicyReasonConflicted, "the older %s has the same target, Service %s", v.Ref, t.Service)
			}
		}
		hasSection := func(p model.Port) bool { return p.Name == t.Section }
		if svc := j.service(t.Service); svc != nil && t.Section != "" && !slices.ContainsFunc(svc.Ports, hasSection) {
			return problemf(v1.PolicyReasonTargetNotFound, "Service %s has no port with the name %s", t.Service, t.Section)
		}
	}
	return nil
}
