//go:build linux

package kubelet

import (
	"bytes"
	"fmt"
	"os"
	"strings"

	v1 "k8s.io/api/core/v1"
)

const (
	hostsPath         = "/etc/hosts"
	maxHostnameLength = 63
)

// podHostname returns a pod's hostname and, if the pod has a subdomain, its domain (GeneratePodHostNameAndDomain of
// pkg/kubelet).
func podHostname(pod *v1.Pod, clusterDomain string) (host, domain string) {
	if pod.Spec.HostnameOverride != nil {
		return truncateHostname(*pod.Spec.HostnameOverride), ""
	}

	host = pod.Name
	if pod.Spec.Hostname != "" {
		host = pod.Spec.Hostname
	}
	if pod.Spec.Subdomain != "" {
		domain = fmt.Sprintf("%s.%s.svc.%s", pod.Spec.Subdomain, pod.Namespace, clusterDomain)
	}
	return truncateHostname(host), domain
}

// truncateHostname shortens a name to the kernel's limit. The result does not end in a dash or a dot.
func truncateHostname(host string) string {
	if len(host) > maxHostnameLength {
		host = strings.TrimRight(host[:maxHostnameLength], "-.")
	}
	return host
}

// podHostsFile returns the contents of a pod's /etc/hosts, byte for byte as the upstream kubelet writes it.
func podHostsFile(ips []string, host, domain string, aliases []v1.HostAlias) []byte {
	var b bytes.Buffer
	b.WriteString("# Kubernetes-managed hosts file.\n" +
		"127.0.0.1\tlocalhost\n" +
		"::1\tlocalhost ip6-localhost ip6-loopback\n" +
		"fe00::0\tip6-localnet\n" +
		"fe00::0\tip6-mcastprefix\n" +
		"fe00::1\tip6-allnodes\n" +
		"fe00::2\tip6-allrouters\n")
	for _, ip := range ips {
		if domain != "" {
			fmt.Fprintf(&b, "%s\t%s.%s\t%s\n", ip, host, domain, host)
		} else {
			fmt.Fprintf(&b, "%s\t%s\n", ip, host)
		}
	}

	writeAliases(&b, aliases)
	return b.Bytes()
}

// hostNetworkHostsFile returns the /etc/hosts of a hostNetwork pod: the host's file at path, followed by the aliases.
func hostNetworkHostsFile(path string, aliases []v1.HostAlias) ([]byte, error) {
	hostFile, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var b bytes.Buffer
	b.WriteString("# Kubernetes-managed hosts file (host network).\n")
	b.Write(hostFile)
	writeAliases(&b, aliases)
	return b.Bytes(), nil
}

func writeAliases(b *bytes.Buffer, aliases []v1.HostAlias) {
	if len(aliases) == 0 {
		return
	}
	b.WriteString("\n# Entries added by HostAliases.\n")
	for _, alias := range aliases {
		fmt.Fprintf(b, "%s\t%s\n", alias.IP, strings.Join(alias.Hostnames, "\t"))
	}
}
