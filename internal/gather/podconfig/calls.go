package podconfig

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/facts"
	"minato/internal/model"
)

// CallFinder finds the addresses that pods are configured to call. It scans each file only once, however many pods
// mount it. The zero value is ready to use.
type CallFinder struct{ callsByFile map[fileKey][]facts.Call }

// fileKey identifies a mounted file. It includes the text after variable expansion, which can differ between pods.
type fileKey struct {
	facts.Setting
	text string
}

// nonConfigFileRE matches the names of files that hold no settings, such as web pages, certificates and dashboards.
var nonConfigFileRE = regexp.MustCompile(`(?i)\.(html?|css|js|md|svg|txt|sql|crt|pem|key|pub)$|dashboard|htpasswd`)

// Calls returns the addresses that a pod is configured to call, without duplicates.
func (f *CallFinder) Calls(pod *corev1.Pod, configMap func(name string) *corev1.ConfigMap) []facts.Call {
	if f.callsByFile == nil {
		f.callsByFile = map[fileKey][]facts.Call{}
	}

	values := ContainerSettings(pod, configMap)
	envPorts := findEnvPorts(values)

	var calls []facts.Call
	for _, v := range values {
		key := fileKey{v.Setting, v.Text}
		fileCalls, scanned := f.callsByFile[key]
		switch {
		case v.Kind != KindFile:
			calls = append(calls, scanValue(v, envPorts)...)
		case scanned:
			calls = append(calls, fileCalls...)
		case !nonConfigFileRE.MatchString(v.Name):
			f.callsByFile[key] = scanValue(v, nil)
			calls = append(calls, f.callsByFile[key]...)
		}
	}
	return dedupeCalls(calls)
}

// findEnvPorts returns the environment variables that hold the port of another host, such as DB_PORT. A plain PORT is
// the pod's own port, so it is skipped.
func findEnvPorts(values []Value) map[hostPortPairKey]portSetting {
	ports := map[hostPortPairKey]portSetting{}
	for _, v := range values {
		prefix, isPort := splitHostPortKey(v.Name)
		if isPort && prefix != "" && v.Kind == KindEnv {
			pairKey := hostPortPairKey{keyPrefix: prefix, blockID: v.ContainerIndex}
			ports[pairKey] = portSetting{number: parsePort(strings.TrimSpace(v.Text)), setting: v.Setting}
		}
	}
	return ports
}

// dedupeCalls keeps one call for each address, and prefers certain calls to guessed ones. A call without a port is
// dropped if another call has the same host with a port.
func dedupeCalls(calls []facts.Call) []facts.Call {
	slices.SortStableFunc(calls, func(a, b facts.Call) int {
		return cmp.Or(model.CompareBool(a.Port == 0, b.Port == 0), model.CompareBool(a.Guessed, b.Guessed))
	})

	// Calls with a port come first. Seeing "db:5432" also marks "db" as seen, which drops a later call without a port.
	seen := map[string]bool{}
	return slices.DeleteFunc(calls, func(c facts.Call) bool {
		isDuplicate := seen[c.Address()]
		seen[c.Address()], seen[c.Host] = true, true
		return isDuplicate
	})
}
