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
func ConvertDNSConfigMap(o *corev1.ConfigMap) (c *DNSConfigMap, ok bool) {
	if o.Namespace != DNSConfigNamespace || (o.Name != DNSConfigName && o.Name != DNSConfigCustomName) {
		return nil, false
	}
	return &DNSConfigMap{model.NameOf(o), ConfigMapFiles(o)}, true
}

// ConfigMapFiles returns the files that a volume with a ConfigMap has. kubectl puts a file that is not UTF-8 into
// binaryData, even if only a comment is in another encoding. The caller must not change the result.
func ConfigMapFiles(o *corev1.ConfigMap) map[string]string {
	if len(o.BinaryData) == 0 {
		return o.Data
	}
	all := map[string]string{}
	maps.Copy(all, o.Data)
	for name, content := range o.BinaryData {
		all[name] = string(content)
	}
	return all
}

// dnsConfig joins the ConfigMaps, which are nil if there are none. Without any file there is no configuration.
func dnsConfig(main, custom *DNSConfigMap) *model.DNSConfig {
	c := &model.DNSConfig{Custom: map[string]string{}, ConfigMaps: map[string]string{}}
	if main != nil {
		c.Corefile = main.data["Corefile"]
	}

	for _, m := range []*DNSConfigMap{main, custom} {
		if m == nil {
			continue
		}
		for file, text := range m.data { // such as NodeHosts of k3s
			c.Custom[file], c.ConfigMaps[file] = text, m.name.Name
		}
	}

	delete(c.Custom, "Corefile")
	delete(c.ConfigMaps, "Corefile")
	if c.Corefile == "" && len(c.Custom) == 0 {
		return nil
	}
	if main == nil { // Events about the configuration as a whole need a ConfigMap that exists
		c.ConfigMaps["Corefile"] = custom.name.Name
	}
	return c
}
