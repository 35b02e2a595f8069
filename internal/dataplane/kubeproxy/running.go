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

// DetectRunning returns a description of how kube-proxy was found running in a network namespace, or "" if it was not.
// It looks for kube-proxy's ports and for its process. Both can be hidden: minato-agent may hold the ports, and a
// container may not see the node's processes.
func DetectRunning(ctx context.Context, ns netns.NS) (evidence string) {
	if port := findKubeProxyPort(ctx, ns); port != 0 {
		return fmt.Sprintf("it answers at port %d", port)
	}
	if pid := findKubeProxyPID(ns); pid != "" {
		return "process " + pid
	}
	return ""
}

// findKubeProxyPort returns the metrics or health port on which kube-proxy responds, or 0 if there is none. This also
// finds the kube-proxy that is embedded in k3s. minato-agent uses the same ports, so the two must be told apart.
func findKubeProxyPort(ctx context.Context, ns netns.NS) uint16 {
	client := &http.Client{
		Timeout:       2 * time.Second,
		Transport:     &http.Transport{DisableKeepAlives: true, DialContext: ns.DialContext},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	_, mode := getFromLoopback(ctx, client, model.MetricsPort, "/proxyMode")
	switch mode {
	case "iptables", "ipvs":
		return model.MetricsPort
	case "nftables":
		// minato-agent also reports this mode, but has no /configz.
		status, _ := getFromLoopback(ctx, client, model.MetricsPort, "/configz")
		if status == http.StatusOK {
			return model.MetricsPort
		}
		return 0
	}

	// The metrics port gave no answer, so try the health port. An answer to /readyz means that minato-agent is listening.
	status, _ := getFromLoopback(ctx, client, model.HealthPort, "/readyz")
	if status != http.StatusNotFound {
		return 0
	}
	_, body := getFromLoopback(ctx, client, model.HealthPort, "/healthz")
	if strings.Contains(body, `"lastUpdated"`) {
		return model.HealthPort
	}
	return 0
}

// getFromLoopback sends a GET request to the IPv4 loopback address, and if that fails, to the IPv6 one. It returns
// status 0 if neither responds.
func getFromLoopback(ctx context.Context, client *http.Client, port uint16, path string) (status int, body string) {
	const maxBodySize = 1 << 16
	for _, host := range []string{"127.0.0.1", "[::1]"} {
		url := fmt.Sprintf("http://%s:%d%s", host, port, path)
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			continue
		}
		resp, err := client.Do(req)
		if err != nil {
			continue
		}

		text, _ := io.ReadAll(io.LimitReader(resp.Body, maxBodySize))
		resp.Body.Close()
		return resp.StatusCode, string(text)
	}
	return 0, ""
}

// findKubeProxyPID returns the PID of a process named kube-proxy in the network namespace, or an empty string.
//
// It compares namespaces by their /proc/PID/net/dev files, which are distinct for each namespace. Unlike /proc/PID/ns,
// these can be examined without permission to trace the process.
func findKubeProxyPID(ns netns.NS) string {
	var nsNetDev os.FileInfo
	err := ns.Do(func() (err error) {
		nsNetDev, err = os.Stat("/proc/thread-self/net/dev")
		return err
	})
	if err != nil {
		return ""
	}

	procDirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range procDirs {
		comm, _ := os.ReadFile(dir + "/comm")
		if string(comm) != "kube-proxy\n" {
			continue
		}
		if netDev, err := os.Stat(dir + "/net/dev"); err == nil && os.SameFile(nsNetDev, netDev) {
			return filepath.Base(dir)
		}
	}
	return ""
}
