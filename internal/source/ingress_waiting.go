package source

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/ingress"
)

// keepWhileWaiting returns the version of an Ingress for the next snapshot. That is next, unless it refers to a Secret
// or ConfigMap that has not been read yet. Then the last version stays in effect, because next would fail closed or
// lack its certificate at every change of a name, such as Kustomize's hashed ones. Any other change applies at
// once. last may be nil.
func (j *joiner) keepWhileWaiting(last, next *model.Ingress) *model.Ingress {
	canWait := j.ingressesSynced && !j.Restrictions.TakeOverAll && last != nil && last.Served && last.UID == next.UID
	if !canWait || j.hasLoadedRefs(next) || !differsOnlyInReferences(last, next) {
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

// referenceAnnotations lists the annotations whose value names a Secret or a ConfigMap.
const referenceAnnotations = "auth-secret auth-tls-secret proxy-ssl-secret custom-headers auth-proxy-set-headers"

// differsOnlyInReferences reports whether two versions of an Ingress have the same rules and settings, apart from the
// names of Secrets and ConfigMaps.
func differsOnlyInReferences(a, b *model.Ingress) bool {
	if a.Unparsed == nil || b.Unparsed == nil {
		return false
	}

	hasClassPrefix := func(key string) bool {
		domain, _, _ := strings.Cut(key, "/")
		return a.TakenOverConfig != nil && a.TakenOverConfig.Flags.AnnotationsPrefix == domain+"/"
	}
	withoutNames := func(annotations map[string]string) map[string]string {
		masked := maps.Clone(annotations)
		for key, value := range masked {
			switch {
			case !ingress.IsForController(key, value) && !hasClassPrefix(key): // such as a deployment tool's checksum
				delete(masked, key)
			case value != "" && ingress.MatchesAny(referenceAnnotations, key[strings.LastIndexByte(key, '/')+1:]):
				masked[key] = "name"
			}
		}
		return masked
	}

	sameClass := a.Class == b.Class && a.TakenOverConfig == b.TakenOverConfig && a.Parameters == b.Parameters
	sameHosts := func(x, y model.IngressTLS) bool { return slices.Equal(x.Hosts, y.Hosts) }
	return sameClass &&
		reflect.DeepEqual(a.Rules, b.Rules) &&
		reflect.DeepEqual(a.DefaultBackend, b.DefaultBackend) &&
		slices.EqualFunc(a.TLS, b.TLS, sameHosts) &&
		maps.Equal(withoutNames(a.Unparsed.Annotations), withoutNames(b.Unparsed.Annotations))
}

// newestVersion returns the version of an Ingress whose Secrets and ConfigMaps must be read. ing may be nil.
func newestVersion(ing *model.Ingress) *model.Ingress {
	if ing != nil && ing.Successor != nil {
		return ing.Successor
	}
	return ing
}
