// Package kubeconfig adds a cluster to a user's kubeconfig, and removes it again. Other clusters in the file stay.
package kubeconfig

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
)

// Merge copies the cluster, user and context from the kubeconfig source into file, under the given name, and makes that
// context the current one. If file already has a context of this name, its namespace is kept. A new file and new
// directories are owned by uid and gid.
func Merge(file, name string, source []byte, uid, gid int) error {
	sourceConfig, err := clientcmd.Load(source)
	if err != nil {
		return fmt.Errorf("read the cluster's kubeconfig: %w", err)
	}

	config, existed, err := loadConfig(file)
	if err != nil {
		return err
	}

	context, ok := sourceConfig.Contexts[sourceConfig.CurrentContext]
	if !ok {
		return errors.New("the cluster's kubeconfig has no current context")
	}

	namespace := context.Namespace
	if old := config.Contexts[name]; old != nil {
		namespace = old.Namespace
	}

	config.Clusters[name] = sourceConfig.Clusters[context.Cluster]
	config.AuthInfos[name] = sourceConfig.AuthInfos[context.AuthInfo]
	config.Contexts[name] = &api.Context{Cluster: name, AuthInfo: name, Namespace: namespace}
	config.CurrentContext = name

	// Note which paths are missing before writing, so that only those change their owner.
	var created []string
	if !existed {
		created = pathsToCreate(file)
	}
	if err := writeConfig(file, config); err != nil {
		return err
	}

	for _, path := range created {
		if err := os.Chown(path, uid, gid); err != nil {
			return fmt.Errorf("give the kubeconfig to its user: %w", err)
		}
	}
	return nil
}

// pathsToCreate returns a missing file and its missing parent directories, innermost first.
func pathsToCreate(file string) []string {
	var paths []string
	for path := file; ; path = filepath.Dir(path) {
		paths = append(paths, path)
		parent := filepath.Dir(path)
		if _, err := os.Stat(parent); !errors.Is(err, fs.ErrNotExist) || parent == path {
			return paths
		}
	}
}

// Remove removes the cluster, user and context with the given name from the file, and deletes the file if nothing is
// left. A missing file or cluster is not an error.
func Remove(file, name string) error {
	config, existed, err := loadConfig(file)
	if err != nil || !existed {
		return err
	}
	if config.Contexts[name] == nil && config.Clusters[name] == nil {
		return nil
	}

	delete(config.Clusters, name)
	delete(config.AuthInfos, name)
	delete(config.Contexts, name)
	if config.CurrentContext == name {
		config.CurrentContext = ""
	}

	if len(config.Contexts)+len(config.Clusters)+len(config.AuthInfos) == 0 {
		if err := os.Remove(file); err != nil {
			return fmt.Errorf("remove the empty kubeconfig: %w", err)
		}
		return nil
	}
	return writeConfig(file, config)
}

// loadConfig reads a kubeconfig. It returns an empty one if the file does not exist.
func loadConfig(file string) (config *api.Config, existed bool, err error) {
	config, err = clientcmd.LoadFromFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return api.NewConfig(), false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("read the kubeconfig %s: %w; repair it, or choose another file with --kubeconfig",
			file, err)
	}
	return config, true, nil
}

// writeConfig saves a kubeconfig. The file contains the administrator's key, so it removes all permissions for group
// and others.
func writeConfig(file string, config *api.Config) error {
	data, err := clientcmd.Write(*config)
	if err == nil {
		err = replaceFile(file, data, 0o700)
	}
	if err != nil {
		return fmt.Errorf("write the kubeconfig %s: %w", file, err)
	}
	return nil
}
