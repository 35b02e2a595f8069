package source

import (
	"maps"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// The names of the CoreDNS ConfigMaps. kubeadm creates "coredns", and several distributions add "coredns-custom".
const (
	DNSConfigNamespace  = "kube-system"
	DNSConfigName       = "coredns"
	DNSConfigCustomName = "coredns-custom"
)

// RKE2DNSConfigName is the name of the CoreDNS ConfigMap in RKE2. The CLI commands read it too, but minato's DNS server
// does not.
const RKE2DNSConfigName = "rke2-coredns-rke2-coredns"

var (
	mainDNSConfig   = model.ObjectName{Namespace: DNSConfigNamespace, Name: DNSConfigName}
	customDNSConfig = model.ObjectName{Namespace: DNSConfigNamespace, Name: DNSConfigCustomName}
)

// DNSConfigMap holds the files of one CoreDNS ConfigMap.
type DNSConfigMap struct {
	name model.ObjectName
	data map[string]string
}

func (c *DNSConfigMap) objectName() model.ObjectName { return c.name }

// ConvertDNSConfigMap converts a CoreDNS ConfigMap. ok is false for any other ConfigMap. It is pure.
func ConvertDNSConfigMap(configMap *corev1.ConfigMap) (c *DNSConfigMap, ok bool) {
	name := model.NameOf(configMap)
	if name != mainDNSConfig && name != customDNSConfig {
		return nil, false
	}
	return &DNSConfigMap{name: name, data: ConfigMapFiles(configMap)}, true
}

// ConfigMapFiles returns the files that a pod sees when it mounts a ConfigMap. They include binaryData, because kubectl
// stores a file there if any part of it, even a comment, is not UTF-8. The caller must not modify the result.
func ConfigMapFiles(configMap *corev1.ConfigMap) map[string]string {
	if len(configMap.BinaryData) == 0 {
		return configMap.Data
	}

	files := map[string]string{}
	maps.Copy(files, configMap.Data)
	for name, content := range configMap.BinaryData {
		files[name] = string(content)
	}
	return files
}

// mergeDNSConfig combines the two CoreDNS ConfigMaps, either of which may be nil. It returns nil if they contain no
// files.
func mergeDNSConfig(main, custom *DNSConfigMap) *model.DNSConfig {
	config := &model.DNSConfig{CustomFiles: map[string]string{}, ConfigMaps: map[string]string{}}
	if main != nil {
		config.Corefile = main.data["Corefile"]
	}

	for _, configMap := range []*DNSConfigMap{main, custom} {
		if configMap == nil {
			continue
		}
		for file, text := range configMap.data { // includes extra files, such as NodeHosts in k3s
			config.CustomFiles[file] = text
			config.ConfigMaps[file] = configMap.name.Name
		}
	}
	// The Corefile has its own field, and is read only from the main ConfigMap.
	delete(config.CustomFiles, "Corefile")
	delete(config.ConfigMaps, "Corefile")

	if config.Corefile == "" && len(config.CustomFiles) == 0 {
		return nil
	}

	// ConfigMaps["Corefile"] names the ConfigMap that receives Events about the whole configuration, so it must exist.
	if main == nil {
		config.ConfigMaps["Corefile"] = custom.name.Name
	}
	return config
}
