//go:build linux

package containerd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/sys/atomicfile"
)

// containerd records a layer as unpacked while its files are still only in the page cache, and never verifies them.
// This file therefore syncs and labels the layers after each pull, and checks all unlabeled layers at startup.

// syncingImageService is an ImageService that syncs each pulled image to disk, so that it survives a power loss.
type syncingImageService struct {
	ImageService
	daemon *Daemon
}

func (s syncingImageService) PullImage(ctx context.Context, image *cri.ImageSpec, auth *cri.AuthConfig,
	sandbox *cri.PodSandboxConfig) (string, error) {
	ref, err := s.ImageService.PullImage(ctx, image, auth, sandbox)
	if err != nil {
		return "", err
	}
	if err := s.daemon.withSnapshots(ctx, s.daemon.syncNewLayers); err != nil {
		return "", fmt.Errorf("write the image to the disk: %w", err)
	}
	return ref, nil
}

// syncNewLayers flushes newly unpacked layers to disk, and marks them with syncedLabel.
func (d *Daemon) syncNewLayers(ctx context.Context, all []snapshot) error {
	// Until a check has succeeded, an unlabeled layer may be old and corrupt rather than new. Flush, but label nothing.
	if !d.lastLayerCheckSucceeded {
		return atomicfile.SyncFilesystem(d.paths.rootDir)
	}

	unsynced := map[snapshot]layerStats{}
	for _, s := range all {
		if !s.isLayer() || s.isSynced() {
			continue
		}
		// Skip layers that containerd has removed in the meantime.
		stats, err := s.scanFiles(ctx)
		if err == nil {
			unsynced[s] = stats
		} else if ignoreNotFound(err) != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return d.syncAndLabel(ctx, unsynced)
}

// syncAndLabel syncs the file system, and then sets syncedLabel on the layers.
func (d *Daemon) syncAndLabel(ctx context.Context, layers map[snapshot]layerStats) error {
	if len(layers) == 0 {
		return nil
	}
	if err := atomicfile.SyncFilesystem(d.paths.rootDir); err != nil {
		return err
	}

	for s, stats := range layers {
		if err := s.setSyncedLabel(ctx, stats.summary()); err != nil {
			return err
		}
	}
	return nil
}

// RemoveCorruptImages removes corrupt layers with their images and containers, so that the next pull unpacks them
// again. It reports whether it found any.
//
// It checks the layers of the images in refs, and all layers without syncedLabel. Intact layers are flushed to disk.
func (d *Daemon) RemoveCorruptImages(ctx context.Context, refs []string) (found bool, err error) {
	runtime, images, err := d.ConnectCRI(ctx)
	if err != nil {
		return false, err
	}
	defer runtime.Close(ctx)
	defer images.Close(ctx)

	err = d.withSnapshots(ctx, func(ctx context.Context, all []snapshot) error {
		requested, err := layersOf(ctx, images, refs, all)
		if err != nil {
			return err
		}

		damaged, err := d.checkLayers(ctx, all, requested)
		found = len(damaged) > 0
		if found {
			err = errors.Join(err, d.removeSnapshots(ctx, runtime, images, withDescendants(damaged, all)))
		}
		d.lastLayerCheckSucceeded = err == nil
		return err
	})
	if err != nil {
		return found, fmt.Errorf("check the unpacked images: %w", err)
	}
	return found, nil
}

// checkLayers verifies the requested layers and all layers without syncedLabel. It returns the corrupt ones, and syncs
// and labels the intact ones.
func (d *Daemon) checkLayers(
	ctx context.Context, all []snapshot, requested map[string]bool,
) (damaged []snapshot, err error) {
	var errs []error
	toLabel := map[snapshot]layerStats{}
	for _, s := range all {
		if !s.isLayer() || (s.isSynced() && !requested[s.Name]) {
			continue
		}

		intact := false
		stats, err := s.scanFiles(ctx)
		if err == nil {
			intact, err = s.isIntact(ctx, stats)
		}

		// A layer whose files are missing counts as damaged. A layer that containerd has just deleted is skipped.
		switch {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			errs = append(errs, ignoreNotFound(err))
		case !intact:
			damaged = append(damaged, s)
			errs = append(errs, s.setSyncedLabel(ctx, "")) // unlabeled layers are rechecked, in case the removal fails
		case !s.isSynced():
			toLabel[s] = stats
		}
	}
	return damaged, errors.Join(append(errs, d.syncAndLabel(ctx, toLabel))...)
}

// layersOf returns the names of all layers of the images in refs.
func layersOf(ctx context.Context, images ImageService, refs []string, all []snapshot) (map[string]bool, error) {
	parents := map[string]string{}
	names := map[string]bool{}
	for _, s := range all {
		parents[s.Name] = s.Parent
	}

	for _, ref := range refs {
		name, err := topLayer(ctx, images, ref)
		if err != nil {
			return nil, err
		}
		for ; name != ""; name = parents[name] {
			names[name] = true
		}
	}
	return names, nil
}

// topLayer returns the name of the last layer of an image, or "" if containerd does not have the image.
func topLayer(ctx context.Context, images ImageService, ref string) (string, error) {
	response, err := images.ImageStatus(ctx, &cri.ImageSpec{Image: ref}, true)
	if err != nil || response.Image == nil {
		return "", err
	}

	var info struct {
		ChainID string `json:"chainID"`
	}
	if err := json.Unmarshal([]byte(response.Info["info"]), &info); err != nil {
		return "", fmt.Errorf("read the layers of %s: %w", ref, err)
	}
	return info.ChainID, nil
}

// withDescendants returns roots and all snapshots built on them, with children before their parents.
func withDescendants(roots, all []snapshot) (ordered []snapshot) {
	seen := map[snapshot]bool{}
	var visit func(snapshot)
	visit = func(s snapshot) {
		if seen[s] {
			return
		}
		seen[s] = true
		for _, child := range all {
			if child.Parent == s.Name && child.snapshotter == s.snapshotter {
				visit(child)
			}
		}
		ordered = append(ordered, s)
	}

	for _, s := range roots {
		visit(s)
	}
	return ordered
}

// removeSnapshots removes snapshots in the given order, along with the images, containers and sandboxes that use them.
// The images are removed first, so that no new container can use them.
func (d *Daemon) removeSnapshots(ctx context.Context, runtime internalapi.RuntimeService, images ImageService,
	ordered []snapshot) error {
	isToRemove := func(name string) bool {
		return slices.ContainsFunc(ordered, func(s snapshot) bool { return s.Name == name })
	}

	present, err := images.ListImages(ctx, nil)
	errs := []error{err}
	for _, image := range present {
		top, err := topLayer(ctx, images, image.Id)
		if isToRemove(top) {
			d.cfg.Log.Warn("an unpacked image is damaged, as by a power cut; removing it to unpack it again",
				"image", slices.Concat(image.RepoTags, image.RepoDigests))
			err = images.RemoveImage(ctx, &cri.ImageSpec{Image: image.Id})
		}
		errs = append(errs, err)
	}

	if err := errors.Join(errs...); err != nil {
		return err // keep the layers: an image that stays listed without them would never be pulled again
	}

	// A writable snapshot has the ID of its container or sandbox as its name.
	containers, err := runtime.ListContainers(ctx, nil)
	errs = append(errs, err)
	for _, c := range containers {
		if isToRemove(c.Id) {
			errs = append(errs, runtime.RemoveContainer(ctx, c.Id))
		}
	}

	sandboxes, err := runtime.ListPodSandbox(ctx, nil)
	errs = append(errs, err)
	for _, s := range sandboxes {
		if isToRemove(s.Id) {
			errs = append(errs, runtime.StopPodSandbox(ctx, s.Id), runtime.RemovePodSandbox(ctx, s.Id))
		}
	}

	for _, s := range ordered {
		errs = append(errs, s.remove(ctx, s.Name))
	}
	return errors.Join(errs...)
}

// repairAfterPowerLoss removes CNI results, blob records and images that a power loss has corrupted. Errors are only
// logged, because unaffected pods can still run.
func (d *Daemon) repairAfterPowerLoss(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout) // after a timeout, the next RemoveCorruptImages checks the rest
	defer cancel()

	resultsErr := d.removeCorruptCNIResults(ctx)
	blobsErr := d.removeMissingBlobRecords(ctx)
	_, err := d.RemoveCorruptImages(ctx, nil)
	if err := errors.Join(resultsErr, blobsErr, err); err != nil {
		d.cfg.Log.Warn("looking for the damage of a power cut failed", "error", err)
	}
}

// removeCorruptCNIResults deletes the files in which libcni caches the CNI results of this instance's sandboxes, if
// they are not valid JSON. A power loss can leave such a file empty, and libcni then cannot tear down the sandbox.
func (d *Daemon) removeCorruptCNIResults(ctx context.Context) error {
	runtime, images, err := d.ConnectCRI(ctx)
	if err != nil {
		return err
	}
	defer runtime.Close(ctx)
	defer images.Close(ctx)

	sandboxes, err := runtime.ListPodSandbox(ctx, nil)
	errs := []error{err}
	for _, s := range sandboxes {
		for _, file := range glob(cniResultsDir, "*-"+s.Id+"-*") { // files are named NETWORK-SANDBOXID-INTERFACE
			if data, err := os.ReadFile(file); err == nil && !json.Valid(data) {
				errs = append(errs, os.Remove(file))
			}
		}
	}
	return errors.Join(errs...)
}
