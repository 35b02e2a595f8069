package installation

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"regexp"
	"time"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// This file generates placeholder data for Secrets that cannot be read. The results then show what an Ingress asks for,
// instead of an error about its Secret. The placeholders never reach a real proxy.

// placeholderAuthData returns the data of a basic authentication Secret with a random password. It returns nil if no
// Ingress uses the Secret for authentication.
func (c *Cluster) placeholderAuthData(name model.ObjectName) map[string][]byte {
	for _, i := range c.Ingresses {
		a := i.Policy().Access
		if a == nil || a.Basic == nil {
			continue
		}
		if name != (model.ObjectName{Namespace: i.Name.Namespace, Name: a.Basic.Secret}) {
			continue
		}

		if a.Basic.KeyPerUser {
			return map[string][]byte{"unknown": []byte("{PLAIN}" + rand.Text())}
		}
		return map[string][]byte{"auth": []byte("unknown:{PLAIN}" + rand.Text())}
	}
	return nil
}

// placeholderCertificate returns the data of a TLS Secret with a self-signed certificate for the hosts of all
// Ingresses.
func (c *Cluster) placeholderCertificate() (map[string][]byte, error) {
	template := &x509.Certificate{
		NotBefore:             time.Now(),
		NotAfter:              time.Now().AddDate(1, 0, 0),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}

	for _, i := range c.Ingresses {
		for _, r := range i.Rules {
			template.DNSNames = appendValidHosts(template.DNSNames, r.Host)
		}
		for _, t := range i.TLS {
			template.DNSNames = appendValidHosts(template.DNSNames, t.Hosts...)
		}
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	var public, private []byte
	if err == nil {
		public, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	}
	if err == nil {
		private, err = x509.MarshalPKCS8PrivateKey(key)
	}
	if err != nil {
		return nil, fmt.Errorf("make a certificate in place of one that was not read: %w", err)
	}

	public = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: public})
	return map[string][]byte{
		corev1.TLSCertKey:       public,
		"ca.crt":                public,
		corev1.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
	}, nil
}

var hostNamePattern = regexp.MustCompile(`^(\*\.)?[\w-]+(\.[\w-]+)*$`)

func appendValidHosts(names []string, hosts ...string) []string {
	for _, h := range hosts {
		if hostNamePattern.MatchString(h) {
			names = append(names, h)
		}
	}
	return names
}
