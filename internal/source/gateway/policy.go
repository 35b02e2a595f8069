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

// serviceTargets returns the Services of a policy. Other kinds belong to other controllers.
func (s *spec) serviceTargets() (targets []model.PolicyTarget) {
	for _, t := range s.policy.TargetRefs {
		if qualifiedKind(string(t.Group), string(t.Kind)) == KindService {
			targets = append(targets, model.PolicyTarget{
				Section: stringOr(t.SectionName, ""),
				Service: model.ServiceName{Namespace: s.Ref.Namespace, Name: string(t.Name)},
			})
		}
	}
	return targets
}

func (j *join) commitPolicy(exists bool) {
	var p *model.BackendTLSPolicy
	result := &backendTLS{problem: fmt.Sprintf("%s is set aside", j.Ref)}
	if exists {
		p, result = j.joinPolicy()
	}
	if !reflect.DeepEqual(j.tlsSettings, result) { // pools are told apart by the pointer to the trust
		j.tlsSettings = result
		j.graph.Invalidate(j.Ref)
	}
	j.out.BackendTLSPolicies, _ = putIfChanged(j.out.BackendTLSPolicies, j.Ref.ObjectName, p)
}

func (j *join) joinPolicy() (*model.BackendTLSPolicy, *backendTLS) {
	p := &model.BackendTLSPolicy{ObjectMeta: j.spec.ObjectMeta, Targets: j.serviceTargets(), Ancestors: j.findAncestors()}
	if len(p.Ancestors) == 0 { // so the ConfigMaps of other controllers are not read
		return p, &backendTLS{problem: fmt.Sprintf("%s is not read yet", j.Ref)}
	}

	j.forOtherController = j.TakeOverAll && !slices.ContainsFunc(p.Ancestors, func(n model.ObjectName) bool {
		return isMinatoGateway(j.out.Gateway(n))
	})

	api := j.policy.Validation
	trust := &model.BackendTrust{Policy: j.Ref.ObjectName}
	var refs []v1.ObjectReference
	for _, ref := range api.CACertificateRefs {
		refs = append(refs, v1.ObjectReference{Group: ref.Group, Kind: ref.Kind, Name: ref.Name})
	}

	der, usable, unresolved := j.lookupCAs(refs, string(v1.BackendTLSPolicyReasonInvalidKind))
	trust.CAs = der
	var invalid *problem
	switch system := stringOr(api.WellKnownCACertificates, "") == string(v1.WellKnownCACertificatesSystem); {
	case len(refs) > 0 && !usable:
		invalid = problemf(v1.BackendTLSPolicyReasonNoValidCACertificate, "no CA is valid: %s", unresolved)
	case len(refs) == 0 && !system:
		invalid = problemf(v1.PolicyReasonInvalid, "it needs caCertificateRefs, or wellKnownCACertificates: System")
	case !j.forOtherController:
		trust.Pinned, invalid = j.readPinOption()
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

	p.Conditions = model.Conditions{j.acceptedCondition(), j.resolvedRefsCondition(unresolved)}
	if refusal := cmp.Or(invalid, j.checkTargets()); refusal != nil {
		p.Conditions[0] = j.newCondition(model.Accepted, false, refusal.reason, refusal.message)
	}
	if invalid != nil {
		return p, &backendTLS{problem: fmt.Sprintf("%s is invalid: %s", j.Ref, invalid.message)}
	}
	return p, &backendTLS{serverName: string(api.Hostname), trust: trust}
}

func (j *join) readPinOption() (pinned bool, invalid *problem) {
	unknown := maps.Clone(j.policy.Options)
	value, given := unknown[model.PinCertificateOption]
	delete(unknown, model.PinCertificateOption)
	switch api := j.policy.Validation; {
	case len(unknown) > 0:
		invalid = problemf(v1.PolicyReasonInvalid, "minato does not know the options %s; remove them",
			joinWithCommas(slices.Sorted(maps.Keys(unknown))))
	case given && value != "true" && value != "false":
		invalid = problemf(v1.PolicyReasonInvalid, `the option %s is %q; write "true" or "false"`, model.PinCertificateOption,
			value)
	case value == "true" && (len(api.CACertificateRefs) == 0 || len(api.SubjectAltNames) > 0):
		invalid = problemf(v1.PolicyReasonInvalid, "the option %s needs the backend's own certificate in "+
			"caCertificateRefs, and no subjectAltNames", model.PinCertificateOption)
	}
	return value == "true", invalid
}

// findAncestors returns the Gateways whose routes use a Service of the policy.
func (j *join) findAncestors() (gateways []model.ObjectName) {
	for _, t := range j.serviceTargets() {
		routes := model.ObjectRef{Kind: groupTLSRoutes, ObjectName: t.Service}
		j.dependOn(routes)
		for v := range j.graph.groupMembers[routes] {
			for _, p := range j.out.Route(v.Ref).Parents {
				if len(p.Attachments) > 0 && !slices.Contains(gateways, p.Gateway) {
					gateways = append(gateways, p.Gateway)
				}
			}
		}
	}
	slices.SortFunc(gateways, model.ObjectName.Compare)
	return gateways
}

// checkTargets returns why the policy has no effect on one of its targets.
func (j *join) checkTargets() *problem {
	for _, t := range j.serviceTargets() {
		for _, v := range j.membersByAge(model.ObjectRef{Kind: groupTLSPolicies, ObjectName: t.Service}) {
			if v == j.vertex {
				break
			}
			if slices.Contains(v.serviceTargets(), t) {
				return problemf(v1.PolicyReasonConflicted, "the older %s has the same target, Service %s", v.Ref, t.Service)
			}
		}
		hasSection := func(p model.Port) bool { return p.Name == t.Section }
		if svc := j.lookupService(t.Service); svc != nil && t.Section != "" && !slices.ContainsFunc(svc.Ports, hasSection) {
			return problemf(v1.PolicyReasonTargetNotFound, "Service %s has no port with the name %s", t.Service, t.Section)
		}
	}
	return nil
}
