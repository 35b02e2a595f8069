package fakeapi

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"minato/test/kit/testenv"
)

const kubeconfigFormat = `apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: %q}}]
users: [{name: u}]
contexts: [{name: c, context: {cluster: c, user: u}}]
current-context: c
`

// WriteKubeconfig returns a kubeconfig without credentials for the API at a URL. Every user may read it, because DNS
// and Ingress pods do not run as root.
func WriteKubeconfig(t testing.TB, url string) string {
	t.Helper()
	file := filepath.Join(testenv.PublicTempDir(t), "kubeconfig")
	if err := os.WriteFile(file, fmt.Appendf(nil, kubeconfigFormat, url), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}
