package source

import (
	"bytes"
	"crypto/tls"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
)

// SecretObject is a converted Secret. It holds either a certificate or, in Problem, the reason why there is none.
type SecretObject struct {
	Name        model.ObjectName
	Certificate *model.Certificate
	Problem     string

	caPEM, crlPEM []byte // contents of the keys ca.crt and ca.crl
	// loadCABundle parses caPEM and crlPEM on first use, because few Secrets are ever used as CAs. It is nil if the Secret
	// is missing.
	loadCABundle func() (*model.CABundle, error)
}

// ConvertTLSSecret converts a Secret of type kubernetes.io/tls. ok is false for any other type.
func ConvertTLSSecret(secret *corev1.Secret) (out *SecretObject, ok bool) {
	if secret.Type != corev1.SecretTypeTLS {
		return nil, false
	}
	return ConvertNamedSecret(secret), true
}

// Reasons that users see when a referenced object does not exist.
const (
	reasonNoSecret    = "there is no such Secret"
	reasonNoConfigMap = "there is no such ConfigMap"
)

// missingReason explains why an object is unavailable. It returns the text of readErr, or notFound if readErr is nil.
func missingReason(readErr error, notFound string) string {
	if readErr != nil {
		return readErr.Error()
	}
	return notFound
}

// MissingSecret returns a placeholder for an unavailable Secret. readErr says why minato cannot read the Secret, and is
// nil if the Secret does not exist.
func MissingSecret(name model.ObjectName, readErr error) *SecretObject {
	return &SecretObject{Name: name, Problem: missingReason(readErr, reasonNoSecret)}
}

// ConvertNamedSecret converts a Secret of any type, as ingress-nginx does. It is pure. The private key is stored only
// in the certificate, and never appears in an error message.
func ConvertNamedSecret(secret *corev1.Secret) *SecretObject {
	out := &SecretObject{
		Name:   model.NameOf(secret),
		caPEM:  stripBOMs(secret.Data["ca.crt"]),
		crlPEM: stripBOMs(secret.Data["ca.crl"]),
	}
	out.loadCABundle = sync.OnceValues(out.parseCABundle)

	certPEM := stripBOMs(secret.Data[corev1.TLSCertKey])
	keyPEM := stripBOMs(secret.Data[corev1.TLSPrivateKeyKey])
	out.Certificate, out.Problem = parseKeyPair(certPEM, keyPEM)
	return out
}

// parseKeyPair parses a certificate chain and its private key. If they are unusable, it returns the reason.
func parseKeyPair(certPEM, keyPEM []byte) (cert *model.Certificate, problem string) {
	if len(bytes.TrimSpace(certPEM)) == 0 {
		return nil, "its tls.crt is empty"
	}
	if len(bytes.TrimSpace(keyPEM)) == 0 {
		return nil, "its tls.key is empty"
	}

	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err.Error()
	}

	cert = &model.Certificate{
		Chain:    pair.Certificate,
		Key:      model.HidePrivateKey(pair.PrivateKey),
		NotAfter: pair.Leaf.NotAfter,
		Names:    pair.Leaf.DNSNames,
	}
	// The common name counts only if the certificate has no subject alternative DNS names.
	if cn := pair.Leaf.Subject.CommonName; len(pair.Leaf.DNSNames) == 0 && cn != "" {
		cert.Names = []string{cn}
	}
	return cert, ""
}

// stripBOMs removes all byte order marks, which appear in PEM text that was concatenated from several files. Package
// pem silently skips a block that follows one, so a chain would lose a certificate.
func stripBOMs(text []byte) []byte {
	return bytes.ReplaceAll(text, []byte("\ufeff"), nil)
}

// equal reports whether two Secrets have the same content. It need not compare private keys, because the leaf
// certificate contains the matching public key.
func (s *SecretObject) equal(other *SecretObject) bool {
	if s.Problem != other.Problem || !bytes.Equal(s.caPEM, other.caPEM) || !bytes.Equal(s.crlPEM, other.crlPEM) {
		return false
	}
	if s.Certificate == nil || other.Certificate == nil {
		return s.Certificate == other.Certificate
	}
	return slices.EqualFunc(s.Certificate.Chain, other.Certificate.Chain, bytes.Equal)
}

// IngressClassObject is a converted IngressClass.
type IngressClassObject struct {
	Name   string
	Served bool // spec.controller is minato's controller name

	controller string
	parameters model.ObjectRef // zero if spec.parameters is not set

	// releaseNamespace and releaseName identify the Helm release of the controller. They are empty if unknown.
	releaseNamespace, releaseName string
}

// ConvertIngressClass converts an IngressClass from the API. It is pure.
func ConvertIngressClass(class *networkingv1.IngressClass) *IngressClassObject {
	return &IngressClassObject{
		Name:             class.Name,
		Served:           class.Spec.Controller == model.IngressController,
		parameters:       ClassParametersRef(class),
		controller:       class.Spec.Controller,
		releaseNamespace: class.Annotations[helmNamespaceAnnotation],
		releaseName:      class.Labels[helmInstanceLabel],
	}
}
