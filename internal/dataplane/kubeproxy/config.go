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

// Config is what minato follows of kube-proxy's configuration. The zero value sets nothing.
type Config struct {
	Mode               string // iptables, ipvs or nftables
	Proxy              model.KubeProxySettings
	Conntrack          conntrack.Limits
	LocalhostNodePorts bool       // NodePorts answer at the loopback
	MetricsAddr        netip.Addr // invalid: not set
	// Ignored has the settings that minato does not follow, with their values.
	Ignored []string
}

// proxyModes are those of kube-proxy on Linux. Each has a section of the same name.
var proxyModes = []string{"iptables", "ipvs", "nftables"}

// ParseConfig reads a KubeProxyConfiguration. A wrong value spoils only its own setting, and is listed as ignored.
// Upstream's types are not used, because they bring its logging and metrics along, and would hide unknown keys.
func ParseConfig(text string) (Config, error) {
	raw, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		return Config{}, err
	}

	f := &configReader{values: map[string]json.RawMessage{}}
	f.flatten("", raw)
	if readSetting[string](f, "kind") != "KubeProxyConfiguration" {
		return Config{}, errors.New("its kind is not KubeProxyConfiguration")
	}

	mode := cmp.Or(readSetting[string](f, "mode"), "iptables")
	if !slices.Contains(proxyModes, mode) {
		f.ignored = append(f.ignored, fmt.Sprintf("mode: %q (unknown mode)", mode))
	}

	c := Config{
		Mode:        mode,
		Proxy:       f.readProxySettings(mode),
		MetricsAddr: parseSetting(f, "metricsBindAddress", parseMetricsAddr),
		Conntrack: conntrack.Limits{
			MaxPerCore:         f.readCount("conntrack.maxPerCore"),
			Min:                f.readCount("conntrack.min"),
			EstablishedTimeout: f.readTimeout("conntrack.tcpEstablishedTimeout"),
			CloseWaitTimeout:   f.readTimeout("conntrack.tcpCloseWaitTimeout"),
			UDPTimeout:         f.readTimeout("conntrack.udpTimeout"),
			UDPStreamTimeout:   f.readTimeout("conntrack.udpStreamTimeout"),
			BeLiberal:          readSetting[*bool](f, "conntrack.tcpBeLiberal"),
		},
	}
	if !c.MetricsAddr.IsValid() && bytes.ContainsRune(f.values["bindAddress"], ':') {
		c.MetricsAddr = netip.IPv6Loopback() // kube-proxy's default follows the family of bindAddress
	}

	on := func(key string) bool { value := readSetting[*bool](f, key); return value == nil || *value }
	gate := readSetting[*bool](f, "featureGates."+localhostGate)
	inIPTables := on("iptables.localhostNodePorts")
	inNFTables := gate != nil && *gate
	c.LocalhostNodePorts = (mode == "iptables" && inIPTables) ||
		(mode == "nftables" && inNFTables && c.Proxy.NodePorts.IncludesLoopback())
	if !on("featureGates.AllowServiceExternalIPs") {
		c.Proxy.RefuseExternalIPs = new(true)
	}

	for _, key := range slices.Sorted(maps.Keys(f.values)) {
		if value := string(f.values[key]); hasEffect(mode, key, strings.Trim(value, `"`)) {
			f.ignored = append(f.ignored, key+": "+value)
		}
	}

	c.Ignored = f.ignored
	return c, nil
}

const localhostGate = "KubeProxyNFTablesLocalhostNodePorts"

// AddVersionDefaults writes the defaults of a Kubernetes version into a configuration, so that a stored copy has them
// too.
func AddVersionDefaults(text, kubernetes string) string {
	if kubernetes == "" || version.IsOlder(kubernetes, "1.38") {
		return text
	}
	var config, given map[string]json.RawMessage
	if yaml.Unmarshal([]byte(text), &config) != nil || config == nil ||
		yaml.Unmarshal(config["featureGates"], &given) != nil {
		return text // ParseConfig reports it
	}
	gates := map[string]json.RawMessage{localhostGate: encodeJSON(true)}
	maps.Copy(gates, given)
	config["featureGates"] = encodeJSON(gates)
	return string(encodeJSON(config))
}

// readProxySettings reads the settings of the data path.
func (f *configReader) readProxySettings(mode string) model.KubeProxySettings {
	section := "iptables" // also for IPVS
	if mode == "nftables" {
		section = mode
	}

	s := model.KubeProxySettings{
		ClusterCIDRs:    parseSetting(f, "clusterCIDR", parsePrefixList),
		DetectLocal:     cmp.Or(parseSetting(f, "detectLocalMode", model.ParseDetectLocalMode), model.LocalByClusterCIDR),
		BridgeInterface: readSetting[string](f, "detectLocal.bridgeInterface"),
		InterfacePrefix: readSetting[string](f, "detectLocal.interfaceNamePrefix"),
		MasqueradeAll:   readSetting[*bool](f, section+".masqueradeAll"),
	}
	if err := s.Validate(); err != nil {
		f.ignored = append(f.ignored, fmt.Sprintf("detectLocalMode (%v)", err))
		s.DetectLocal = model.LocalByClusterCIDR
	}

	before := len(f.ignored)
	s.NodePorts = parseSetting(f, "nodePortAddresses", model.ParseNodePortAddresses)
	if len(f.ignored) > before || (mode == "nftables" && len(s.NodePorts.Ranges) == 0) {
		s.NodePorts.Primary = true // a restriction with a mistake must not open all addresses
	}
	return s
}

