package kubeconfig

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io/fs"

	"k8s.io/client-go/tools/clientcmd"
)

// UpdateClientCert replaces the certificate of the user with the given name by a renewed one. It changes nothing else,
// and does nothing if the file or the user is gone, or if the user has other credentials now.
func UpdateClientCert(file, name string, certPEM, keyPEM []byte) error {
	config, _, err := load(file)
	if err != nil || config.AuthInfos[name] == nil {
		return err
	}

	renewed, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("read the renewed certificate: %w", err)
	}

	user := config.AuthInfos[name]
	old, err := tls.X509KeyPair(user.ClientCertificateData, user.ClientKeyData)
	if err != nil || old.Leaf.Equal(renewed.Leaf) || old.Leaf.Subject.CommonName != renewed.Leaf.Subject.CommonName ||
		!bytes.Equal(old.Leaf.AuthorityKeyId, renewed.Leaf.AuthorityKeyId) {
		return nil
	}

	user.ClientCertificateData = certPEM
	user.ClientKeyData = keyPEM
	data, err := clientcmd.Write(*config)
	if err == nil {
		err = replace(file, data, fs.ModePerm)
	}
	if err != nil {
		return fmt.Errorf("write the kubeconfig %s: %w", file, err)
	}
	return nil
}
