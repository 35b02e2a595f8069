package machine

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"minato/internal/run/instance"
)

// privateRanges is added to NO_PROXY, so that ServiceCIDRs created after startup bypass the proxy too.
const privateRanges = "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7"

// BypassProxy excludes cluster-internal connections from HTTPS_PROXY and HTTP_PROXY. Like k3s, it extends NO_PROXY,
// because some Kubernetes clients have no other setting. It must be called before the first HTTP request.
func BypassProxy(cfg instance.Config) error {
	if cmp.Or(os.Getenv("HTTPS_PROXY"), os.Getenv("https_proxy"), os.Getenv("HTTP_PROXY"), os.Getenv("http_proxy")) == "" {
		return nil
	}

	// Child processes get a short NO_PROXY: the user's entries plus the nodes. Only this process also gets clusterEntries.
	// Those include all private ranges, where containerd may need the proxy to reach a company's registry.
	inherited := strings.FieldsFunc(cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy")),
		func(r rune) bool { return r == ',' })
	clusterEntries := []string{privateRanges, ".svc", "." + cfg.ClusterDomain}
	for i, f := range cfg.Families {
		clusterEntries = append(clusterEntries, f.PodCIDR.String(), f.ServiceCIDR.String())
		nodes := f.NodeCIDR.String()
		if cfg.HostIsNode { // list only the node's address, because its subnet is the user's LAN
			nodes = cfg.Nodes[0].Addrs[i].String()
		}
		if !slices.Contains(inherited, nodes) {
			inherited = append(inherited, nodes)
		}
	}

	// net/http reads NO_PROXY once and caches it. Make it read the full list, and then set the short list for children.
	if err := os.Setenv("NO_PROXY", strings.Join(slices.Concat(inherited, clusterEntries), ",")); err != nil {
		return fmt.Errorf("set NO_PROXY: %w", err)
	}

	_, _ = http.ProxyFromEnvironment(&http.Request{URL: new(url.URL)})
	if err := os.Setenv("NO_PROXY", strings.Join(inherited, ",")); err != nil {
		return fmt.Errorf("set NO_PROXY: %w", err)
	}
	return nil
}
