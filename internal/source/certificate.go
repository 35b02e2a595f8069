package source

import (
	"bytes"
	"crypto/tls"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
	"minato/internal/source/ingress"
)

// SecretObject is a Secret with its certificate, or the reason why it has none.
type SecretObject struct {
	Name        model.ObjectName
	Certificate *model.Certificate
	Problem     string

	caPEM, crlPEM []byte // its keys ca.crt and ca.crl
	// loadCABundle parses them when an Ingress first asks, because few are ever used. It is nil without a Secret.
	loadCABundle func() (*model.CABundle, error)
}

// ConvertTLSSecret converts an API object; ok is false if its type is not kubernetes.io/tls.
func ConvertTLSSecret(secret *corev1.Secret) (out *SecretObject, ok bool) {
	if secret.Type != corev1.SecretTypeTLS {
		return nil, false
	}
	return ConvertNamedSecret(secret), true
}

const reasonNoSecret, reasonNoConfigMap = "there is no such Secret", "there is no such ConfigMap"

// missingReason returns the API's refusal, if there is one.
func missingReason(readErr error, otherwise string) string {
	if readErr != nil {
		return readErr.Error()
	}
	return otherwise
}

// MissingSecret stands for a Secret that does not exist, or that minato may not read. Then refused is the API's answer.
func MissingSecret(name model.ObjectName, readErr error) *SecretObject {
	return &SecretObject{Name: name, Problem: missingReason(readErr, reasonNoSecret)}
}

// ConvertNamedSecret converts a Secret of any type, as ingress-nginx does. It is pure. Only the certificate holds the
// key, and no error text contains any part of it.
func ConvertNamedSecret(secret *corev1.Secret) *SecretObject {
	out := &SecretObject{Name: model.NameOf(secret), caPEM: stripBOMs(secret.Data["ca.crt"]), crlPEM: stripBOMs(secret.Data["ca.crl"])}
	out.loadCABundle = sync.OnceValues(out.parseCABundle)
	cert := stripBOMs(secret.Data[corev1.TLSCertKey])
	key := stripBOMs(secret.Data[corev1.TLSPrivateKeyKey])
	switch {
	case len(bytes.TrimSpace(cert)) == 0:
		out.Problem = "its tls.crt is empty"
	case len(bytes.TrimSpace(key)) == 0:
		out.Problem = "its tls.key is empty"
	default:
		pair, err := tls.X509KeyPair(cert, key)
		if err != nil {
			out.Problem = err.Error()
			break
		}
		out.Certificate = &model.Certificate{
			Chain:    pair.Certificate,
			Key:      model.HidePrivateKey(pair.PrivateKey),
			NotAfter: pair.Leaf.NotAfter,
			Names:    pair.Leaf.DNSNames,
		}
		if cn := pair.Leaf.Subject.CommonName; len(pair.Leaf.DNSNames) == 0 && cn != "" {
			out.Certificate.Names = []string{cn}
		}
	}
	return out
}

// stripBOMs removes the byte order marks of the files that a PEM text was joined from. Package pem skips a block
// after one without an error, so a chain would lose a certificate.
func stripBOMs(text []byte) []byte { return bytes.ReplaceAll(text, []byte("\ufeff"), nil) }

// equal compares two Secrets. Equal chains have the same key, because the leaf certificate contains its public half.
func (s *SecretObject) equal(other *SecretObject) bool {
	if s.Problem != other.Problem || (s.Certificate == nil) != (other.Certificate == nil) ||
		!bytes.Equal(s.caPEM, other.caPEM) || !bytes.Equal(s.crlPEM, other.crlPEM) {
		return false
	}
	return s.Certificate == nil || slices.EqualFunc(s.Certificate.Chain, other.Certificate.Chain, bytes.Equal)
}

// IngressClassObject is an IngressClass.
type IngressClassObject struct {
	Name   string
	Served bool // its controller is minato

	controller string
	parameters model.ObjectRef // zero: it has none
	// The Helm release of its controller; empty if it is not known.
	releaseNamespace, releaseName string
}

// ConvertIngressClass converts an API object. It is pure.
func ConvertIngressClass(class *networkingv1.IngressClass) *IngressClassObject {
	return &IngressClassObject{
		Name:             class.Name,
		Served:           class.Spec.Controller == ingress.ControllerName,
		parameters:       ClassParametersRef(class),
		controller:       class.Spec.Controller,
		releaseNamespace: class.Annotations[helmNamespaceAnnotation],
		releaseName:      class.Labels[helmInstanceLabel],
	}
}
