package images

import (
	"crypto/subtle"
	"fmt"
	"net/http"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/types"
)

// MirrorHandler serves the store as a read-only OCI registry (OCI distribution-spec, pull). It is meant to be the first
// mirror for every registry; containerd passes the upstream registry in the query parameter "ns". A missing image
// returns 404, and containerd then falls back to the upstream registry.
//
// Images may be private, so the Authorization header of each request must equal authorization.
func (s *Store) MirrorHandler(authorization string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte(authorization)) == 0 {
			http.Error(w, "only containerd may read the images", http.StatusForbidden)
			return
		}
		if err := s.servePull(w, r, r.URL.Query().Get("ns")); err != nil {
			s.writeError(w, r, err)
		}
	})
}

// servePull serves the pull side of the registry API: the version check, manifests and blobs.
func (s *Store) servePull(w http.ResponseWriter, r *http.Request, registry string) error {
	w.Header().Set("Docker-Distribution-API-Version", "registry/2.0")
	if r.URL.Path == "/v2/" {
		w.Write([]byte("{}"))
		return nil
	}

	target := parseTarget(r.URL.Path)
	switch target.resource {
	case resourceBlob:
		return s.serveBlob(w, r, target.reference, "application/octet-stream")
	case resourceManifest:
		return s.serveManifest(w, r, registry, target)
	}
	return fmt.Errorf("%w: %s", errPathUnknown, r.URL.Path)
}

func (s *Store) serveManifest(w http.ResponseWriter, r *http.Request, registry string, target requestTarget) error {
	manifest, err := s.findManifest(registry+"/"+target.repository, target.reference)
	if err != nil {
		return err
	}
	if manifest == nil {
		return fmt.Errorf("%w: %s has no %s", errManifestUnknown, target.repository, target.reference)
	}
	return s.serveBlob(w, r, manifest.Digest.String(), manifest.MediaType)
}

func (s *Store) serveBlob(w http.ResponseWriter, r *http.Request, digest string, mediaType types.MediaType) error {
	f, err := s.openBlob(digest)
	if err != nil {
		return err
	}
	defer f.Close()

	w.Header().Set("Content-Type", string(mediaType))
	w.Header().Set("Docker-Content-Digest", digest)
	w.Header().Set("Etag", `"`+digest+`"`)
	http.ServeContent(w, r, "", time.Time{}, f)
	return nil
}
