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

// maxManifestSize is the largest manifest, in bytes. Registries accept at least this much (OCI distribution-spec, "Pushing
// Manifests").
const maxManifestSize = 4 << 20

// Registry is an OCI registry (OCI distribution-spec, pull and push). Its images are in the store of the instance, with
// names that start with Host. The registry has no users and no passwords, so only this machine may reach it.
type Registry struct {
	Store  *Store
	Host   string                       // the address that clients use, such as localhost:5001
	OnPush func(context.Context, Image) // called when a tag has got an image
}

// ServeHTTP refuses requests that a web page makes through the browser of a user: those from another origin, and those
// to the page's own name, which can mean this machine (DNS rebinding).
func (g *Registry) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if host := (&url.URL{Host: r.Host}).Hostname(); host != "localhost" && net.ParseIP(host) == nil {
		http.Error(w, "this registry is "+g.Host, http.StatusMisdirectedRequest)
		return
	}
	if err := new(http.CrossOriginProtection).Check(r); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	if err := g.routeRequest(w, r); err != nil {
		g.Store.writeError(w, r, err)
	}
}

func (g *Registry) routeRequest(w http.ResponseWriter, r *http.Request) error {
	target := parseTarget(r.URL.Path)
	switch {
	case target.resource == resourceUpload && target.reference == "" && r.Method == http.MethodPost:
		return g.startUpload(w, r, target)
	case target.resource == resourceUpload:
		return g.continueUpload(w, r, target)
	case target.resource == resourceManifest && r.Method == http.MethodPut:
		return g.receiveManifest(w, r, target)
	case target.resource == resourceTags && target.reference == "list" && r.Method == http.MethodGet:
		return g.serveTags(w, r, target)
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		return g.Store.servePull(w, r, g.Host)
	}
	return fmt.Errorf("%w: %s %s", errUnsupported, r.Method, r.URL.Path)
}

// startUpload begins an upload, unless the client asks to mount a blob that exists. All repositories share their blobs.
func (g *Registry) startUpload(w http.ResponseWriter, r *http.Request, target requestTarget) (err error) {
	mount := r.URL.Query().Get("mount")
	if blob, err := g.Store.openBlob(mount); err == nil {
		blob.Close()
		writeBlobCreated(w, target, mount)
		return nil
	}

	if target.reference, err = g.Store.newUpload(); err != nil {
		return err
	}
	return g.receiveChunk(w, r, target)
}

func (g *Registry) continueUpload(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	_, size, err := g.Store.findUpload(target.reference)
	if err != nil {
		return err
	}

	switch r.Method {
	case http.MethodGet:
		setUploadHeaders(w, target, size)
		w.WriteHeader(http.StatusNoContent)
		return nil

	case http.MethodDelete:
		if err := g.Store.cancelUpload(target.reference); err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil

	case http.MethodPatch, http.MethodPut:
		chunkRange := r.Header.Get("Content-Range")
		if chunkRange != "" && !strings.HasPrefix(chunkRange, strconv.FormatInt(size, 10)+"-") {
			setUploadHeaders(w, target, size)
			return fmt.Errorf("%w: the next chunk begins at byte %d", errChunkOutOfOrder, size)
		}
		return g.receiveChunk(w, r, target)
	}
	return fmt.Errorf("%w: %s %s", errUnsupported, r.Method, r.URL.Path)
}

// receiveChunk adds the body of a request to an upload. A PUT, or a request with a digest, makes the upload a blob.
func (g *Registry) receiveChunk(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	size, err := g.Store.appendUpload(target.reference, r.Body)
	if err != nil {
		return err
	}

	digest := r.URL.Query().Get("digest")
	if digest == "" && r.Method != http.MethodPut {
		setUploadHeaders(w, target, size)
		w.WriteHeader(http.StatusAccepted)
		return nil
	}

	if err := g.Store.finishUpload(r.Context(), target.reference, digest); err != nil {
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

// receiveManifest gives an image its name. The layers must have arrived before.
func (g *Registry) receiveManifest(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	manifest, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxManifestSize))
	if err != nil {
		return fmt.Errorf("%w: %w", errManifestInvalid, err)
	}

	isTag := !strings.Contains(target.reference, ":")
	separator := "@"
	if isTag {
		separator = ":"
	}

	ref, err := NormalizeRef(g.Host + "/" + target.repository + separator + target.reference)
	if err != nil {
		return fmt.Errorf("%w: %w", errNameInvalid, err)
	}

	mediaType, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	image, err := g.Store.addPushedImage(r.Context(), ref, manifest, types.MediaType(mediaType))
	if err != nil {
		return err
	}
	if isTag {
		g.OnPush(r.Context(), image)
	}

	w.Header().Set("Location", r.URL.Path)
	w.Header().Set("Docker-Content-Digest", image.Digest)
	w.WriteHeader(http.StatusCreated)
	return nil
}

// serveTags lists the tags of a repository in order: those after the query parameter last, and at most n of them.
func (g *Registry) serveTags(w http.ResponseWriter, r *http.Request, target requestTarget) error {
	images, err := g.Store.List()
	if err != nil {
		return err
	}

	repository := g.Host + "/" + target.repository
	query := r.URL.Query()
	tags := []string{}
	exists := false
	for _, image := range images {
		tag, ok := strings.CutPrefix(image.Ref, repository+":")
		exists = exists || ok || strings.HasPrefix(image.Ref, repository+"@")
		if ok && tag > query.Get("last") {
			tags = append(tags, tag)
		}
	}

	if !exists {
		return fmt.Errorf("%w: %s", errNameUnknown, target.repository)
	}
	if n, err := strconv.Atoi(query.Get("n")); err == nil && n >= 0 {
		tags = tags[:min(n, len(tags))]
	}

	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(struct {
		Name string   `json:"name"`
		Tags []string `json:"tags"`
	}{target.repository, tags})
}
