package kubeadm

import (
	"strings"
	"testing"
)

const v4 = "apiVersion: kubeadm.k8s.io/v1beta4\n"

func TestSetDisabledChangesOneLine(t *testing.T) {
	for name, c := range map[string]struct{ text, want string }{
		"as kubeadm writes it": {v4 + "dns: {}\nproxy: {}\n", v4 + "dns: {disabled: true}\nproxy: {}\n"},
		"other settings": {v4 + "dns:   # ours\n    imageTag: v1 # pinned\n",
			v4 + "dns:   # ours\n    disabled: true\n    imageTag: v1 # pinned\n"},
		"false":            {v4 + "dns:\n  disabled: no # é\n", v4 + "dns:\n  disabled: true # é\n"},
		"one line":         {v4 + "dns: {imageTag: é, disabled: false}", v4 + "dns: {imageTag: é, disabled: true}"},
		"no section":       {"# ours\n---\n" + v4, "# ours\n---\ndns: {disabled: true}\n" + v4},
		"no value":         {v4 + "dns: # none\nkind: x\n", v4 + "dns: {disabled: true} # none\nkind: x\n"},
		"null":             {v4 + "dns: null\n", v4 + "dns: {disabled: true}\n"},
		"in another block": {v4 + "x:\n  dns: {}\ndns: {}\n", v4 + "x:\n  dns: {}\ndns: {disabled: true}\n"},
		"already":          {v4 + "dns: {disabled: yes}\n", v4 + "dns: {disabled: yes}\n"},
		"v1beta3": {"apiVersion: kubeadm.k8s.io/v1beta3\ndns: {}\n",
			"apiVersion: kubeadm.k8s.io/v1beta3\ndns: {}\n"},
		"JSON": {`{"apiVersion": "k/v1beta4", "dns": {}}`, `{"apiVersion": "k/v1beta4", "dns": {"disabled": true}}`},
		"JSON without the section": {`{"apiVersion": "k/v1beta4"}`,
			`{"dns": {"disabled": true}, "apiVersion": "k/v1beta4"}`},
	} {
		for _, saved := range []func(string) string{
			func(s string) string { return s },
			func(s string) string { return "\ufeff" + strings.ReplaceAll(s, "\n", "\r\n") },
		} {
			got, err := SetDisabled(saved(c.text), "dns", true)
			if err != nil || got != saved(c.want) {
				t.Errorf("%s: got %q, %v; want %q", name, got, err, saved(c.want))
			}
			back, err := SetDisabled(got, "dns", false)
			if config, _ := Parse(back); err != nil || config.IsDisabled("dns") {
				t.Errorf("%s: the way back gives %q, %v", name, back, err)
			}
		}
	}
}

func TestSetDisabledRefusesWhatItWouldDamage(t *testing.T) {
	for _, text := range []string{"", "- a\n", "dns: [", v4 + "dns: &both {}\nproxy: *both\n", v4 + "dns: 7\n"} {
		if got, err := SetDisabled(text, "dns", true); err == nil || got != text {
			t.Errorf("%q becomes %q, %v", text, got, err)
		}
	}
}
