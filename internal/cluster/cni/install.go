//go:build linux

package cni

import (
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"minato/internal/cluster/cni/plugin"
)

// embeddedPlugin contains the minato-cni binary, if that was built into the bin directory first. After a plain
// `go build`, it holds only a placeholder, and minato itself acts as the CNI plugin.
//
//go:embed bin
var embeddedPlugin embed.FS

// Install writes the plugin and its configuration atomically, so that a running containerd never reads an incomplete
// file. network is the name of the CNI network, which is also part of the names of the runtime's cache files. socket is
// the path of the control socket.
//
// Without an embedded plugin, Install creates symlinks to the running binary in binDir. That binary's main function
// must then call plugin.Main if plugin.IsPluginName(os.Args[0]).
func Install(binDir, confDir, network, socket string) error {
	for _, dir := range []string{binDir, confDir} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("make folder for CNI: %w", err)
		}
	}

	for _, name := range []string{plugin.Name, plugin.LoopbackName} {
		if err := installPlugin(filepath.Join(binDir, name)); err != nil {
			return fmt.Errorf("install CNI plugin: %w", err)
		}
	}

	conf, err := json.MarshalIndent(map[string]any{
		"cniVersion": Version,
		"name":       network,
		"plugins": []any{map[string]any{
			"type":         plugin.Name,
			"socket":       socket,
			"capabilities": map[string]bool{"io.kubernetes.cri.pod-annotations": true, "portMappings": true},
		}},
	}, "", "  ")
	if err != nil {
		return err
	}

	return replaceAtomically(filepath.Join(confDir, "10-minato.conflist"), func(tmp string) error {
		return os.WriteFile(tmp, append(conf, '\n'), 0o644)
	})
}

// installPlugin writes the embedded plugin to path, or else links path to the running binary.
func installPlugin(path string) error {
	binary, err := embeddedPlugin.ReadFile("bin/" + plugin.Name)
	if errors.Is(err, fs.ErrNotExist) {
		self, err := os.Executable()
		if err != nil {
			return err
		}
		return replaceAtomically(path, func(tmp string) error { return os.Symlink(self, tmp) })
	}
	if err != nil {
		return err
	}
	return replaceAtomically(path, func(tmp string) error { return os.WriteFile(tmp, binary, 0o755) })
}

// replaceAtomically creates or replaces path by renaming a temporary file in the same directory.
func replaceAtomically(path string, write func(tmp string) error) error {
	tmp := path + ".new"
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	if err := write(tmp); err != nil {
		return err
	}
	return os.Rename(tmp, path)
}
