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
type CallFinder struct{ files map[file][]facts.Call }

type file struct {
	facts.Setting
	text string
}

// notSettings matches the files that are pages, texts, certificates or dashboards.
var notSettings = regexp.MustCompile(`(?i)\.(html?|css|js|md|svg|txt|sql|crt|pem|key|pub)$|dashboard|htpasswd`)

// Calls returns the addresses that a pod is configured to call, each one once.
func (f *CallFinder) Calls(pod *corev1.Pod, configMap func(name string) *corev1.ConfigMap) (all []facts.Call) {
	if f.files == nil {
		f.files = map[file][]facts.Call{}
	}

	values := Values(pod, configMap)
	ports := map[scope]portSetting{}
	for _, v := range values {
		if shared, isPort := stem(v.Name); isPort && shared != "" && v.Kind == KindEnv { // PORT is the pod's own
			ports[scope{shared, v.ContainerIndex}] = portSetting{number(strings.TrimSpace(v.Text)), v.Setting}
		}
	}

	for _, v := range values {
		key := file{v.Setting, v.Text}
		switch calls, scanned := f.files[key]; {
		case v.Kind != KindFile:
			all = append(all, scan(v, ports)...)
		case scanned:
			all = append(all, calls...)
		case !notSettings.MatchString(v.Name):
			f.files[key] = scan(v, nil)
			all = append(all, f.files[key]...)
		}
	}
	return distinct(all)
}

// distinct keeps the first call to each address. A host without a port adds nothing to one with a port.
func distinct(all []facts.Call) []facts.Call {
	slices.SortStableFunc(all, func(a, b facts.Call) int {
		return cmp.Or(model.CompareBool(a.Port == 0, b.Port == 0), model.CompareBool(a.Guessed, b.Guessed))
	})
	seen := map[string]bool{}
	return slices.DeleteFunc(all, func(c facts.Call) bool {
		twice := seen[c.Address()]
		seen[c.Address()], seen[c.Host] = true, true
		return twice
	})
}
