//go:build linux

package server

import (
	"io"
	"net/http"
	"os"
	"strings"
)

// serveLogDir serves /logs/, where an upstream kubelet exposes /var/log. Here it contains only the directory "pods",
// which holds the logs of all containers.
func (s Server) serveLogDir(w http.ResponseWriter, r *http.Request) {
	const pods = "/logs/pods/"
	switch {
	case r.URL.Query().Has("query"):
		http.Error(w, "minato writes the messages of all its components to one log, which nodes do not serve",
			http.StatusBadRequest)
	case strings.HasPrefix(r.URL.Path, pods):
		http.StripPrefix(pods, http.FileServer(rootedDir(s.LogDir))).ServeHTTP(w, r)
	case r.URL.Path == "/logs/":
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		// An error means that the client has disconnected.
		io.WriteString(w, "<pre>\n<a href=\"pods/\">pods/</a>\n</pre>\n")
	default:
		http.NotFound(w, r)
	}
}

// rootedDir is an http.FileSystem that does not follow symbolic links out of its directory, because pods may be able to
// create such links.
type rootedDir string

func (dir rootedDir) Open(name string) (http.File, error) {
	return os.OpenInRoot(string(dir), "."+name) // http.FileServer passes a clean name that starts with a slash
}
