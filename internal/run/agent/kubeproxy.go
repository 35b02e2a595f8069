package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/source/kube"
	"minato/internal/sys/atomicfile"
	"minato/internal/sys/netns"
)

// kubeProxyConfig is kube-proxy's configuration, which has the defaults of the agent's flags.
type kubeProxyConfig struct {
	text      string // empty: there is none
	confirmed bool   // by the API; otherwise it is what the last agent has left
}

func (c Config) kubeProxyConfigFile() string { return filepath.Join(c.StateDir, "kube-proxy.yaml") }

// applyKubeProxyDefaults fills the settings that no flag has set. It waits only a moment for the API; see confirmKubeProxyConfig.
func (a *agent) applyKubeProxyDefaults() {
	if !a.Components.Proxy {
		a.kubeProxy.confirmed = true
		return
	}

	if !a.kubeProxy.confirmed {
		text, err := os.ReadFile(a.kubeProxyConfigFile())
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !a.readOnly {
			a.Log.Warn("cannot read the last agent's copy of kube-proxy's configuration", "error", err)
		}
		a.kubeProxy.text = string(text)
		ctx, cancel := context.WithCancel(a.Context())
		defer time.AfterFunc(time.Second, cancel).Stop() // unlike a deadline, this is not logged as a fault of the API
		a.kubeProxy = a.refreshKubeProxyConfig(ctx)
		cancel()
	}

	if a.kubeProxy.text == "" {
		return
	}

	c, err := kubeproxy.ParseConfig(a.kubeProxy.text)
	if err != nil {
		a.Log.Warn("the copy of kube-proxy's configuration is damaged", "file", a.kubeProxyConfigFile(), "error", err)
		return
	}

	a.Log.Info("kube-proxy's configuration has the defaults of the flags", "copy", a.kubeProxyConfigFile())
	a.Proxy.Settings = new(a.Proxy.Settings.WithDefaults(c.Proxy))
	a.Proxy.Conntrack = new(a.Proxy.Conntrack.WithDefaults(c.Conntrack))
	if !a.LocalhostExplicit {
		a.Proxy.LocalhostNodePorts = c.LocalhostNodePorts
	}
	if !a.MetricsAddrExplicit && c.MetricsAddr.IsValid() {
		a.MetricsAddr = c.MetricsAddr
	}
}

// readKubeProxyConfig reads kube-proxy's ConfigMap, or else the Node's annotation of k3s. The defaults follow the
// kubelet's version, because nobody upgrades a stopped kube-proxy.
func (a *agent) readKubeProxyConfig(ctx context.Context) (string, error) {
	text, err := kube.KubeProxyConfig(ctx, a.api.Client)
	if err != nil {
		return "", err
	}
	n, err := kube.GetNodeOrZero(ctx, a.api.Client, a.NodeName)
	text = cmp.Or(text, kubeproxy.ConfigFromNodeArgs(kubeproxy.NodeArgs(n.Annotations)))
	return kubeproxy.AddVersionDefaults(text, n.Status.NodeInfo.KubeletVersion), err
}

// refreshKubeProxyConfig returns kube-proxy's configuration. If that is gone or unusable, the known one stays.
func (a *agent) refreshKubeProxyConfig(ctx context.Context) kubeProxyConfig {
	unchanged := kubeProxyConfig{a.kubeProxy.text, true}
	text, err := a.readKubeProxyConfig(ctx)
	switch {
	case errors.Is(err, kube.ErrKubeProxyConfigUnreadable):
		a.Log.Warn("the flags get no new defaults from kube-proxy", "error", err)
		return unchanged
	case err != nil:
		return a.kubeProxy // the client logs the error
	case text == "":
		return unchanged
	}

	c, err := kubeproxy.ParseConfig(text)
	if err != nil {
		a.api.RecordNodeWarning(a.NodeName, "KubeProxySettingIgnored",
			fmt.Sprintf("the configuration in kube-proxy's ConfigMap cannot be read, so minato does not follow it: %v", err))
		return unchanged
	}

	if len(c.Ignored) > 0 {
		a.api.RecordNodeWarning(a.NodeName, "KubeProxySettingIgnored",
			"minato does not follow these settings of kube-proxy: "+strings.Join(c.Ignored, "; "))
	}
	return kubeProxyConfig{text, true}
}

// confirmKubeProxyConfig waits until the API has answered, and restarts the agent if kube-proxy's configuration is not the
// one that it has started with. The cluster is read afterwards, so no rule is written with the wrong settings.
func (a *agent) confirmKubeProxyConfig(ctx context.Context) error {
	latest := a.kubeProxy
	for wait := pollInterval; !latest.confirmed; wait = min(2*wait, 5*time.Second) {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
		latest = a.refreshKubeProxyConfig(ctx)
	}
	if latest.text != a.kubeProxy.text {
		return restartError{kubeProxy: latest}
	}
	return nil
}

// saveKubeProxyConfig writes the configuration to disk, because the ConfigMap is usually deleted with kube-proxy.
func (a *agent) saveKubeProxyConfig() {
	old, _ := os.ReadFile(a.kubeProxyConfigFile())
	if a.readOnly || a.kubeProxy.text == "" || string(old) == a.kubeProxy.text {
		return
	}
	if err := atomicfile.Write(a.kubeProxyConfigFile(), []byte(a.kubeProxy.text)); err != nil {
		a.Log.Warn("kube-proxy's configuration is not on disk for the next agent", "error", err)
	}
}

// watchLeftovers warns if kube-proxy has ended and left its rules. They go on translating connections, to endpoints
// that may be long gone.
func (a *agent) watchLeftovers(ctx context.Context) error {
	const shortInterval, longInterval = 5 * time.Second, time.Minute // soon is longer than a restart of kube-proxy
	a.initialSync.awaitComplete(ctx)                                 // the Event needs the API
	var suspected, warned bool
	for wait := time.Duration(0); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}

		wait = shortInterval
		if kubeproxy.DetectRunning(ctx, netns.NS{}) != "" {
			suspected, warned = false, false
			continue
		}

		leftovers, err := kubeproxy.FindLeftovers(netns.NS{})
		wait = longInterval
		switch {
		case err != nil:
			a.Log.Debug("cannot look for rules of kube-proxy", "error", err)
		case len(leftovers) == 0:
			suspected, warned = false, false
		case !suspected:
			suspected = true
			wait = shortInterval
		case !warned && !kube.HasKubeProxyPod(ctx, a.api.Client, a.NodeName): // it may run without its ports
			warned = true
			a.api.RecordNodeWarning(a.NodeName, "KubeProxyLeftovers", fmt.Sprintf("kube-proxy no longer answers on this node, "+
				"and has left rules that send connections to outdated endpoints (%s); remove them with "+
				"minato-agent --cleanup-kube-proxy", strings.Join(leftovers, ", ")))
		}
	}
}
