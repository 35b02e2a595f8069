//go:build linux

package kubelet

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	internalapi "k8s.io/cri-api/pkg/apis"
	"k8s.io/kubernetes/pkg/credentialprovider"
)

// pullLogin is a login from one of a pod's pull secrets. The zero value pulls anonymously.
type pullLogin = credentialprovider.TrackedAuthConfig

// pullRecords remembers who has pulled a private image, so that other pods cannot use it just because it is present. It
// follows upstream's pullmanager, whose imports would add the API server's options and KMS to the binary.
//
// All files in dir are empty, so kubelets and processes can share them without a lock:
//
//	pulled/IMAGE/GRANT     GRANT gives access to IMAGE; an image without a directory is open to all pods
//	pulling/REPOSITORY.*   a pull with a login is running, or a crash has cut it off
type pullRecords struct{ dir string }

// recordName turns any text into a file name.
func recordName(parts ...string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(parts, "/"))))
}

// anonymousGrant opens an image to all pods.
const anonymousGrant = "anonymous"

// grants returns the grants that a login proves. The Secret counts too, so that its password can be rotated.
func grants(login pullLogin) []string {
	if login.Source == nil {
		return []string{anonymousGrant}
	}
	secret := login.Source.Secret
	return []string{recordName(login.AuthConfigHash), recordName(secret.Namespace, secret.Name, secret.UID)}
}

// lookup returns the grants that give access to a present image. isOpen is true if it needs none.
func (r pullRecords) lookup(repository, imageID string) (granted []string, isOpen bool) {
	// Look for running pulls first, because each one ends only after it has been recorded.
	pulling, _ := fs.Glob(os.DirFS(r.dir), "pulling/"+recordName(repository)+".*") // the pattern is valid
	entries, err := os.ReadDir(filepath.Join(r.dir, "pulled", recordName(imageID)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, len(pulling) == 0
	}

	for _, entry := range entries {
		granted = append(granted, entry.Name())
	}
	return granted, slices.Contains(granted, anonymousGrant)
}

// record runs pull, and gives login access to the image whose ID it returns.
func (r pullRecords) record(repository string, login pullLogin, pull func() (string, error)) (string, error) {
	dir := filepath.Join(r.dir, "pulling")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	marker, err := os.CreateTemp(dir, recordName(repository)+".*")
	if err != nil {
		return "", err
	}
	marker.Close()

	imageID, err := pull()
	if err != nil {
		os.Remove(marker.Name()) // if this fails, other pods only have to pull once more
		return "", err
	}
	if err := r.grant(imageID, login); err != nil {
		return "", err // the marker stays, and keeps the image closed
	}
	return imageID, os.Remove(marker.Name())
}

func (r pullRecords) grant(imageID string, login pullLogin) error {
	dir := filepath.Join(r.dir, "pulled", recordName(imageID))
	err := os.MkdirAll(dir, 0o700)
	for _, grant := range grants(login) {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, grant), nil, 0o600))
	}
	return err
}

// prune deletes the records of images that the runtime no longer has.
func (r pullRecords) prune(ctx context.Context, runtime internalapi.ImageManagerService) error {
	// Read the records first, so that the list covers the images of all of them.
	dir := filepath.Join(r.dir, "pulled")
	records, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	images, err := runtime.ListImages(ctx, nil)
	if err != nil {
		return err
	}

	isPresent := map[string]bool{}
	for _, image := range images {
		isPresent[recordName(image.Id)] = true
	}
	for _, record := range records {
		if !isPresent[record.Name()] {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, record.Name())))
		}
	}
	return err
}
