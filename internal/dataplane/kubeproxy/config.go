package kubeproxy

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"minato/internal/dataplane/conntrack"
	"minato/internal/model"
	"minato/internal/sys/version"
)

// Config holds the settings of kube-proxy's configuration that minato supports. The zero value sets nothing.
type Config struct {
	Mode               string // iptables, ipvs or nftables
	Proxy              model.KubeProxySettings
	Conntrack          conntrack.Limits
	LocalhostNodePorts bool       // NodePorts are served on loopback addresses
	MetricsAddr        netip.Addr // invalid if not set
	// Ignored lists the unsupported and the invalid settings, with their values.
	Ignored []string
}

// proxyModes lists kube-proxy's modes on Linux. Each has a configuration section of the same name.
var proxyModes = []string{"iptables", "ipvs", "nftables"}

// ParseConfig parses a KubeProxyConfiguration. An invalid value affects only its own setting, and is listed in
// Config.Ignored. It does not use upstream's types, because they pull in upstream's logging and metrics, and would hide
// unknown keys.
func ParseConfig(text string) (Config, error) {
	raw, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		return Config{}, err
	}

	r := &configReader{unreadSettings: map[string]json.RawMessage{}}
	r.flatten("", raw)
	kind := readSetting[string](r, "kind")
	if kind != "KubeProxyConfiguration" {
		return Config{}, errors.New("its kind is not KubeProxyConfiguration")
	}

	mode := cmp.Or(readSetting[string](r, "mode"), "iptables")
	if !slices.Contains(proxyModes, mode) {
		r.ignored = append(r.ignored, fmt.Sprintf("mode: %q (unknown mode)", mode))
	}

	cfg := Config{
		Mode:        mode,
		Proxy:       r.readProxySettings(mode),
		MetricsAddr: parseSetting(r, "metricsBindAddress", parseMetricsAddr),
		Conntrack:   r.readConntrackLimits(),
	}
	if !cfg.MetricsAddr.IsValid() && bytes.ContainsRune(r.unreadSettings["bindAddress"], ':') {
		cfg.MetricsAddr = netip.IPv6Loopback() // kube-proxy's default follows the IP family of bindAddress
	}

	cfg.LocalhostNodePorts = r.readLocalhostNodePorts(mode, cfg.Proxy)
	allowExternalIPs := readSetting[*bool](r, "featureGates.AllowServiceExternalIPs")
	if allowExternalIPs != nil && !*allowExternalIPs {
		cfg.Proxy.RefuseExternalIPs = new(true)
	}

	r.listUnreadAsIgnored(mode)
	cfg.Ignored = r.ignored
	return cfg, nil
}

// localhostNodePortsGate is the feature gate that lets kube-proxy's nftables mode serve NodePorts on loopback
// addresses.
const localhostNodePortsGate = "KubeProxyNFTablesLocalhostNodePorts"

// AddVersionDefaults makes the defaults of a Kubernetes version explicit in a kube-proxy configuration, so that they
// still apply to a saved copy. An invalid configuration is returned unchanged.
func AddVersionDefaults(text, kubernetesVersion string) string {
	if kubernetesVersion == "" || version.IsOlder(kubernetesVersion, "1.38") {
		return text
	}

	var config, explicitGates map[string]json.RawMessage
	if err := yaml.Unmarshal([]byte(text), &config); err != nil || config == nil {
		return text
	}
	if err := yaml.Unmarshal(config["featureGates"], &explicitGates); err != nil {
		return text
	}

	// Since Kubernetes 1.38 the gate is on by default. An explicit value in the configuration wins.
	gates := map[string]json.RawMessage{localhostNodePortsGate: encodeJSON(true)}
	maps.Copy(gates, explicitGates)
	config["featureGates"] = encodeJSON(gates)
	return string(encodeJSON(config))
}

// configReader reads the settings of a configuration one by one. Reading a setting removes it, so that the unsupported
// ones remain at the end.
type configReader struct {
	unreadSettings map[string]json.RawMessage // unread settings, by keys such as "conntrack.min"
	ignored        []string                   // becomes Config.Ignored
}

// flatten stores value under key. If value is an object, it stores each of its fields under key.field, recursively.
func (r *configReader) flatten(key string, value json.RawMessage) {
	var section map[string]json.RawMessage
	if err := json.Unmarshal(value, &section); err != nil {
		r.unreadSettings[strings.TrimPrefix(key, ".")] = value
	}
	for name, inner := range section {
		r.flatten(key+"."+name, inner)
	}
}

