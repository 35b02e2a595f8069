package kubeconfig

import (
	"fmt"

	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
)

// Export returns a kubeconfig that contains only the named context of file, with its API server URL set to server.
func Export(file, name, server string) ([]byte, error) {
	config, err := clientcmd.LoadFromFile(file)
	if err == nil {
		config.CurrentContext = name
		err = api.MinifyConfig(config)
	}
	if err != nil {
		return nil, fmt.Errorf("read the cluster's kubeconfig: %w", err)
	}

	for _, cluster := range config.Clusters {
		cluster.Server = server
	}
	return clientcmd.Write(*config)
}
