package images

import (
	"encoding/json"
	"errors"
	"net/http"
	"regexp"
)

// The resource types in request paths, as defined by the OCI distribution spec.
const (
	resourceManifest = "manifests"
	resourceBlob     = "blobs"
	resourceUpload   = "blobs/uploads"
	resourceTags     = "tags"
)

// requestTarget is a parsed request path of the form /v2/REPOSITORY/RESOURCE/REFERENCE.
type requestTarget struct {
	repository string
	resource   string // empty if the path does not have this form
	reference  string // a tag, a digest, or the id of an upload
}

var targetPathPattern = regexp.MustCompile(`^/v2/(.+)/(manifests|blobs|blobs/uploads|tags)/([^/]*)$`)

func parseTarget(path string) requestTarget {
	match := targetPathPattern.FindStringSubmatch(path)
	if match == nil {
		return requestTarget{}
	}
	return requestTarget{repository: match[1], resource: match[2], reference: match[3]}
}

// protocolError is an error with an HTTP status and an OCI distribution spec error code, which clients act on.
type protocolError struct {
	status  int
	code    string
	message string
}

func (e protocolError) Error() string { return e.message }

var (
	errBlobUnknown         = protocolError{http.StatusNotFound, "BLOB_UNKNOWN", "unknown blob"}
	errUploadUnknown       = protocolError{http.StatusNotFound, "BLOB_UPLOAD_UNKNOWN", "unknown upload"}
	errManifestUnknown     = protocolError{http.StatusNotFound, "MANIFEST_UNKNOWN", "unknown image"}
	errNameUnknown         = protocolError{http.StatusNotFound, "NAME_UNKNOWN", "unknown repository"}
	errPathUnknown         = protocolError{http.StatusNotFound, "UNSUPPORTED", "unknown path"}
	errUnsupported         = protocolError{http.StatusBadRequest, "UNSUPPORTED", "unsupported request"}
	errDigestInvalid       = protocolError{http.StatusBadRequest, "DIGEST_INVALID", "invalid digest"}
	errNameInvalid         = protocolError{http.StatusBadRequest, "NAME_INVALID", "invalid name"}
	errManifestInvalid     = protocolError{http.StatusBadRequest, "MANIFEST_INVALID", "invalid manifest"}
	errManifestBlobUnknown = protocolError{http.StatusBadRequest, "MANIFEST_BLOB_UNKNOWN", "a blob was not pushed"}
	errChunkOutOfOrder     = protocolError{http.StatusRequestedRangeNotSatisfiable, "BLOB_UPLOAD_INVALID", "wrong range"}
)

// writeError sends err in the JSON format of the OCI distribution spec. Any error other than a protocolError is logged
// and sent with status 500.
func (s *Store) writeError(w http.ResponseWriter, r *http.Request, err error) {
	protocolErr, ok := errors.AsType[protocolError](err)
	if !ok {
		s.log.Error("serving a request for an image failed", "method", r.Method, "path", r.URL.Path, "error", err)
		protocolErr = protocolError{status: http.StatusInternalServerError, code: "UNKNOWN"}
	}

	type entry struct {
		Code    string `json:"code"`
		Message string `json:"message"`
	}
	body := map[string][]entry{"errors": {{Code: protocolErr.code, Message: err.Error()}}}

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(protocolErr.status)
	_ = json.NewEncoder(w).Encode(body) // the client may have disconnected
}
