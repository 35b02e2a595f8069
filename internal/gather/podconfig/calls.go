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

// CallFinder finds the calls of pods. It scans a file only once, however many pods use it. The zero value is ready.
type CallFinder struct{ callsByFile map[fileKey][]facts.Call }

type fileKey struct {
	facts.Setting
	text string
}

// nonConfigFileRE matches the files that are pages, texts, certificates or dashboards.
var nonConfigFileRE = regexp.MustCompile(`(?i)\.(html?|css|js|md|svg|txt|sql|crt|pem|key|pub)$|dashboard|htpasswd`)

// Calls returns the addresses that a pod is configured to call, each one once.
func (f *CallFinder) Calls(pod *corev1.Pod, configMap func(name string) *corev1.ConfigMap) (all []facts.Call) {
	if f.callsByFile == nil {
		f.callsByFile = map[fileKey][]facts.Call{}
	}

	values := Values(pod, configMap)
	ports := map[portScope]portSetting{}
	for _, v := range values {
		if shared, isPort := keyStem(v.Name); isPort && shared != "" && v.Kind == KindEnv { // PORT is the pod's own
			ports[portScope{shared, v.ContainerIndex}] = portSetting{parsePort(strings.TrimSpace(v.Text)), v.Setting}
		}
	}

	for _, v := range values {
		key := fileKey{v.Setting, v.Text}
		switch calls, scanned := f.callsByFile[key]; {
		case v.Kind != KindFile:
			all = append(all, scanValue(v, ports)...)
		case scanned:
			all = append(all, calls...)
		case !nonConfigFileRE.MatchString(v.Name):
			f.callsByFile[key] = scanValue(v, nil)
			all = append(all, f.callsByFile[key]...)
		}
	}
	return dedupeCalls(all)
}

// dedupeCalls keeps the first call to each address. A host without a port adds nothing to one with a port.
func dedupeCalls(calls []facts.Call) []facts.Call {
	slices.SortStableFunc(calls, func(a, b facts.Call) int {
		return cmp.Or(model.CompareBool(a.Port == 0, b.Port == 0), model.CompareBool(a.Guessed, b.Guessed))
	})
	seen := map[string]bool{}
	return slices.DeleteFunc(calls, func(c facts.Call) bool {
		isDuplicate := seen[c.Address()]
		seen[c.Address()], seen[c.Host] = true, true
		return isDuplicate
	})
}
