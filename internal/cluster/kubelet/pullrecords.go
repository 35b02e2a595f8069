//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/kubernetes/pkg/credentialprovider"
)

// pullLogin is a login from one of a pod's pull secrets. The zero value pulls anonymously.
type pullLogin = credentialprovider.TrackedAuthConfig

// pullRecords remembers who has pulled a private image, so that other pods cannot use it just because it is present. It
// follows upstream's pullmanager, whose imports would add the API server's options and KMS to the binary.
//
// No file in dir is ever changed, so kubelets and processes can share them without a lock:
//
//	pulled/ID/GRANT    GRANT gives access to an image; one without a directory is open to all pods
//	pulling/NAME.POD   a pod is pulling an image with a login, or will repeat a pull that a crash has cut off;
//	                   this marker is a symbolic link to the image's name, which is thus written atomically
type pullRecords struct {
	dir    string
	images internalapi.ImageManagerService
}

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

func (r pullRecords) grantsDir(imageID string) string {
	return filepath.Join(r.dir, "pulled", recordName(imageID))
}

// imagesBeingPulled returns the IDs of the present images that a marker names. Any name of an image counts, because a
// pod can ask for the same image by tag and by digest.
func (r pullRecords) imagesBeingPulled(ctx context.Context) (ids []string, _ error) {
	markers, _ := fs.Glob(os.DirFS(r.dir), "pulling/*") // the pattern is valid
	for _, marker := range markers {
		name, err := os.Readlink(filepath.Join(r.dir, marker))
		if errors.Is(err, fs.ErrNotExist) {
			continue // the pull has just been recorded
		}
		if err != nil {
			return nil, err
		}

		id, err := r.findImage(ctx, name)
		if err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// lookup returns the grants that give access to a present image. isOpen is true if it needs none.
func (r pullRecords) lookup(ctx context.Context, imageID string) (granted []string, isOpen bool, _ error) {
	// Look for running pulls first, because each one ends only after it has been recorded.
	beingPulled, err := r.imagesBeingPulled(ctx)
	if err != nil {
		return nil, false, err
	}
	granted, isOpen = r.readGrants(imageID, beingPulled)
	return granted, isOpen, nil
}

func (r pullRecords) readGrants(imageID string, beingPulled []string) (granted []string, isOpen bool) {
	entries, err := os.ReadDir(r.grantsDir(imageID))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, !slices.Contains(beingPulled, imageID)
	}

	for _, entry := range entries {
		granted = append(granted, entry.Name())
	}
	return granted, slices.Contains(granted, anonymousGrant)
}

// record runs pull, which returns the ID of the named image, and gives login access to it. An image that was open to
// all pods before, such as a loaded one, stays open.
func (r pullRecords) record(
	ctx context.Context, name string, pod types.UID, login pullLogin, pull func() (string, error),
) (string, error) {
	present, err := r.prune(ctx)
	if err != nil {
		return "", err
	}
	beingPulled, err := r.imagesBeingPulled(ctx)
	if err != nil {
		return "", err
	}
	wasOpen := map[string]bool{}
	for _, id := range present {
		_, wasOpen[id] = r.readGrants(id, beingPulled)
	}

	// Record that an open image is open, or overlapping pulls would see each other's markers and close it.
	id, err := r.findImage(ctx, name)
	if err == nil && wasOpen[id] {
		err = createEmptyFiles(r.grantsDir(id), anonymousGrant)
	}
	if err != nil {
		return "", err
	}

	// The marker stays after any error in recording, and keeps the image closed.
	marker := filepath.Join(r.dir, "pulling", recordName(name)+"."+string(pod))
	if err := os.MkdirAll(filepath.Dir(marker), 0o700); err != nil {
		return "", err
	}
	if err := os.Symlink(name, marker); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}

	id, pullErr := pull()
	granted := grants(login)
	if pullErr != nil { // a canceled pull may have stored the image
		if id, err = r.findImage(context.WithoutCancel(ctx), name); err != nil {
			return "", pullErr
		}
		granted = nil
	}

	if id != "" && !wasOpen[id] {
		if err := createEmptyFiles(r.grantsDir(id), granted...); err != nil {
			return "", err
		}
	}
	return id, cmp.Or(pullErr, os.Remove(marker))
}

// findImage returns the ID of an image, or "" if it is not present.
func (r pullRecords) findImage(ctx context.Context, name string) (string, error) {
	status, err := r.images.ImageStatus(ctx, &cri.ImageSpec{Image: name}, false)
	return status.GetImage().GetId(), err
}

// createEmptyFiles creates dir, and the named files in it.
func createEmptyFiles(dir string, names ...string) error {
	err := os.MkdirAll(dir, 0o700)
	for _, name := range names {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	return err
}

// prune deletes the records of images that the runtime no longer has, and returns the IDs of those that it has.
func (r pullRecords) prune(ctx context.Context) (present []string, _ error) {
	// List the records first, so that the list of images covers all of them.
	records, _ := fs.Glob(os.DirFS(r.dir), "pulled/*") // the pattern is valid
	images, err := r.images.ListImages(ctx, nil)
	if err != nil {
		return nil, err
	}

	isUsed := map[string]bool{}
	for _, image := range images {
		present = append(present, image.Id)
		isUsed[r.grantsDir(image.Id)] = true
	}
	for _, record := range records {
		if dir := filepath.Join(r.dir, record); !isUsed[dir] {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}
	return present, err
}
