package source

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
)

func configMap(namespace, name, key, value string) *corev1.ConfigMap {
	return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Data: map[string]string{key: value}}
}

func TestTheConfigurationOfDNSComesFromTwoConfigMaps(t *testing.T) {
	b := NewBuilder()
	b.Update(func(b *Batch) {
		b.Services.Replace(nil)
		b.EndpointSlices.Replace(nil)
		b.Nodes.Replace(nil)
		b.Namespaces.Replace(nil)
	})
	set := func(o *corev1.ConfigMap) {
		t.Helper()
		c, ok := ConvertDNSConfigMap(o)
		if !ok {
			t.Fatalf("%s/%s was not taken", o.Namespace, o.Name)
		}
		b.Update(func(b *Batch) {
			if o.Name == DNSConfigName {
				b.DNSConfigs.Set(c)
			} else {
				b.CustomDNSConfigs.Set(c)
			}
		})
	}
	if c, ok := ConvertDNSConfigMap(configMap("default", "coredns", "Corefile", ". {}")); ok {
		t.Errorf("one of another namespace was taken: %v", c)
	}
	if b.Current().DNSSynced {
		t.Error("the configuration is known before it was read")
	}
	b.Update(func(b *Batch) { b.DNSConfigs.Replace(nil) })
	if b.Current().DNSSynced {
		t.Error("the configuration is known before coredns-custom was read")
	}
	b.Update(func(b *Batch) { b.CustomDNSConfigs.Replace(nil) })
	if !b.Current().DNSSynced || b.Current().DNS != nil {
		t.Error("that there is no configuration is not known")
	}
	set(configMap("kube-system", "coredns-custom", "a.server", "stub"))
	if c := b.Current().DNS; c == nil || c.CustomFiles["a.server"] != "stub" ||
		c.ConfigMaps["Corefile"] != "coredns-custom" {
		t.Errorf("coredns-custom alone gives %+v", c)
	}
	set(configMap("kube-system", "coredns", "Corefile", "main"))
	first := b.Current()
	if c := first.DNS; c == nil || c.Corefile != "main" || c.CustomFiles["a.server"] != "stub" ||
		c.ConfigMaps["a.server"] != "coredns-custom" {
		t.Errorf("got %+v", c)
	}
	set(configMap("kube-system", "coredns", "Corefile", "main"))
	if b.Current() != first {
		t.Error("the same again made a new revision")
	}
	b.Update(func(b *Batch) { b.DNSConfigs.Delete(model.ObjectName{Namespace: "other", Name: "coredns"}) })
	b.Update(func(b *Batch) {
		b.CustomDNSConfigs.Delete(model.ObjectName{Namespace: "kube-system", Name: "coredns-custom"})
	})
	if c := b.Current().DNS; c == nil || c.Corefile != "main" || len(c.CustomFiles) != 0 {
		t.Errorf("without coredns-custom: %+v", c)
	}
	b.Update(func(b *Batch) { b.DNSConfigs.Replace(nil) })
	if b.Current().DNS != nil {
		t.Error("a configuration is left when all ConfigMaps are gone")
	}
}

func TestAFileThatIsNotUTF8CountsLikeAnyOther(t *testing.T) {
	const latin1, shiftJIS = "# f\xfcr alle\n. {\n}", "# \x95\x5c\n"
	o := configMap(DNSConfigNamespace, DNSConfigName, "NodeHosts", "192.0.2.1 n1")
	o.BinaryData = map[string][]byte{"Corefile": []byte(latin1), "more.override": []byte(shiftJIS)}
	main, _ := ConvertDNSConfigMap(o)
	if c := mergeDNSConfig(main, nil); c.Corefile != latin1 || c.CustomFiles["more.override"] != shiftJIS ||
		len(c.CustomFiles) != 2 {
		t.Errorf("got %+v", c)
	}
}
