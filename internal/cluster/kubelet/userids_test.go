//go:build linux

package kubelet

import (
	"fmt"
	"strings"
	"testing"

	v1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/sys/idmap"
)

func TestARootlessNodeNamesTheIDThatItLacks(t *testing.T) {
	ids := mappedIDs{idmap.Parse([]byte("0 1 2000")), idmap.Parse([]byte("0 1 3000"))}
	for spec, want := range map[string]string{
		"securityContext: {runAsUser: 1999, runAsGroup: 2999}": "<nil>",
		"securityContext: {runAsUser: 2000}":                   "user 2000 does not",
		"securityContext: {runAsGroup: 3000}":                  "group 3000 does not",
		"securityContext: {fsGroup: 3001}":                     "below 3000",
		"securityContext: {supplementalGroups: [1, 3002]}":     "/etc/subgid",
		"containers: [{securityContext: {runAsUser: 2001}}]":   "user 2001 does not",
	} {
		var pod v1.Pod
		if err := yaml.Unmarshal([]byte(spec), &pod.Spec); err != nil {
			t.Fatal(err)
		}
		if err := ids.checkPod(&pod); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", spec, err, want)
		}
	}
}
