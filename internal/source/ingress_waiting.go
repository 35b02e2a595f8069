package source

import (
	"slices"

	"minato/internal/model"
)

// keepWhileWaiting returns the version of an Ingress for the next snapshot. That is next, unless it refers to a Secret
// or ConfigMap that has not been read yet. Then the last version stays in effect, because next would fail closed or
// lack its certificate at every change of a name, such as Kustomize's hashed ones. A change that adds a check never
// waits. last may be nil.
func (j *joiner) keepWhileWaiting(last, next *model.Ingress) *model.Ingress {
	canWait := j.ingressesSynced && !j.Restrictions.TakeOverAll && last != nil && last.Served && last.UID == next.UID
	if !canWait || j.hasLoadedRefs(next) || checksOf(last) != checksOf(next) {
		return next
	}

	// A Secret is also unread just after it has left the list of TLS Secrets. Its deletion applies at once.
	lastRefs := ingressReferences(last)
	isNew := func(ref reference) bool { return !slices.Contains(lastRefs, ref) }
	if !slices.ContainsFunc(ingressReferences(next), isNew) {
		return next
	}

	kept := *last
	kept.Successor = next
	return &kept
}

// hasLoadedRefs reports whether every Secret and ConfigMap that a joined Ingress refers to has been loaded.
func (j *joiner) hasLoadedRefs(ing *model.Ingress) bool {
	return j.NamedSecrets.allLoaded(CertificateSecretRefs(ing)) &&
		j.PasswordSecrets.allLoaded(PasswordSecretRefs(ing)) &&
		j.IngressConfigMaps.allLoaded(HeaderConfigMapRefs(ing))
}

// accessChecks lists the kinds of access control that an Ingress asks for.
type accessChecks struct{ address, password, external, clientCertificate bool }

func checksOf(ing *model.Ingress) accessChecks {
	// resolveClientCAs replaces the client certificates with CoversWholeHosts while their Secret is unusable.
	checks := accessChecks{clientCertificate: ing.Policy().TLS.HasClientAuth() || ing.Protection().CoversWholeHosts}
	if access := ing.Policy().Access; access != nil {
		checks.address = len(access.Allow)+len(access.Deny) > 0
		checks.password = access.Basic != nil
		checks.external = access.External != nil
	}
	return checks
}

// newestVersion returns the version of an Ingress whose Secrets and ConfigMaps must be read. ing may be nil.
func newestVersion(ing *model.Ingress) *model.Ingress {
	if ing != nil && ing.Successor != nil {
		return ing.Successor
	}
	return ing
}
