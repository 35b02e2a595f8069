package kubeproxy

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
)

// configKeysByFlag maps kube-proxy's flags to the keys in its configuration file. A flag that is not listed keeps its
// name as the key, so that ParseConfig reports it as ignored.
var configKeysByFlag = map[string]string{
	"proxy-mode":                        "mode",
	"cluster-cidr":                      "clusterCIDR",
	"nodeport-addresses":                "nodePortAddresses",
	"bind-address":                      "bindAddress",
	"healthz-bind-address":              "healthzBindAddress",
	"metrics-bind-address":              "metricsBindAddress",
	"oom-score-adj":                     "oomScoreAdj",
	"detect-local-mode":                 "detectLocalMode",
	"pod-bridge-interface":              "detectLocal.bridgeInterface",
	"pod-interface-name-prefix":         "detectLocal.interfaceNamePrefix",
	"ipvs-scheduler":                    "ipvs.scheduler",
	"iptables-localhost-nodeports":      "iptables.localhostNodePorts",
	"iptables-sync-period":              "iptables.syncPeriod",
	"iptables-min-sync-period":          "iptables.minSyncPeriod",
	"conntrack-max-per-core":            "conntrack.maxPerCore",
	"conntrack-min":                     "conntrack.min",
	"conntrack-tcp-be-liberal":          "conntrack.tcpBeLiberal",
	"conntrack-tcp-timeout-established": "conntrack.tcpEstablishedTimeout",
	"conntrack-tcp-timeout-close-wait":  "conntrack.tcpCloseWaitTimeout",
	"conntrack-udp-timeout":             "conntrack.udpTimeout",
	"conntrack-udp-timeout-stream":      "conntrack.udpStreamTimeout",
}

// irrelevantFlags lists the flags that only control how kube-proxy connects to the API server and writes its log.
var irrelevantFlags = []string{"kubeconfig", "master", "hostname-override", "logtostderr",
	"alsologtostderr", "log-file"}

// ParseFlags returns the last value of each flag in a command line. A flag without a value gets the value "true".
func ParseFlags(args []string) map[string]string {
	flags := map[string]string{}
	for i, arg := range args {
		name, value, hasValue := strings.Cut(strings.Trim(arg, `"'`), "=")
		if !strings.HasPrefix(name, "-") {
			continue
		}

		// Without "=", the value is the next argument, unless that is another flag.
		if !hasValue {
			value = "true"
			if i+1 < len(args) && !strings.HasPrefix(args[i+1], "-") {
				value = args[i+1]
			}
		}
		flags[strings.TrimLeft(name, "-")] = strings.Trim(value, `"'`)
	}
	return flags
}

// FlagValues returns all values of a repeatable flag in a command line, given as --name=value or as --name value.
func FlagValues(args []string, name string) (values []string) {
	for i, arg := range args {
		if value, ok := strings.CutPrefix(arg, "--"+name+"="); ok {
			values = append(values, value)
		} else if i > 0 && args[i-1] == "--"+name {
			values = append(values, arg)
		}
	}
	return values
}

// ConfigFromFlags converts kube-proxy's flags to the equivalent KubeProxyConfiguration, as JSON.
func ConfigFromFlags(flags map[string]string) string {
	const topLevel = ""
	sections := map[string]map[string]json.RawMessage{topLevel: {"kind": json.RawMessage(`"KubeProxyConfiguration"`)}}
	// set stores a value under a key such as "mode" or "conntrack.min".
	set := func(key string, value json.RawMessage) {
		section, field, isNested := strings.Cut(key, ".")
		if !isNested {
			section = topLevel
			field = key
		}
		if sections[section] == nil {
			sections[section] = map[string]json.RawMessage{}
		}
		sections[section][field] = value
	}

	for name, value := range flags {
		isShort := len(name) <= 3 // skip -v, and shell flags such as the -c of "sh -c"
		if isShort || slices.Contains(irrelevantFlags, name) {
			continue
		}

		switch name {
		case "nodeport-addresses":
			set(configKeysByFlag[name], encodeJSON(splitList(value)))
		case "masquerade-all":
			set("iptables.masqueradeAll", encodeScalar(value))
			set("nftables.masqueradeAll", encodeScalar(value))
		case "feature-gates":
			for _, item := range splitList(value) {
				gate, enabled, _ := strings.Cut(item, "=")
				set("featureGates."+gate, encodeScalar(enabled))
			}
		default:
			set(cmp.Or(configKeysByFlag[name], name), encodeScalar(value))
		}
	}

	for name, section := range sections {
		if name != topLevel {
			sections[topLevel][name] = encodeJSON(section)
		}
	}
	return string(encodeJSON(sections[topLevel]))
}

// encodeScalar encodes a flag's value as a JSON boolean if it is one, and otherwise as a string. Single characters such
// as 0 and 1 stay strings. Numbers need no conversion, because ParseConfig also accepts them as strings.
func encodeScalar(value string) json.RawMessage {
	if b, err := strconv.ParseBool(value); err == nil && len(value) > 1 {
		return encodeJSON(b)
	}
	return encodeJSON(value)
}

func encodeJSON[T bool | string | []string | map[string]json.RawMessage](value T) json.RawMessage {
	text, _ := json.Marshal(value) // these types can always be encoded
	return text
}

// NodeArgs returns the command line of k3s or RKE2, including the settings of config.yaml. Both publish it in an
// annotation of their Node. The result is empty for other nodes.
func NodeArgs(annotations map[string]string) (args []string) {
	annotation := cmp.Or(annotations["k3s.io/node-args"], annotations["rke2.io/node-args"])
	_ = json.Unmarshal([]byte(annotation), &args)
	return args
}

// ConfigFromNodeArgs returns the configuration of the kube-proxy that k3s or RKE2 starts with this command line: their
// defaults, overridden by each --kube-proxy-arg. It returns an empty string if args is empty.
func ConfigFromNodeArgs(args []string) string {
	if len(args) == 0 {
		return ""
	}

	proxyArgs := []string{
		"--conntrack-max-per-core=0",
		"--conntrack-tcp-timeout-established=0s",
		"--conntrack-tcp-timeout-close-wait=0s",
	}
	clusterCIDR := strings.Join(FlagValues(args, "cluster-cidr"), ",") // only k3s and RKE2 server nodes have this flag
	if clusterCIDR != "" {
		proxyArgs = append(proxyArgs, "--cluster-cidr="+clusterCIDR)
	}

	for _, arg := range FlagValues(args, "kube-proxy-arg") {
		proxyArgs = append(proxyArgs, "--"+strings.TrimLeft(arg, "-"))
	}
	return ConfigFromFlags(ParseFlags(proxyArgs))
}
