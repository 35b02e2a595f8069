package preflight

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/dns/corefile"
	"minato/internal/dns/forward"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// dnsConfig returns the Corefile and the additional files that minato's DNS server would read.
func (m ConfigMaps) dnsConfig() *model.DNSConfig {
	main := m.Data(SystemNamespace, source.DNSConfigName)
	if main == nil { // RKE2 names the ConfigMap differently; the user copies it before the switch
		main = m.Data(SystemNamespace, source.RKE2DNSConfigName)
	}

	config := &model.DNSConfig{Corefile: main["Corefile"], CustomFiles: map[string]string{}}
	maps.Copy(config.CustomFiles, main)
	maps.Copy(config.CustomFiles, m.Data(SystemNamespace, source.DNSConfigCustomName))
	delete(config.CustomFiles, "Corefile")
	return config
}

// checkCorefile reports the Corefile directives that minato does not implement. A directive that affects the answers
// blocks the switch. If minato has already replaced CoreDNS, the directive is only a warning.
func checkCorefile(c *checker) {
	config := c.ConfigMaps.dnsConfig()
	if config.Corefile == "" && len(config.CustomFiles) == 0 {
		return
	}

	level := Blocks
	advice := "remove it, with its block if it has one, or switch with --force if you can do without it"
	if c.MinatoServesDNS() && !slices.ContainsFunc(c.CoreDNS(), receivesQueries) {
		level = Differs
		advice = "if you need it, roll back with `minato migrate cluster --revert dns`"
	}

	parsed, err := c.parseCorefile(c.dnsWatchesPods())
	if err != nil {
		c.addFinding(level, DNS, "corefile", "minato cannot use the Corefile: "+err.Error(), "correct it in its ConfigMap")
		return
	}

	parsedWithPods, _ := c.parseCorefile(podsWatched)
	for _, warning := range parsed.Warnings {
		finding := Finding{
			Level:     Differs,
			Component: DNS,
			Topic:     "corefile",
			Code:      warning.Code,
			Text:      warning.Text,
			Advice:    warning.Advice,
		}
		if !corefile.IsHarmless(warning) {
			finding.Level = level
			finding.Advice = cmp.Or(warning.Advice, advice)
		}
		// The warning may only mean that minato must watch pods. The printed install step then fixes it with dns.watchPods.
		if !c.isMinatoInstalled() && !slices.Contains(parsedWithPods.Warnings, warning) {
			finding.remedy = remedyReportSteps
		}
		c.report.Findings = append(c.report.Findings, finding)
	}

	for _, warning := range parsed.Notes {
		c.addFinding(Differs, DNS, "corefile", warning.Text, "")
	}
}

// Values for the withPods argument of parseCorefile.
const (
	podsWatched    = true
	podsNotWatched = false
)

// parseCorefile parses the Corefile as minato's DNS pods would. withPods says whether they watch the cluster's pods.
func (c *Cluster) parseCorefile(withPods bool) (*corefile.Config, error) {
	config := c.ConfigMaps.dnsConfig()
	return corefile.Parse(config.Corefile, config.CustomFiles, corefile.Environment{
		Domain:          kube.CorefileDomain(config.Corefile, config.CustomFiles),
		PodsUnavailable: !withPods,
		InPod:           true,
		Resolvers:       forward.Rule{Zone: ".", ResolvConf: "/etc/resolv.conf"},
		CoreDNSHasFile:  c.coreDNSHasFile,
	})
}

// corefileNeedsPodWatch reports whether a line of the Corefile works only if the DNS pods watch all pods.
func (c *Cluster) corefileNeedsPodWatch() bool {
	withPods, err := c.parseCorefile(podsWatched)
	withoutPods, _ := c.parseCorefile(podsNotWatched)
	return err == nil && len(withPods.Warnings) < len(withoutPods.Warnings)
}

func (c *Cluster) dnsWatchesPods() bool {
	const flag = "dns-watch-pods"
	d := c.MinatoDNS()
	if d == nil {
		return false
	}

	pod := &d.Spec.Template.Spec
	if value, found := ContainerFlag(&pod.Containers[0], flag); found {
		return value != "false"
	}
	return slices.Contains(c.ConfigMaps.settingValues(d.Namespace, pod, flag), "true")
}

// coreDNSHasFile reports whether a file that the Corefile names may exist in CoreDNS's pods. If CoreDNS is not
// installed, it assumes so, except for /etc/hosts and when minato already serves DNS.
func (w *Workloads) coreDNSHasFile(file string) bool {
	deployments := w.CoreDNS()
	if len(deployments) == 0 {
		return file != corefile.DefaultHostsFile && !receivesQueries(w.MinatoDNS())
	}
	return slices.ContainsFunc(deployments, func(d *appsv1.Deployment) bool {
		return mayMountForeignFile(&d.Spec.Template.Spec, file)
	})
}

// mayMountForeignFile reports whether a CoreDNS pod may get a file from a source that minato cannot read. minato reads
// only the keys of the DNS ConfigMaps.
func mayMountForeignFile(pod *corev1.PodSpec, file string) bool {
	container := cmp.Or(findContainer(pod, "coredns"), &pod.Containers[0])
	if !path.IsAbs(file) {
		file = path.Join("/", container.WorkingDir, file)
	}
	file = path.Clean(file)

	// The kubelet writes entries into the hosts file for these pods.
	if file == corefile.DefaultHostsFile && (pod.HostNetwork || len(pod.HostAliases) > 0) {
		return true
	}

	return slices.ContainsFunc(container.VolumeMounts, func(m corev1.VolumeMount) bool {
		mountDir := strings.TrimSuffix(path.Clean(m.MountPath), "/") + "/"
		relPath, mounted := strings.CutPrefix(file+"/", mountDir)
		if !mounted {
			return false
		}

		// The file is under this mount. Unless the mount is a directory from a DNS ConfigMap, minato cannot read it.
		v := findItem(pod.Volumes, func(v *corev1.Volume) bool { return v.Name == m.Name })
		if v == nil || v.ConfigMap == nil || relPath == "" {
			return true
		}
		if v.ConfigMap.Name != source.DNSConfigName && v.ConfigMap.Name != source.DNSConfigCustomName {
			return true
		}

		// The volume's items may mount a ConfigMap key under another name, and minato knows only the key.
		return slices.ContainsFunc(v.ConfigMap.Items, func(renamed corev1.KeyToPath) bool {
			return path.Clean(renamed.Path) == path.Join(m.SubPath, relPath)
		})
	})
}
