//go:build linux

package server

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLogFolderHasTheLogsOfPodsAlone(t *testing.T) {
	dir := t.TempDir()
	logs := filepath.Join(dir, "logs")
	if err := os.MkdirAll(filepath.Join(logs, "default_web_1", "main"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"secret": "secret", "logs/default_web_1/main/0.log": "hello"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("../secret", filepath.Join(logs, "link")); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]struct {
		code int
		body string
	}{
		"/logs/":                              {200, `<a href="pods/">`},
		"/logs/pods/":                         {200, `<a href="default_web_1/">`},
		"/logs/pods/default_web_1/main/0.log": {200, "hello"},
		"/logs/pods/none":                     {404, ""},
		"/logs/pods/link":                     {500, ""},
		"/logs/pods/../../secret":             {404, ""},
		"/logs/secret":                        {404, ""},
		"/logs/?query=kubelet":                {400, "one log"},
	} {
		w := httptest.NewRecorder()
		Server{LogDir: logs}.serveLogDir(w, httptest.NewRequest("GET", path, nil))
		if w.Code != want.code || !strings.Contains(w.Body.String(), want.body) ||
			strings.Contains(w.Body.String(), "secret") && path != "/logs/pods/" {
			t.Errorf("%s: %d %s, want %d %s", path, w.Code, w.Body, want.code, want.body)
		}
	}
}
