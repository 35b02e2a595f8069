package images

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/google/go-containerregistry/pkg/v1/types"
)

// maxManifestSize is the size limit for a pushed manifest, in bytes. Registries should accept at least this much (OCI
// distribution-spec, "Pushing Manifests").
const maxManifestSize = 4 << 20

// Registry is an OCI registry that supports pull and push (OCI distribution-spec). It keeps its images in Store, under
// names that start with Host. It has no authentication, so it must be reachable only from this machine.
type Registry struct {
	Store  *Store
	Host   string                       // the address that clients use, such as localhost:5001
	OnPush func(context.Context, Image) // called after a tag has been pushed
}

// ServeHTTP serves the registry API. To keep web pages from reaching it through a user's browser, it rejects
// cross-origin writes, and any Host other than localhost or an IP address (DNS rebinding).
func (rg *Registry) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	host := (&url.URL{Host: r.Host}).Hostname()
	if host != "localhost" && net.ParseIP(host) == nil {
		http.Error(w, "this registry is "+rg.Host, http.StatusMisdirectedRequest)
		return
	}
	if err := new(http.CrossOriginProtection).Check(r); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}

	if err := rg.routeRequest(w, r); err != nil {
		rg.Store.writeError(w, r, err)
	}
}

// routeRequest dispatches a request by its path and method.
func (rg *Registry) routeRequest(w http.ResponseWriter, r *http.Request) error {
	target := parseTarget(r.URL.Path)
	switch {
	case target.resource == resourceUpload && target.reference == "" && r.Method == http.MethodPost:
		return rg.startUpload(w, r, target)
	case target.resource == resourceUpload:
		return rg.continueUpload(w, r, target)
	case target.resource == resourceManifest && r.Method == http.MethodPut:
		return rg.receiveManifest(w, r, target)
	case target.resource == resourceTags && target.reference == "list" && r.Method == http.MethodGet:
		return rg.serveTags(w, r, target)
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		return rg.Store.servePull(w, r, rg.Host)
	}
	return fmt.Errorf("%w: %s %s", errUnsupported, r.Method, r.URL.Path)
}

// startUpload begins an upload, unless the client asks to mount a blob that exists. All repositories share their blobs.
func (rg *Registry) startUpload(w http.ResponseWriter, r *http.Request, target requestTarget) (err error) {
	mount := r.URL.Query().Get("mount")
	if blob, err := rg.Store.openBlob(mount); err == nil {
		blob.Close()
		writeBlobCreated(w, target, mount)
		return nil
	}

	if target.reference, err = rg.Store.newUpload(); err != nil {
		return err
	}
	return rg.receiveChunk(w, r, target)
}

// continueUpload handles requests for an existing upload: status (GET), cancellation (DELETE) and data (PATCH, PUT).
func (rg *Registry) continueUpload(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	_, size, err := rg.Store.findUpload(target.reference)
	if err != nil {
		return err
	}

	switch r.Method {
	case http.MethodGet:
		setUploadHeaders(w, target, size)
		w.WriteHeader(http.StatusNoContent)
		return nil

	case http.MethodDelete:
		if err := rg.Store.cancelUpload(target.reference); err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil

	case http.MethodPatch, http.MethodPut:
		// A chunk must start exactly where the upload ends.
		chunkRange := r.Header.Get("Content-Range")
		if chunkRange != "" && !strings.HasPrefix(chunkRange, strconv.FormatInt(size, 10)+"-") {
			setUploadHeaders(w, target, size)
			return fmt.Errorf("%w: the next chunk begins at byte %d", errChunkOutOfOrder, size)
		}
		return rg.receiveChunk(w, r, target)
	}
	return fmt.Errorf("%w: %s %s", errUnsupported, r.Method, r.URL.Path)
}

// receiveChunk appends the request body to an upload. A PUT, or any request with a digest parameter, completes the
// upload.
func (rg *Registry) receiveChunk(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	size, err := rg.Store.appendUpload(target.reference, r.Body)
	if err != nil {
		return err
	}

	digest := r.URL.Query().Get("digest")
	if digest == "" && r.Method != http.MethodPut {
		setUploadHeaders(w, target, size)
		w.WriteHeader(http.StatusAccepted)
		return nil
	}

	if err := rg.Store.finishUpload(r.Context(), target.reference, digest); err != nil {
		return err
	}

	writeBlobCreated(w, target, digest)
	return nil
}

func setUploadHeaders(w http.ResponseWriter, target requestTarget, size int64) {
	w.Header().Set("Location", "/v2/"+target.repository+"/blobs/uploads/"+target.reference)
	w.Header().Set("Docker-Upload-UUID", target.reference)
	w.Header().Set("Range", fmt.Sprintf("0-%d", max(size-1, 0)))
}

func writeBlobCreated(w http.ResponseWriter, target requestTarget, digest string) {
	w.Header().Set("Location", "/v2/"+target.repository+"/blobs/"+digest)
	w.Header().Set("Docker-Content-Digest", digest)
	w.WriteHeader(http.StatusCreated)
}

// receiveManifest stores a pushed manifest under its tag or digest. Its layers must have been pushed already.
func (rg *Registry) receiveManifest(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	manifest, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxManifestSize))
	if err != nil {
		return fmt.Errorf("%w: %w", errManifestInvalid, err)
	}

	isTag := !strings.Contains(target.reference, ":")
	separator := "@"
	if isTag {
		separator = ":"
	}

	ref, err := NormalizeRef(rg.Host + "/" + target.repository + separator + target.reference)
	if err != nil {
		return fmt.Errorf("%w: %w", errNameInvalid, err)
	}

	mediaType, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	image, err := rg.Store.addPushedImage(r.Context(), ref, manifest, types.MediaType(mediaType))
	if err != nil {
		return err
	}
	if isTag {
		rg.OnPush(r.Context(), image)
	}

	w.Header().Set("Location", r.URL.Path)
	w.Header().Set("Docker-Content-Digest", image.Digest)
	w.WriteHeader(http.StatusCreated)
	return nil
}

// serveTags lists the tags of a repository in sorted order. It supports pagination with the query parameters "last" and
// "n".
func (rg *Registry) serveTags(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	images, err := rg.Store.List()
	if err != nil {
		return err
	}

	repository := rg.Host + "/" + target.repository
	query := r.URL.Query()
	tags := []string{}
	exists := false
	for _, image := range images {
		tag, hasTag := strings.CutPrefix(image.Ref, repository+":")
		if hasTag || strings.HasPrefix(image.Ref, repository+"@") {
			exists = true
		}
		if hasTag && tag > query.Get("last") {
			tags = append(tags, tag)
		}
	}

	if !exists {
		return fmt.Errorf("%w: %s", errNameUnknown, target.repository)
	}
	if n, err := strconv.Atoi(query.Get("n")); err == nil && n >= 0 {
		tags = tags[:min(n, len(tags))]
	}

	type tagList struct {
		Name string   `json:"name"`
		Tags []string `json:"tags"`
	}
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(tagList{Name: target.repository, Tags: tags})
}