// readProxySettings reads the settings that affect the data path.
func (r *configReader) readProxySettings(mode string) model.KubeProxySettings {
	section := "iptables" // IPVS mode uses this section too
	if mode == "nftables" {
		section = mode
	}

	settings := model.KubeProxySettings{
		ClusterCIDRs:    parseSetting(r, "clusterCIDR", parsePrefixList),
		DetectLocal:     cmp.Or(parseSetting(r, "detectLocalMode", model.ParseDetectLocalMode), model.LocalByClusterCIDR),
		BridgeInterface: readSetting[string](r, "detectLocal.bridgeInterface"),
		InterfacePrefix: readSetting[string](r, "detectLocal.interfaceNamePrefix"),
		MasqueradeAll:   readSetting[*bool](r, section+".masqueradeAll"),
	}
	if err := settings.Validate(); err != nil {
		r.ignored = append(r.ignored, fmt.Sprintf("detectLocalMode (%v)", err))
		settings.DetectLocal = model.LocalByClusterCIDR
	}

	// Limit NodePorts to the node's primary addresses if nodePortAddresses is invalid, or is unset in nftables mode.
	// parseSetting signals an invalid value by appending to r.ignored.
	ignoredBefore := len(r.ignored)
	settings.NodePortAddresses = parseSetting(r, "nodePortAddresses", model.ParseNodePortAddresses)
	isInvalid := len(r.ignored) > ignoredBefore // a typo must not expose NodePorts on all addresses
	isNFTablesDefault := mode == "nftables" && len(settings.NodePortAddresses.Ranges) == 0
	if isInvalid || isNFTablesDefault {
		settings.NodePortAddresses.Primary = true
	}
	return settings
}

func (r *configReader) readConntrackLimits() conntrack.Limits {
	return conntrack.Limits{
		MaxPerCore:         r.readCount("conntrack.maxPerCore"),
		MinEntries:         r.readCount("conntrack.min"),
		EstablishedTimeout: r.readTimeout("conntrack.tcpEstablishedTimeout"),
		CloseWaitTimeout:   r.readTimeout("conntrack.tcpCloseWaitTimeout"),
		UDPTimeout:         r.readTimeout("conntrack.udpTimeout"),
		UDPStreamTimeout:   r.readTimeout("conntrack.udpStreamTimeout"),
		BeLiberal:          readSetting[*bool](r, "conntrack.tcpBeLiberal"),
	}
}

// readLocalhostNodePorts reports whether kube-proxy would serve NodePorts on loopback addresses. It always reads both
// the iptables and the nftables setting, because an unread setting is reported as unsupported.
func (r *configReader) readLocalhostNodePorts(mode string, proxy model.KubeProxySettings) bool {
	nftablesGate := readSetting[*bool](r, "featureGates."+localhostNodePortsGate)
	iptablesSetting := readSetting[*bool](r, "iptables.localhostNodePorts")

	switch mode {
	case "iptables":
		return iptablesSetting == nil || *iptablesSetting
	case "nftables":
		return nftablesGate != nil && *nftablesGate && proxy.NodePortAddresses.IncludesLoopback()
	}
	return false
}

// listUnreadAsIgnored reports the settings that minato does not support, which are those that nothing has read. It
// skips settings that would not have changed kube-proxy's behavior.
func (r *configReader) listUnreadAsIgnored(mode string) {
	for _, key := range slices.Sorted(maps.Keys(r.unreadSettings)) {
		value := string(r.unreadSettings[key])
		if settingHasEffect(mode, key, strings.Trim(value, `"`)) {
			r.ignored = append(r.ignored, key+": "+value)
		}
	}
}

// parseSetting consumes the setting with the given key, decodes it as a T and passes it to convert. It returns the zero
// value if the setting is missing or invalid, and lists an invalid one as ignored.
func parseSetting[T, R any](r *configReader, key string, convert func(T) (R, error)) R {
	var zero R
	raw, ok := r.unreadSettings[key]
	if !ok {
		return zero
	}
	delete(r.unreadSettings, key)

	var value T
	if err := json.Unmarshal(raw, &value); err != nil {
		r.ignored = append(r.ignored, fmt.Sprintf("%s: %s (wrong type)", key, raw))
		return zero
	}

	converted, err := convert(value)
	if err != nil {
		r.ignored = append(r.ignored, fmt.Sprintf("%s: %s (%v)", key, raw, err))
		return zero
	}
	return converted
}

