//go:build linux

package kubeproxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/sys/netns"
)

// DetectRunning says how it is known that kube-proxy runs in a namespace; it is empty if there is no sign. A container
// that does not see the node's processes misses a kube-proxy whose ports an agent has taken.
func DetectRunning(ctx context.Context, ns netns.NS) (sign string) {
	if port := findKubeProxyPort(ctx, ns); port != 0 {
		return fmt.Sprintf("it answers at port %d", port)
	}
	if pid := findKubeProxyPID(ns); pid != "" {
		return "process " + pid
	}
	return ""
}

// findKubeProxyPort returns a port at which kube-proxy answers, also as a part of k3s; 0 if there is none. Agents use the same
// ports, but have no /configz, and newer ones have /readyz.
func findKubeProxyPort(ctx context.Context, ns netns.NS) uint16 {
	client := http.Client{
		Timeout:       2 * time.Second,
		Transport:     &http.Transport{DisableKeepAlives: true, DialContext: ns.DialContext},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	get := func(port uint16, path string) (status int, body string) {
		for _, host := range []string{"127.0.0.1", "[::1]"} {
			r, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://%s:%d%s", host, port, path), nil)
			if err != nil {
				continue
			}
			if response, err := client.Do(r); err == nil {
				text, _ := io.ReadAll(io.LimitReader(response.Body, 1<<16))
				response.Body.Close()
				return response.StatusCode, string(text)
			}
		}
		return 0, ""
	}

	_, mode := get(model.MetricsPort, "/proxyMode")
	switch mode {
	case "iptables", "ipvs":
		return model.MetricsPort
	case "nftables":
		if status, _ := get(model.MetricsPort, "/configz"); status == http.StatusOK {
			return model.MetricsPort
		}
		return 0
	}

	if status, _ := get(model.HealthPort, "/readyz"); status == http.StatusNotFound {
		if _, body := get(model.HealthPort, "/healthz"); strings.Contains(body, `"lastUpdated"`) {
			return model.HealthPort
		}
	}
	return 0
}

// findKubeProxyPID returns the id of a process kube-proxy in the namespace. Each namespace has files of its own in /proc/net,
// and unlike /proc/PID/ns, these can be looked at without the right to trace the process.
func findKubeProxyPID(ns netns.NS) string {
	var own os.FileInfo
	if ns.Do(func() (err error) { own, err = os.Stat("/proc/thread-self/net/dev"); return err }) != nil {
		return ""
	}

	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		if name, _ := os.ReadFile(dir + "/comm"); string(name) != "kube-proxy\n" {
			continue
		}
		if other, err := os.Stat(dir + "/net/dev"); err == nil && os.SameFile(own, other) {
			return filepath.Base(dir)
		}
	}
	return ""
}
