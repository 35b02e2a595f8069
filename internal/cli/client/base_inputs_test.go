package client

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestBaseRefusesSymlinksOutOfACheckout(t *testing.T) {
	broken := strings.Replace(shopManifests, "selector: {app: web}", "selector: {app: wbe}", 1)
	files := map[string]string{
		"outside/web.yaml":           strings.ReplaceAll(broken, "name: web}", "name: secret}"),
		"outside/kustomization.yaml": "resources: [web.yaml]",
		"mine":                       "-> old/deploy",
	}
	for _, dir := range []string{"deploy", "copied", "moved", "k"} {
		files["old/"+dir+"/web.yaml"] = shopManifests
		files["plain/.base/"+dir+"/web.yaml"] = shopManifests
	}
	files["old/other/web.yaml"] = broken
	for _, top := range []string{"git/", "plain/"} {
		files[top+"deploy"] = "-> ../outside"
		files[top+"copied"] = "-> .base/copied"
		files[top+"moved"] = "-> other"
		files[top+"other/web.yaml"] = broken
		files[top+"k/kustomization.yaml"] = "-> ../../outside/kustomization.yaml"
	}
	files["git/.git/HEAD"] = ""

	const refused = "leads out of its checkout through a symlink"
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"git: -f deploy --base ../old", 1, refused},
		{"-f git/deploy --base old/deploy", 1, refused},
		{"git: -f deploy/web.yaml --base ../old", 1, refused},
		{"git: -k k --base ../old", 1, refused},
		{"git: -f other --base deploy", 1, refused},
		{"plain: -f deploy --base ../old", 1, refused},
		{"plain: -f copied --base .base", 1, refused},
		{"git: -f moved --base ../old", 3, "1 broken"}, // not compared with old/other
		{"-f mine --base old/k", 0, "0 broken"},
		{"-f old/k --base mine", 0, "0 broken"},
	} {
		t.Run(c.args, func(t *testing.T) {
			out, code := runInTrees(t, files, c.args)
			if code != c.code || !strings.Contains(out, c.want) || strings.Contains(out, "secret") {
				t.Errorf("want exit code %d and %q, got %d and\n%s", c.code, c.want, code, out)
			}
		})
	}
}

// If the linked file were read, its API group would make Argo CD's directory one of plain manifests.
func TestBaseDoesNotReadALinkedKustomization(t *testing.T) {
	outputs := map[string]bool{}
	for _, outside := range []string{"resources: []", "{apiVersion: example.org/v1, kind: Other}"} {
		t.Run(outside, func(t *testing.T) {
			out, _ := runInTrees(t, map[string]string{
				"outside.yaml":               outside,
				"old/a.yaml":                 "",
				"new/app/kustomization.yaml": "-> ../../outside.yaml",
				"new/app/web.yaml":           shopManifests,
				"new/a.yaml": "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a}, " +
					"spec: {source: {path: app}}}",
			}, "-v -f new --base old")
			outputs[out] = true
		})
	}
	if len(outputs) != 1 {
		t.Errorf("the output depends on a file outside the checkout: %v", outputs)
	}
}

func TestBaseWithStdin(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := write("old/a.yaml", shopManifests); err != nil {
		t.Fatal(err)
	}

	for args, want := range map[string]string{
		"-f - --base old/a.yaml": "stdin:5: Service default/web",
		"-f - --base old":        "stdin:5: Service default/web",
		"-f - -f old --base old": "stdin or a pipe must be the only input",
		"-f old/a.yaml --base=-": "read --base",
	} {
		root := NewRoot(&Options{})
		root.SetIn(strings.NewReader(strings.Replace(shopManifests, "selector: {app: web}", "selector: {app: wbe}", 1)))
		out, err := executeRoot(root, strings.Fields("explain --all "+args)...)
		if err == nil || !strings.Contains(out+err.Error(), want) {
			t.Errorf("%s: want a failure with %q, got %v and\n%s", args, want, err, out)
		}
	}
}

func TestBaseWithHelmNeedsHelm(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	out, code := runInTrees(t, map[string]string{"old/a.yaml": "", "new/a.yaml": shopManifests}, "-f new --base old --helm")
	if code != 1 || !strings.Contains(out, "--helm needs Helm") {
		t.Errorf("exit code %d and\n%s", code, out)
	}
}

func TestReportsHidePasswordsInNames(t *testing.T) {
	const manifests = `
{apiVersion: v1, kind: Service, metadata: {name: URL}, spec: {type: NodePort, ports: [{port: 80}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: URL, namespace: URL},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: URL, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: URL},
  spec: {routes: [{match: 'Host("b.test")', services: [{name: URL, port: 80}]}]}}
`
	t.Chdir(t.TempDir())
	text := strings.ReplaceAll(manifests, "URL", `"https://user:hunter2@a.test/"`)
	if err := errors.Join(write("a/a.yaml", shopManifests), write("b/a.yaml", text)); err != nil {
		t.Fatal(err)
	}

	for _, format := range []string{"text", "json", "sarif", "github", "markdown"} {
		for _, paths := range []string{"-f b", "-f b --base a", "-f a --base b"} {
			out := string(transcript(strings.Fields(fmt.Sprintf("explain --all -v -o %s %s", format, paths))))
			if strings.Contains(out, "hunter2") || !strings.Contains(out, "@a.test") {
				t.Errorf("%s as %s:\n%s", paths, format, out)
			}
		}
	}
}
