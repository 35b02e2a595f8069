package pki

import (
	"crypto/ecdsa"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"k8s.io/client-go/util/keyutil"

	"minato/internal/sys/atomicfile"
)

// SigningKey returns the key stored under name. The first call creates it. The key has no certificate and never
// changes, so its signatures stay valid.
func (a *Authority) SigningKey(name string) (*ecdsa.PrivateKey, error) {
	file := filepath.Join(a.dir, name+".key")
	data, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		data, err = keyutil.MakeEllipticPrivateKeyPEM()
		if err == nil {
			err = atomicfile.Write(file, data)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read the signing key: %w", err)
	}

	key, err := keyutil.ParsePrivateKeyPEM(data)
	if err != nil {
		return nil, fmt.Errorf("read the signing key %s: %w", file, err)
	}

	ec, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("read the signing key %s: it is a %T instead of an ECDSA key", file, key)
	}
	return ec, nil
}
