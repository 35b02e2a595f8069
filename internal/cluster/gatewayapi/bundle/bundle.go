// Package bundle packs the CRDs of the Gateway API at build time, and embeds them in the binary. The repository has no
// copy of them, so they always match the types of the module in go.mod.
package bundle

import (
	"bytes"
	"compress/gzip"
	"embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"sigs.k8s.io/yaml"

	"minato/internal/model"
)

const module = "sigs.k8s.io/gateway-api"

//go:embed data
var data embed.FS

// Embedded returns the result of Pack that the build has embedded. It is nil after a plain `go build`.
func Embedded() []byte {
	packed, _ := data.ReadFile("data/crds.json.gz") // the only error is that the file is missing
	return packed
}

// ChannelDir downloads the Gateway API module, and returns the directory of a release channel's CRDs in Go's module
// cache. The channel is "standard" or "experimental".
func ChannelDir(channel string) (string, error) { return channelDir(module, channel) }

// PreviousChannelDir is like ChannelDir for the previous minor version of the Gateway API, which minato also supports.
func PreviousChannelDir(channel string) (string, error) { return channelDir(module+"@v1.6.3", channel) }

func channelDir(query, channel string) (string, error) {
	if _, err := runGo("mod", "download", query); err != nil {
		return "", err
	}
	out, err := runGo("list", "-m", "-f", "{{.Dir}}", query)
	if err != nil {
		return "", err
	}
	return filepath.Join(strings.TrimSpace(string(out)), "config", "crd", channel), nil
}

// runGo runs a go command that locates the Gateway API module, and returns its output.
func runGo(args ...string) ([]byte, error) {
	cmd := exec.Command("go", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("find the module %s: %w", module, err)
	}
	return out, nil
}

// Pack returns the CRDs in dir as a compressed stream of JSON objects. It leaves out upstream's admission
// policy, which would forbid users to install an older version.
func Pack(dir string) ([]byte, error) {
	files, _ := filepath.Glob(filepath.Join(dir, model.GatewayGroup+"_*.yaml"))
	var objects []byte
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		object, err := yaml.YAMLToJSON(text)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
		if bytes.Contains(object, []byte(`"kind":"CustomResourceDefinition"`)) {
			objects = append(objects, object...)
		}
	}

	if len(objects) == 0 {
		return nil, fmt.Errorf("%s has no CRDs of %s", dir, model.GatewayGroup)
	}

	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	w.Write(objects) // Close returns the error too
	err := w.Close()
	return packed.Bytes(), err
}
