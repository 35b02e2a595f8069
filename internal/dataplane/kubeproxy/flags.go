package kubeproxy

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
)

// configKeysByFlag has the key in a configuration file for each flag. Other flags keep their names, so that ParseConfig
// lists them as ignored.
var configKeysByFlag = map[string]string{
	"proxy-mode": "mode", "cluster-cidr": "clusterCIDR", "nodeport-addresses": "nodePortAddresses",
	"bind-address": "bindAddress", "healthz-bind-address": "healthzBindAddress",
	"metrics-bind-address": "metricsBindAddress", "oom-score-adj": "oomScoreAdj",
	"detect-local-mode": "detectLocalMode", "pod-bridge-interface": "detectLocal.bridgeInterface",
	"pod-interface-name-prefix": "detectLocal.interfaceNamePrefix", "ipvs-scheduler": "ipvs.scheduler",
	"iptables-localhost-nodeports": "iptables.localhostNodePorts", "iptables-sync-period": "iptables.syncPeriod",
	"iptables-min-sync-period": "iptables.minSyncPeriod", "conntrack-max-per-core": "conntrack.maxPerCore",
	"conntrack-min": "conntrack.min", "conntrack-tcp-be-liberal": "conntrack.tcpBeLiberal",
	"conntrack-tcp-timeout-established": "conntrack.tcpEstablishedTimeout",
	"conntrack-tcp-timeout-close-wait":  "conntrack.tcpCloseWaitTimeout", "conntrack-udp-timeout": "conntrack.udpTimeout",
	"conntrack-udp-timeout-stream": "conntrack.udpStreamTimeout",
}

// irrelevantFlags only say how kube-proxy reaches the API and writes its log.
var irrelevantFlags = []string{"kubeconfig", "master", "hostname-override", "logtostderr", "alsologtostderr", "log-file"}

// ParseFlags returns the last value of each flag in a command line. That of a flag without a value is "true".
func ParseFlags(words []string) map[string]string {
	all := map[string]string{}
	for i, word := range words {
		name, value, joined := strings.Cut(strings.Trim(word, `"'`), "=")
		if !joined {
			value = "true"
			if i+1 < len(words) && !strings.HasPrefix(words[i+1], "-") {
				value = words[i+1]
			}
		}
		if strings.HasPrefix(name, "-") {
			all[strings.TrimLeft(name, "-")] = strings.Trim(value, `"'`)
		}
	}
	return all
}

// FlagValues returns all values of a flag in a command line.
func FlagValues(words []string, name string) (values []string) {
	for i, word := range words {
		if value, joined := strings.CutPrefix(word, "--"+name+"="); joined {
			values = append(values, value)
		} else if i > 0 && words[i-1] == "--"+name {
			values = append(values, word)
		}
	}
	return values
}

// ConfigFromFlags writes the flags of a kube-proxy as a configuration file.
func ConfigFromFlags(flags map[string]string) string {
	sections := map[string]map[string]json.RawMessage{"": {"kind": json.RawMessage(`"KubeProxyConfiguration"`)}}
	set := func(key string, value json.RawMessage) {
		dot := strings.IndexByte(key, '.')
		section := key[:max(dot, 0)]
		if sections[section] == nil {
			sections[section] = map[string]json.RawMessage{}
		}
		sections[section][key[dot+1:]] = value
	}

	for name, value := range flags {
		list := strings.Fields(strings.ReplaceAll(value, ",", " "))
		switch {
		case len(name) <= 3 || slices.Contains(irrelevantFlags, name): // the short ones are -v, and those of a shell
		case name == "nodeport-addresses":
			set(configKeysByFlag[name], encodeJSON(list))
		case name == "masquerade-all":
			set("iptables.masqueradeAll", encodeScalar(value))
			set("nftables.masqueradeAll", encodeScalar(value))
		case name == "feature-gates":
			for _, gate := range list {
				gate, on, _ := strings.Cut(gate, "=")
				set("featureGates."+gate, encodeScalar(on))
			}
		default:
			set(cmp.Or(configKeysByFlag[name], name), encodeScalar(value))
		}
	}

	for name, section := range sections {
		if name != "" {
			sections[""][name] = encodeJSON(section)
		}
	}
	return string(encodeJSON(sections[""]))
}

// encodeScalar is a text, unless it is a boolean. ParseConfig reads numbers from texts too.
func encodeScalar(value string) json.RawMessage {
	if on, err := strconv.ParseBool(value); err == nil && len(value) > 1 {
		return encodeJSON(on)
	}
	return encodeJSON(value)
}

func encodeJSON[T bool | string | []string | map[string]json.RawMessage](value T) json.RawMessage {
	text, _ := json.Marshal(value) // these types can always be encoded
	return text
}

// NodeArgs returns the command line of k3s or RKE2, which they publish in an annotation of their Node, together with
// the settings of config.yaml. It is empty on other nodes.
func NodeArgs(annotations map[string]string) (words []string) {
	_ = json.Unmarshal([]byte(cmp.Or(annotations["k3s.io/node-args"], annotations["rke2.io/node-args"])), &words)
	return words
}

// ConfigFromNodeArgs returns the configuration of the kube-proxy that k3s or RKE2 starts on a node: their defaults and
// kube-proxy-arg. It is empty on other nodes.
func ConfigFromNodeArgs(words []string) string {
	if len(words) == 0 {
		return ""
	}
	var given []string
	for _, arg := range FlagValues(words, "kube-proxy-arg") {
		given = append(given, "--"+strings.TrimLeft(arg, "-"))
	}
	defaults := []string{"--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0s",
		"--conntrack-tcp-timeout-close-wait=0s"}
	if pods := strings.Join(FlagValues(words, "cluster-cidr"), ","); pods != "" { // only servers publish it
		defaults = append(defaults, "--cluster-cidr="+pods)
	}
	return ConfigFromFlags(ParseFlags(append(defaults, given...)))
}
