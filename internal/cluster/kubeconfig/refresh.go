package kubeconfig

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"k8s.io/client-go/tools/clientcmd"
)

// Refresh replaces the certificate of the user with the given name by a renewed one. It changes nothing else, and
// does nothing if the file or the user is gone, or if the user has other credentials now.
func Refresh(file, name string, certPEM, keyPEM []byte) error {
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
	if err != nil || old.Leaf.Equal(renewed.Leaf) || old.Leaf.Subject.CommonName != renewed.Leaf.Subject.CommonName {
		return nil
	}
	user.ClientCertificateData, user.ClientKeyData = certPEM, keyPEM
	data, err := clientcmd.Write(*config)
	if err == nil {
		err = replace(file, data)
	}
	if err != nil {
		return fmt.Errorf("write the kubeconfig %s: %w", file, err)
	}
	return nil
}

// replace exchanges the content of a file at once, because kubectl may be reading it. Owner, mode and symbolic links
// stay.
func replace(file string, data []byte) error {
	file, err := filepath.EvalSymlinks(file)
	if err != nil {
		return err
	}
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(file), ".minato-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	owner := info.Sys().(*syscall.Stat_t)
	_, err = f.Write(data)
	err = errors.Join(err, f.Chown(int(owner.Uid), int(owner.Gid)), f.Chmod(info.Mode().Perm()), f.Sync(), f.Close())
	if err != nil {
		return err
	}
	if err = os.Rename(f.Name(), file); errors.Is(err, syscall.EBUSY) { // the file is a mount point
		return os.WriteFile(file, data, 0o600)
	}
	return err
}
