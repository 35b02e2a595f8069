package kubeconfig

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io/fs"

	"k8s.io/client-go/tools/clientcmd"
)

// UpdateClientCert replaces the named user's client certificate and key with renewed ones. It does nothing if the file
// or the user no longer exists, or if the user now has different credentials.
func UpdateClientCert(file, name string, certPEM, keyPEM []byte) error {
	config, _, err := loadConfig(file)
	if err != nil || config.AuthInfos[name] == nil {
		return err
	}

	renewed, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("read the renewed certificate: %w", err)
	}

	user := config.AuthInfos[name]
	old, err := tls.X509KeyPair(user.ClientCertificateData, user.ClientKeyData)
	if err != nil || !isRenewal(old.Leaf, renewed.Leaf) {
		return nil
	}

	user.ClientCertificateData = certPEM
	user.ClientKeyData = keyPEM
	data, err := clientcmd.Write(*config)
	if err == nil {
		err = replaceFile(file, data, fs.ModePerm)
	}
	if err != nil {
		return fmt.Errorf("write the kubeconfig %s: %w", file, err)
	}
	return nil
}

// isRenewal reports whether renewed is a different certificate for the same common name, from the same CA key.
func isRenewal(old, renewed *x509.Certificate) bool {
	sameUser := old.Subject.CommonName == renewed.Subject.CommonName
	sameIssuer := bytes.Equal(old.AuthorityKeyId, renewed.AuthorityKeyId)
	return !old.Equal(renewed) && sameUser && sameIssuer
}
