//go:build linux

package volumes

import (
	"fmt"
	"os"
	"slices"

	v1 "k8s.io/api/core/v1"
)

// Certificates provides the PEM of the projections clusterTrustBundle and podCertificate.
type Certificates interface {
	Anchors(*v1.ClusterTrustBundleProjection) ([]byte, error)
	// Credentials fails until a signer has answered. source is the index in the volume.
	Credentials(pod *v1.Pod, volume string, source int) (key, chain []byte, err error)
}

func (v Volumes) trustBundleFile(pod *v1.Pod, spec *v1.ClusterTrustBundleProjection, mode int32) (fileSet, error) {
	anchors, err := v.Certificates.Anchors(spec)
	return fileSet{spec.Path: privateFile(pod, anchors, mode)}, err
}

// podCertificateFiles keeps the files of an earlier process until the signer has answered this one. Otherwise no container
// of the pod could restart meanwhile, and no other source would be updated.
func (v Volumes) podCertificateFiles(pod *v1.Pod, volume *v1.Volume, source int) (fileSet, error) {
	spec := volume.Projected.Sources[source].PodCertificate
	result := make(fileSet)
	key, chain, credentialsErr := v.Certificates.Credentials(pod, volume.Name, source)
	contents := map[string][]byte{
		spec.KeyPath:              key,
		spec.CertificateChainPath: chain,
		spec.CredentialBundlePath: slices.Concat(key, chain),
	}

	delete(contents, "")
	for path, content := range contents {
		if credentialsErr != nil {
			var err error
			if content, err = readFileInRoot(v.Path(pod, volume), path); err != nil {
				return nil, fmt.Errorf("wait for the signer %s: %w", spec.SignerName, credentialsErr)
			}
		}
		result[path] = privateFile(pod, content, *volume.Projected.DefaultMode)
	}
	return result, nil
}

// readFileInRoot follows no symbolic link out of a folder.
func readFileInRoot(dir, path string) ([]byte, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.ReadFile(path)
}
