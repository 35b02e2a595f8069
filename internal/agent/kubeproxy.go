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
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/source/kube"
	"minato/internal/sys/atomicfile"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// kubeProxyConfig holds kube-proxy's configuration, which provides defaults for the agent's flags.
type kubeProxyConfig struct {
	text        string // empty if there is no configuration
	isConfirmed bool   // the API server has answered; until then, text comes from the copy on disk
}

func (c Config) kubeProxyConfigFile() string { return filepath.Join(c.StateDir, "kube-proxy.yaml") }

// applyKubeProxyDefaults fills unset flags from kube-proxy's configuration. It waits only a second for the API server;
// confirmKubeProxyConfig handles a later answer.
func (a *agent) applyKubeProxyDefaults() {
	if !a.Components.Proxy {
		a.kubeProxy.isConfirmed = true // so that confirmKubeProxyConfig returns at once
		return
	}

	// Use the copy on disk, unless the API server answers in time. Skip both if the agent has just restarted itself with a
	// confirmed configuration.
	if !a.kubeProxy.isConfirmed {
		text, err := os.ReadFile(a.kubeProxyConfigFile())
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !a.isStateDirReadOnly {
			a.Log.Warn("cannot read the last agent's copy of kube-proxy's configuration", "error", err)
		}
		a.kubeProxy.text = string(text)

		ctx, cancel := context.WithCancel(a.Context())
		defer time.AfterFunc(time.Second, cancel).Stop() // the client would log a deadline as an API failure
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
	a.Proxy.KubeProxySettings = new(a.Proxy.KubeProxySettings.WithDefaults(c.Proxy))
	a.Proxy.Conntrack = new(a.Proxy.Conntrack.WithDefaults(c.Conntrack))
	if !a.LocalhostNodePortsExplicit {
		a.Proxy.LocalhostNodePorts = c.LocalhostNodePorts
	}
	if !a.MetricsAddrExplicit && c.MetricsAddr.IsValid() {
		a.MetricsAddr = c.MetricsAddr
	}
}

// readKubeProxyConfig reads kube-proxy's ConfigMap, falling back to the Node annotation that k3s sets. It fills in the
// defaults of the kubelet's Kubernetes version, because a replaced kube-proxy no longer follows cluster upgrades.
func (a *agent) readKubeProxyConfig(ctx context.Context) (string, error) {
	text, err := kube.KubeProxyConfig(ctx, a.api.Client)
	if err != nil {
		return "", err
	}

	n, err := kube.GetNodeOrZero(ctx, a.api.Client, a.NodeName)
	text = cmp.Or(text, kubeproxy.ConfigFromNodeArgs(kubeproxy.NodeArgs(n.Annotations)))
	return kubeproxy.AddVersionDefaults(text, n.Status.NodeInfo.KubeletVersion), err
}

// refreshKubeProxyConfig fetches kube-proxy's configuration from the API. If the configuration is missing, unreadable
// or invalid, the previous text is kept. The result is left unconfirmed only after an error that is worth a retry.
func (a *agent) refreshKubeProxyConfig(ctx context.Context) kubeProxyConfig {
	unchanged := kubeProxyConfig{text: a.kubeProxy.text, isConfirmed: true}
	text, err := a.readKubeProxyConfig(ctx)
	switch {
	case errors.Is(err, kube.ErrKubeProxyConfigUnreadable):
		a.Log.Warn("the flags get no new defaults from kube-proxy", "error", err)
		return unchanged
	case err != nil:
		return a.kubeProxy // the API client has already logged err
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
	return kubeProxyConfig{text: text, isConfirmed: true}
}

// confirmKubeProxyConfig waits for the API server to answer, and restarts the agent if kube-proxy's configuration
// differs from the one used at startup. It runs before the cluster is watched, so no rule is written with the wrong
// settings.
func (a *agent) confirmKubeProxyConfig(ctx context.Context) error {
	latest := a.kubeProxy
	for wait := pollInterval; !latest.isConfirmed; wait = min(2*wait, 5*time.Second) {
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
	if a.isStateDirReadOnly || a.kubeProxy.text == "" || string(old) == a.kubeProxy.text {
		return
	}
	if err := atomicfile.Write(a.kubeProxyConfigFile(), []byte(a.kubeProxy.text)); err != nil {
		a.Log.Warn("kube-proxy's configuration is not on disk for the next agent", "error", err)
	}
}

// watchKubeProxyLeftovers warns if kube-proxy has stopped but left its rules behind. Those rules keep sending
// connections to endpoints that may be long gone.
func (a *agent) watchKubeProxyLeftovers(ctx context.Context) error {
	const (
		shortInterval = 5 * time.Second // longer than a restart of kube-proxy
		longInterval  = time.Minute
	)

	a.initialSync.awaitComplete(ctx) // recording the Event needs the API server

	// Warn once, and only after leftovers were seen twice in a row, because kube-proxy may just be restarting.
	var suspected, warned bool
	var wait time.Duration
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}

		wait = shortInterval
		if kubeproxy.DetectRunning(ctx, netns.NS{}) != "" { // kube-proxy runs, so its rules are not leftovers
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
		// Look for the pod too, because kube-proxy may be running without the ports that DetectRunning probes.
		case !warned && !kube.HasKubeProxyPod(ctx, a.api.Client, a.NodeName):
			warned = true
			a.api.RecordNodeWarning(a.NodeName, "KubeProxyLeftovers", fmt.Sprintf("kube-proxy no longer answers on this node, "+
				"and has left rules that send connections to outdated endpoints (%s); remove them with "+
				"minato-agent --cleanup-kube-proxy", strings.Join(leftovers, ", ")))
		}
	}
}

// kubeProxyBindTimeout is longer than the 5 s after which kube-proxy tries again to open its ports.
const kubeProxyBindTimeout = 7 * time.Second

// yieldToKubeProxy removes the agent's Service rules if it stops without a successor while kube-proxy serves the node,
// as when minato is uninstalled without a switch. It must run while the agent holds the node lock.
//
// The API cannot tell, because an uninstall deletes the agent's permissions first. So the agent waits until kube-proxy
// answers at the ports that the agent has just closed.
func (a *agent) yieldToKubeProxy() {
	if a.sockets.HasSuccessor() || errors.As(a.Err(), new(restartError)) {
		return
	}
	if hasRules, err := kubeproxy.HasServiceRules(netns.NS{}); err != nil || !hasRules {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), kubeProxyBindTimeout)
	defer cancel()
	for kubeproxy.DetectRunning(ctx, netns.NS{}) == "" {
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return // the rules are leftovers
		}
	}
	a.uncoverKubeProxyRules()
}

// retireEarlierRules runs in an agent without the proxy component. If an earlier agent has left Service rules, it
// removes them as soon as kube-proxy has rules too. Until then, outdated rules are better than none.
func (a *agent) retireEarlierRules(ctx context.Context) error {
	hasTables, err := kernel.HasTables(netns.NS{})
	if err == nil && hasTables && kubeproxy.WaitForRules(ctx, netns.NS{}) == nil {
		a.uncoverKubeProxyRules()
	}

	<-ctx.Done()
	return nil
}

// uncoverKubeProxyRules removes the agents' Service rules, which take precedence over those of kube-proxy.
func (a *agent) uncoverKubeProxyRules() {
	a.Log.Info("removing minato's Service rules, so that those of kube-proxy apply")
	if err := removeProxyRules(context.Background()); err != nil {
		a.Log.Warn("cannot remove the Service rules; run minato-agent --cleanup", "error", err)
	}
}
