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

// backendTLS holds the settings of a BackendTLSPolicy that routes depend on.
type backendTLS struct {
	serverName string
	trust      *model.BackendTrust
	problem    string // why the backends get no requests; empty if the policy is usable
}

// serviceTargets returns the Services that a BackendTLSPolicy targets. Other kinds are left to other controllers.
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

// commitPolicy writes the BackendTLSPolicy to the snapshot, or removes it.
func (j *resolveJob) commitPolicy(exists bool) {
	var policy *model.BackendTLSPolicy
	// If resolving the policy has panicked, routes still find it. Their requests must then fail instead of going to the
	// backend without TLS.
	settings := &backendTLS{problem: fmt.Sprintf("%s is set aside", j.Ref)}
	if exists {
		policy, settings = j.resolvePolicy()
		if j.unreadRefs > 0 && j.tlsSettings != nil && j.tlsSettings.problem == "" {
			return // keep the last CAs until the new ones have been read
		}
	}

	// Keep the old pointer if the settings are unchanged. The proxy identifies a connection pool by the pointer in
	// settings.trust, so a new pointer would mean a new pool.
	if !reflect.DeepEqual(j.tlsSettings, settings) {
		j.tlsSettings = settings
		j.graph.Invalidate(j.Ref)
	}
	j.snapshot.BackendTLSPolicies, _ = putIfChanged(j.snapshot.BackendTLSPolicies, j.Ref.ObjectName, policy)
}

// resolvePolicy validates the BackendTLSPolicy. It returns the policy with its conditions, and the settings for routes.
func (j *resolveJob) resolvePolicy() (*model.BackendTLSPolicy, *backendTLS) {
	policy := &model.BackendTLSPolicy{
		ObjectMeta: j.spec.ObjectMeta,
		Targets:    j.serviceTargets(),
		Ancestors:  j.findAncestorGateways(),
	}
	if len(policy.Ancestors) == 0 { // no served route uses the policy, so do not read its ConfigMaps
		return policy, &backendTLS{problem: fmt.Sprintf("%s is not read yet", j.Ref)}
	}

	isMinatoAncestor := func(name model.ObjectName) bool { return isMinatoGateway(j.snapshot.Gateway(name)) }
	j.isForOtherController = j.AnalyzeAllGateways && !slices.ContainsFunc(policy.Ancestors, isMinatoAncestor)

	trust, unresolved, invalid := j.readBackendTrust()
	policy.Conditions = model.Conditions{j.acceptedCondition(), j.resolvedRefsCondition(unresolved)}
	targetProblem := j.checkPolicyTargets()
	if refusal := cmp.Or(invalid, targetProblem); refusal != nil {
		policy.Conditions[0] = j.newCondition(model.Accepted, false, refusal.reason, refusal.message)
	}

	// targetProblem is only reported in the status. It concerns one Service, so the policy still applies to the others.
	if invalid != nil {
		return policy, &backendTLS{problem: fmt.Sprintf("%s is invalid: %s", j.Ref, invalid.message)}
	}
	return policy, &backendTLS{serverName: string(j.policy.Validation.Hostname), trust: trust}
}

