//go:build linux

package volumes

import (
	"fmt"
	"os"
	"slices"

	v1 "k8s.io/api/core/v1"
)

// Certificates provides the PEM data for clusterTrustBundle and podCertificate projections.
type Certificates interface {
	TrustAnchors(*v1.ClusterTrustBundleProjection) ([]byte, error)
	// Credentials returns the private key and certificate chain for the projection at index source in the volume. It fails
	// until the signer has issued the certificate.
	Credentials(pod *v1.Pod, volume string, source int) (key, chain []byte, err error)
}

// trustBundleFile returns the file for a clusterTrustBundle projection.
func (v Volumes) trustBundleFile(pod *v1.Pod, spec *v1.ClusterTrustBundleProjection, mode int32) (fileSet, error) {
	anchors, err := v.Certificates.TrustAnchors(spec)
	return fileSet{spec.Path: privateFile(pod, anchors, mode)}, err
}

// podCertificateFiles returns the files for a podCertificate projection. After a restart of minato, it reuses the files
// on disk until the signer has issued a new certificate. Returning an error instead would block container restarts and
// updates of the volume's other sources.
func (v Volumes) podCertificateFiles(pod *v1.Pod, volume *v1.Volume, sourceIndex int) (fileSet, error) {
	spec := volume.Projected.Sources[sourceIndex].PodCertificate
	result := make(fileSet)
	key, chain, credentialsErr := v.Certificates.Credentials(pod, volume.Name, sourceIndex)
	contents := map[string][]byte{
		spec.KeyPath:              key,
		spec.CertificateChainPath: chain,
		spec.CredentialBundlePath: slices.Concat(key, chain),
	}
	delete(contents, "") // paths that the projection leaves unset

	for path, content := range contents {
		if credentialsErr != nil { // no certificate is available, so fall back to the file on disk
			var err error
			if content, err = readFileInRoot(v.Path(pod, volume), path); err != nil {
				return nil, fmt.Errorf("wait for the signer %s: %w", spec.SignerName, credentialsErr)
			}
		}
		result[path] = privateFile(pod, content, *volume.Projected.DefaultMode)
	}
	return result, nil
}

// readFileInRoot reads a file below dir without following symbolic links out of dir.
func readFileInRoot(dir, path string) ([]byte, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.ReadFile(path)
}