// readSetting is like parseSetting, without a conversion.
func readSetting[T any](r *configReader, key string) T {
	return parseSetting(r, key, func(value T) (T, error) { return value, nil })
}

func (r *configReader) readCount(key string) *int {
	return parseSetting(r, key, func(n json.Number) (*int, error) { return ParseCount(n.String()) })
}

func (r *configReader) readTimeout(key string) *time.Duration {
	return parseSetting(r, key, ParseTimeout)
}

// ParseCount parses a number of conntrack entries.
func ParseCount(s string) (*int, error) {
	n, err := strconv.ParseUint(s, 10, 31)
	if err != nil {
		return nil, errors.New("give a number from 0 to 2147483647")
	}
	return new(int(n)), nil
}

// ParseTimeout parses a conntrack timeout, which must be 0 or at least one second.
func ParseTimeout(s string) (*time.Duration, error) {
	d, err := time.ParseDuration(s)
	if err != nil || (d != 0 && d < time.Second) {
		return nil, errors.New("give 0, or a time of at least a second, such as 90s or 24h")
	}
	return &d, nil
}

// parsePrefixList parses a list of CIDRs that are separated by commas or spaces.
func parsePrefixList(list string) ([]netip.Prefix, error) {
	var prefixes []netip.Prefix
	for _, item := range splitList(list) {
		prefix, err := netip.ParsePrefix(item)
		if err != nil {
			return nil, fmt.Errorf("%q is not a range such as 10.0.0.0/16", item)
		}
		prefixes = append(prefixes, prefix)
	}
	return prefixes, nil
}

func splitList(list string) []string {
	return strings.Fields(strings.ReplaceAll(list, ",", " "))
}

// parseMetricsAddr parses metricsBindAddress. If it includes a port, that must be model.MetricsPort. An empty string
// yields the zero Addr.
func parseMetricsAddr(s string) (netip.Addr, error) {
	if addr, err := netip.ParseAddr(s); err == nil || s == "" {
		return addr, nil
	}

	addrPort, err := netip.ParseAddrPort(s)
	if err != nil || addrPort.Port() != model.MetricsPort {
		return netip.Addr{}, fmt.Errorf("minato serves metrics at an address with port %d", model.MetricsPort)
	}
	return addrPort.Addr(), nil
}

// unsupportedSettingDefaults holds kube-proxy's non-zero defaults for the settings that minato does not support.
// Equivalent values are separated by spaces.
var unsupportedSettingDefaults = map[string]string{
	"bindAddress":                  "0.0.0.0 ::",
	"healthzBindAddress":           "0.0.0.0 0.0.0.0:10256 :: [::]:10256",
	"oomScoreAdj":                  "-999",
	"configSyncPeriod":             "15m 15m0s",
	"clientConnection.qps":         "5",
	"clientConnection.burst":       "10",
	"clientConnection.contentType": "application/vnd.kubernetes.protobuf",
	"logging.format":               "text",
	"logging.flushFrequency":       "5s 5000000000",
	"iptables.masqueradeBit":       "14",
	"iptables.syncPeriod":          "30s",
	"iptables.minSyncPeriod":       "1s",
	"nftables.masqueradeBit":       "14",
	"nftables.syncPeriod":          "30s",
	"nftables.minSyncPeriod":       "1s",
	"ipvs.syncPeriod":              "30s",
}

// irrelevantKeys lists the keys and sections that do not affect a Linux node, or that kube-proxy no longer reads.
var irrelevantKeys = []string{
	"apiVersion", "metadata", "clientConnection.kubeconfig", "winkernel", "portRange", "udpIdleTimeout",
	"resourceContainer", "conntrack.max",
}

// settingHasEffect reports whether a setting that minato does not support would change kube-proxy's behavior in this
// mode.
func settingHasEffect(mode, key, value string) bool {
	section, _, _ := strings.Cut(key, ".")
	if slices.Contains(irrelevantKeys, key) || slices.Contains(irrelevantKeys, section) {
		return false
	}
	if section == "featureGates" {
		return true
	}

	isForOtherMode := section != mode && slices.Contains(proxyModes, section)
	isSharedWithIPVS := mode == "ipvs" && key == "iptables.masqueradeBit" // IPVS mode has no such key of its own
	if isForOtherMode && !isSharedWithIPVS {
		return false
	}

	// The setting has no effect if it is empty, zero, or kube-proxy's default.
	zeroOrDefault := strings.Fields("0 0s false [] " + unsupportedSettingDefaults[key])
	return value != "" && !slices.Contains(zeroOrDefault, value)
}