// readBackendTrust reads the CAs, options and subjectAltNames of the BackendTLSPolicy. unresolved lists the CA
// references that cannot be used, and invalid is set if the whole policy is unusable.
func (j *resolveJob) readBackendTrust() (trust *model.BackendTrust, unresolved problems, invalid *problem) {
	api := j.policy.Validation
	var refs []v1.ObjectReference
	for _, ref := range api.CACertificateRefs {
		refs = append(refs, v1.ObjectReference{Group: ref.Group, Kind: ref.Kind, Name: ref.Name})
	}
	der, usable, unresolved := j.lookupCAs(refs, string(v1.BackendTLSPolicyReasonInvalidKind))
	trust = &model.BackendTrust{Policy: j.Ref.ObjectName, CAs: der}

	usesSystemCAs := stringOr(api.WellKnownCACertificates, "") == string(v1.WellKnownCACertificatesSystem)
	switch {
	case len(refs) > 0 && !usable:
		invalid = problemf(v1.BackendTLSPolicyReasonNoValidCACertificate, "no CA is valid: %s", unresolved)
	case len(refs) == 0 && !usesSystemCAs:
		invalid = problemf(v1.PolicyReasonInvalid, "it needs caCertificateRefs, or wellKnownCACertificates: System")
	case !j.isForOtherController:
		trust.Pinned, invalid = j.readPinCertificateOption()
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
	return trust, unresolved, invalid
}

// readPinCertificateOption reports whether the BackendTLSPolicy pins the backend's certificate. minato supports no
// other option, so any other option makes the policy invalid.
func (j *resolveJob) readPinCertificateOption() (pinned bool, invalid *problem) {
	value, isSet := j.policy.Options[model.PinCertificateOption]
	unknown := maps.Clone(j.policy.Options)
	delete(unknown, model.PinCertificateOption)

	api := j.policy.Validation
	switch {
	case len(unknown) > 0:
		names := slices.Sorted(maps.Keys(unknown))
		invalid = problemf(v1.PolicyReasonInvalid, "minato does not know the options %s; remove them", joinWithCommas(names))
	case isSet && value != "true" && value != "false":
		invalid = problemf(v1.PolicyReasonInvalid, `the option %s is %q; write "true" or "false"`, model.PinCertificateOption,
			value)
	case value == "true" && (len(api.CACertificateRefs) == 0 || len(api.SubjectAltNames) > 0):
		invalid = problemf(v1.PolicyReasonInvalid, "the option %s needs the backend's own certificate in "+
			"caCertificateRefs, and no subjectAltNames", model.PinCertificateOption)
	}
	return value == "true", invalid
}

// findAncestorGateways returns the sorted Gateways whose routes or listeners use a target of the BackendTLSPolicy.
func (j *resolveJob) findAncestorGateways() []model.ObjectName {
	var gateways []model.ObjectName
	for _, target := range j.serviceTargets() {
		routes := model.ObjectRef{Kind: groupBackendTLSRoutes, ObjectName: target.Service}
		j.dependOn(routes)
		for user := range j.graph.groupMembers[routes] {
			if user.gateway != nil { // the target is the ExternalAuth server of a listener
				gateways = append(gateways, user.Ref.ObjectName)
				continue
			}
			for _, parent := range j.snapshot.Route(user.Ref).Parents {
				if len(parent.Attachments) > 0 && !slices.Contains(gateways, parent.Gateway) {
					gateways = append(gateways, parent.Gateway)
				}
			}
		}
	}

	slices.SortFunc(gateways, model.ObjectName.Compare)
	return slices.Compact(gateways)
}

// checkPolicyTargets returns a problem if the BackendTLSPolicy has no effect on one of its targets, because an older
// policy has the same target or the port does not exist.
func (j *resolveJob) checkPolicyTargets() *problem {
	for _, target := range j.serviceTargets() {
		policies := j.groupMembersByAge(model.ObjectRef{Kind: groupTLSPolicies, ObjectName: target.Service})
		for _, older := range policies {
			if older == j.vertex {
				break
			}
			if slices.Contains(older.serviceTargets(), target) {
				return problemf(v1.PolicyReasonConflicted, "the older %s has the same target, Service %s", older.Ref,
					target.Service)
			}
		}

		svc := j.lookupService(target.Service)
		isTargetPort := func(p model.Port) bool { return p.Name == target.Section }
		if svc != nil && target.Section != "" && !slices.ContainsFunc(svc.Ports, isTargetPort) {
			return problemf(v1.PolicyReasonTargetNotFound, "Service %s has no port with the name %s", target.Service,
				target.Section)
		}
	}
	return nil
}
