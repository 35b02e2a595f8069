package source

import (
	"maps"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// The ConfigMaps of CoreDNS: the one of kubeadm, and the one that several distributions add.
const (
	DNSConfigNamespace  = "kube-system"
	DNSConfigName       = "coredns"
	DNSConfigCustomName = "coredns-custom"
)

// RKE2DNSConfigName is RKE2's name for DNSConfigName. Commands look there too, but minato's own DNS does not.
const RKE2DNSConfigName = "rke2-coredns-rke2-coredns"

var (
	mainDNSConfig   = model.ObjectName{Namespace: DNSConfigNamespace, Name: DNSConfigName}
	customDNSConfig = model.ObjectName{Namespace: DNSConfigNamespace, Name: DNSConfigCustomName}
)

// DNSConfigMap is one of the ConfigMaps of CoreDNS.
type DNSConfigMap struct {
	name model.ObjectName
	data map[string]string
}

func (c *DNSConfigMap) objectName() model.ObjectName { return c.name }

// ConvertDNSConfigMap converts a ConfigMap of CoreDNS; ok is false for any other. It is pure.
func ConvertDNSConfigMap(configMap *corev1.ConfigMap) (c *DNSConfigMap, ok bool) {
	if configMap.Namespace != DNSConfigNamespace || (configMap.Name != DNSConfigName && configMap.Name != DNSConfigCustomName) {
		return nil, false
	}
	return &DNSConfigMap{model.NameOf(configMap), ConfigMapFiles(configMap)}, true
}

// ConfigMapFiles returns the files that a volume with a ConfigMap has. kubectl puts a file that is not UTF-8 into
// binaryData, even if only a comment is in another encoding. The caller must not change the result.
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

// mergeDNSConfig joins the ConfigMaps, which are nil if there are none. Without any file there is no configuration.
func mergeDNSConfig(main, custom *DNSConfigMap) *model.DNSConfig {
	config := &model.DNSConfig{Custom: map[string]string{}, ConfigMaps: map[string]string{}}
	if main != nil {
		config.Corefile = main.data["Corefile"]
	}

	for _, configMap := range []*DNSConfigMap{main, custom} {
		if configMap == nil {
			continue
		}
		for file, text := range configMap.data { // such as NodeHosts of k3s
			config.Custom[file], config.ConfigMaps[file] = text, configMap.name.Name
		}
	}

	delete(config.Custom, "Corefile")
	delete(config.ConfigMaps, "Corefile")
	if config.Corefile == "" && len(config.Custom) == 0 {
		return nil
	}
	if main == nil { // Events about the configuration as a whole need a ConfigMap that exists
		config.ConfigMaps["Corefile"] = custom.name.Name
	}
	return config
}
