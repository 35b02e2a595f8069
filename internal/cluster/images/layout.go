package images

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// IsOCILayout reports whether dir looks like an OCI image layout, even an incomplete one.
func IsOCILayout(dir string) bool {
	has := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	return has("oci-layout") || (has("index.json") && has("blobs"))
}

// ArchiveOCILayout writes the OCI layout in dir to w, as a tar archive that Load accepts. It follows symbolic links,
// because build tools use them to share blobs.
func ArchiveOCILayout(w io.Writer, dir string) error {
	index, err := readIndexWithNames(dir)
	if err != nil {
		return err
	}

	archive := tar.NewWriter(w)
	if err := addTarEntry(archive, "index.json", int64(len(index)), bytes.NewReader(index)); err != nil {
		return err
	}

	files, err := os.ReadDir(filepath.Join(dir, "blobs", "sha256"))
	if err != nil {
		return err
	}

	for _, file := range files {
		if _, err := v1.NewHash("sha256:" + file.Name()); err != nil {
			continue // not a blob, for example .DS_Store
		}
		if err := addTarFile(archive, dir, "blobs/sha256/"+file.Name()); err != nil {
			return err
		}
	}
	return archive.Close()
}

// bareTagPattern matches a refAnnotation value that is only a tag instead of a full image name. `skopeo copy ...
// oci:DIR:TAG` writes such values.
var bareTagPattern = regexp.MustCompile(`^(latest|v?[0-9][\w.-]*)$`)

// readIndexWithNames returns the index.json of an OCI layout, with missing image names filled in. An image that has
// only a tag, or that is the only image and has no reference at all, is named after the directory.
func readIndexWithNames(dir string) ([]byte, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}

	data, err := os.ReadFile(filepath.Join(dir, "index.json"))
	if err != nil {
		return nil, err
	}

	var index v1.IndexManifest
	if err := json.Unmarshal(data, &index); err != nil {
		return nil, fmt.Errorf("read index.json: %w", err)
	}

	for i, d := range index.Manifests {
		tag := d.Annotations[refAnnotation]
		hasName := d.Annotations[nameAnnotation] != ""
		isSoleUntagged := tag == "" && len(index.Manifests) == 1
		needsName := !hasName && (bareTagPattern.MatchString(tag) || isSoleUntagged)
		if !needsName {
			continue
		}

		ref, err := NormalizeRef(strings.ToLower(filepath.Base(dir)) + ":" + cmp.Or(tag, "latest"))
		if err != nil {
			return nil, fmt.Errorf("the layout does not name its image, so rename the folder to a valid name: %w", err)
		}
		index.Manifests[i].Annotations = map[string]string{nameAnnotation: ref}
	}
	return json.Marshal(index)
}

func addTarFile(archive *tar.Writer, dir, name string) error {
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return err
	}
	return addTarEntry(archive, name, info.Size(), f)
}

func addTarEntry(archive *tar.Writer, name string, size int64, content io.Reader) error {
	if err := archive.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o600}); err != nil {
		return err
	}
	_, err := io.Copy(archive, content)
	return err
}