// configReader holds the settings that have not been read yet, by keys such as "conntrack.min".
type configReader struct {
	values  map[string]json.RawMessage
	ignored []string
}

func (f *configReader) flatten(key string, value json.RawMessage) {
	var section map[string]json.RawMessage
	if json.Unmarshal(value, &section) != nil {
		f.values[strings.TrimPrefix(key, ".")] = value
	}
	for name, inner := range section {
		f.flatten(key+"."+name, inner)
	}
}

// parseSetting reads a setting of type T, and converts it. The result is zero if the setting is missing or wrong.
func parseSetting[T, R any](f *configReader, key string, convert func(T) (R, error)) (result R) {
	raw, ok := f.values[key]
	if !ok {
		return result
	}

	delete(f.values, key)
	var value T
	if json.Unmarshal(raw, &value) != nil {
		f.ignored = append(f.ignored, fmt.Sprintf("%s: %s (wrong type)", key, raw))
		return result
	}

	converted, err := convert(value)
	if err != nil {
		f.ignored = append(f.ignored, fmt.Sprintf("%s: %s (%v)", key, raw, err))
		return result
	}
	return converted
}

func readSetting[T any](f *configReader, key string) T {
	return parseSetting(f, key, func(v T) (T, error) { return v, nil })
}

func (f *configReader) readCount(key string) *int {
	return parseSetting(f, key, func(n json.Number) (*int, error) { return ParseCount(n.String()) })
}

func (f *configReader) readTimeout(key string) *time.Duration {
	return parseSetting(f, key, ParseTimeout)
}

// ParseCount reads a number of conntrack entries.
func ParseCount(s string) (*int, error) {
	n, err := strconv.ParseUint(s, 10, 31)
	if err != nil {
		return nil, errors.New("give a number from 0 to 2147483647")
	}
	return new(int(n)), nil
}

// ParseTimeout reads a timeout of conntrack.
func ParseTimeout(s string) (*time.Duration, error) {
	d, err := time.ParseDuration(s)
	if err != nil || (d != 0 && d < time.Second) {
		return nil, errors.New("give 0, or a time of at least a second, such as 90s or 24h")
	}
	return &d, nil
}

func parsePrefixList(list string) (all []netip.Prefix, err error) {
	for _, s := range strings.Fields(strings.ReplaceAll(list, ",", " ")) {
		p, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, fmt.Errorf("%q is not a range such as 10.0.0.0/16", s)
		}
		all = append(all, p)
	}
	return all, nil
}

func parseMetricsAddr(s string) (netip.Addr, error) {
	if a, err := netip.ParseAddr(s); err == nil || s == "" {
		return a, nil
	}
	at, err := netip.ParseAddrPort(s)
	if err != nil || at.Port() != model.MetricsPort {
		return netip.Addr{}, fmt.Errorf("minato serves metrics at an address with port %d", model.MetricsPort)
	}
	return at.Addr(), nil
}

// defaultValues are the values with which the other settings change nothing, besides the zero values.
var defaultValues = map[string]string{
	"bindAddress": "0.0.0.0 ::", "healthzBindAddress": "0.0.0.0 0.0.0.0:10256 :: [::]:10256", "oomScoreAdj": "-999",
	"configSyncPeriod": "15m 15m0s", "clientConnection.qps": "5", "clientConnection.burst": "10",
	"clientConnection.contentType": "application/vnd.kubernetes.protobuf",
	"logging.format":               "text", "logging.flushFrequency": "5s 5000000000",
	"iptables.masqueradeBit": "14", "iptables.syncPeriod": "30s", "iptables.minSyncPeriod": "1s",
	"nftables.masqueradeBit": "14", "nftables.syncPeriod": "30s", "nftables.minSyncPeriod": "1s",
	"ipvs.syncPeriod": "30s",
}

// irrelevantKeys are the keys and sections that say nothing about a Linux node, or that kube-proxy no longer reads.
var irrelevantKeys = []string{"apiVersion", "metadata", "clientConnection.kubeconfig", "winkernel", "portRange",
	"udpIdleTimeout", "resourceContainer", "conntrack.max"}

// hasEffect reports whether a setting that minato does not follow makes a difference to kube-proxy.
func hasEffect(mode, key, value string) bool {
	switch section, _, _ := strings.Cut(key, "."); {
	case slices.Contains(irrelevantKeys, key), slices.Contains(irrelevantKeys, section):
		return false
	case section == "featureGates":
		return true
	case mode == "ipvs" && key == "iptables.masqueradeBit": // that mode has no such key of its own
	case section != mode && slices.Contains(proxyModes, section):
		return false
	}
	return value != "" && !slices.Contains(strings.Fields("0 0s false [] "+defaultValues[key]), value)
}
