package client

import (
	"errors"
	"strings"
	"testing"
)

func TestTheExitCodesOfMigrateIngress(t *testing.T) {
	const classless = `{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"},
		"spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}}`
	works := strings.Replace(classless, `"spec": {`, `"spec": {"ingressClassName": "nginx", `, 1)
	broken := strings.Replace(works, "80", `"80"`, 1)
	for _, c := range []struct {
		flags, stdin string
		code         int
		begins       string // the output
	}{
		{"--strict", works, 0, "works    default/web"},
		{"-n shop", classless, 0, "differs  shop/web"},
		{"--strict", classless, 3, "differs  default/web"},
		{"--strict -o json", classless, 3, "{"},
		{"--values", works, 0, "ingress:\n  classes:\n    nginx:\n"},
		{"--values --strict", classless, 3, ""},
		{"--values", broken, ExitFailed, ""},
		{"--values -o json", works, ExitUsage, ""},
		{"--context other", works, ExitUsage, ""},
	} {
		root := newPluginRoot()
		root.SetIn(strings.NewReader(c.stdin))
		out, err := executeRoot(root, strings.Fields("migrate ingress -f - "+c.flags)...)
		code := 0
		if exit, ok := errors.AsType[*ExitError](err); ok {
			code = exit.Code
		} else if err != nil {
			code = ExitFailed
		}
		if code != c.code || !strings.HasPrefix(out, c.begins) || c.begins == "" && out != "" {
			t.Errorf("%s: exit code %d (%v), want %d; output:\n%s", c.flags, code, err, c.code, out)
		}
	}
}
