package kustomize_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"

	"minato/internal/gather/manifest/kustomize"
)

const service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {a: b}, ports: [{port: 80}]}}"

// folderWith writes files, of which those without an extension can be run.
func folderWith(t *testing.T, files map[string]string) string {
	t.Helper()
	top, err := filepath.EvalSymlinks(t.TempDir())
	for name, text := range files {
		file := filepath.Join(top, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o755))
	}
	if err != nil {
		t.Fatal(err)
	}
	return top
}

func render(folder string) (objects []string, r kustomize.Result) {
	r = kustomize.Render(kustomize.Target{Dir: folder, DisplayName: filepath.Base})
	for _, d := range r.Documents {
		value, _ := d.JSON()
		objects = append(objects, string(value))
	}
	return objects, r
}

func TestTheCleanedKustomizationGivesWhatKustomizeGives(t *testing.T) {
	const patch = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {type: %s}\n"
	for _, fields := range []string{
		"commonLabels: {x: one}\nlabels: [{pairs: {z: two}}]",
		"patches: [{path: balancer.yaml}]\npatchesStrategicMerge: [nodeport.yaml]",
		"patchesStrategicMerge: ['{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort}}']",
		"namePrefix: a-\ncommonLabels: {x: one}\npatchesJson6902: [{path: select.yaml, " +
			"target: {version: v1, kind: Service, name: a-web}}]",
		"commonLabels: {x: one}\npatchesJson6902: [{path: select.yaml, target: {version: v1, kind: Service, name: web}}]\n" +
			"replacements: [{source: {kind: Service, fieldPath: spec.selector.x}, " +
			"targets: [{select: {kind: Service}, fieldPaths: [spec.selector.a]}]}]",
		"transformers: ['{apiVersion: builtin, kind: AnnotationsTransformer, metadata: {name: a}, " +
			`annotations: {a: "https://a.invalid"}, fieldSpecs: [{path: metadata/annotations, create: true}]}']`,
		"transformers: [prefix.yaml]",
		"transformers: [plugins]",
		"configMapGenerator: [{name: a, files: [select.yaml, other=prefix.yaml], envs: [a.env]}]",
		"components: [component]",
		"resources: [flux/kustomization.yaml]",
	} {
		prefix := "{apiVersion: builtin, kind: PrefixTransformer, metadata: {name: p}, prefix: p-, " +
			"fieldSpecs: [{path: metadata/name}]}"
		folder := folderWith(t, map[string]string{"kustomization.yaml": "bases: [base]\n" + fields,
			"base/kustomization.yml": "resources: [web.yaml]", "base/web.yaml": service, "a.env": "A=1",
			"nodeport.yaml": fmt.Sprintf(patch, "NodePort"), "balancer.yaml": fmt.Sprintf(patch, "LoadBalancer"),
			"select.yaml": "- {op: replace, path: /spec/selector/x, value: three}", "prefix.yaml": prefix,
			"flux/kustomization.yaml": "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: a}, " +
				"spec: {path: a}}",
			"plugins/kustomization.yaml": "resources: [two.yaml]",
			"plugins/two.yaml":           prefix + "\n---\n" + strings.NewReplacer(": p", ": q", ": qr", ": pr").Replace(prefix),
			"component/Kustomization":    "{apiVersion: kustomize.config.k8s.io/v1alpha1, kind: Component, namespace: c}"})
		original, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), folder)
		if err != nil {
			t.Fatal(fields, err)
		}
		var want []string
		for _, o := range original.Resources() {
			value, err := o.MarshalJSON()
			if want = append(want, string(value)); err != nil {
				t.Fatal(err)
			}
		}
		if got, r := render(folder); !slices.Equal(got, want) || len(r.Problems) > 0 {
			t.Errorf("%s\ngives %s and %v\nwant  %s", fields, got, r.Problems, want)
		}
	}
}

func TestNothingIsFetchedOrRun(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()
	const program = "#!/bin/sh\n: > \"${0%/*}/ran\"\n"
	programs := folderWith(t, map[string]string{"git": program, "helm": program, "docker": program, "plugin": program})
	t.Setenv("PATH", programs)
	builtIn := func(kind, fields string) string {
		return "['{apiVersion: builtin, kind: " + kind + ", metadata: {name: a}, " + fields + "}']"
	}
	function := func(config string) string {
		return `['{apiVersion: a/v1, kind: A, metadata: {name: a, annotations: {config.kubernetes.io/function: "` +
			config + `"}}}']`
	}
	for _, fields := range []string{
		"bases: [URL]", "bases: [URL/a/b.git//c]", "bases: [git@127.0.0.1:a/b]", "components: [URL]", "crds: [URL]",
		"configurations: [URL]", "openapi: {path: URL}", "replacements: [{path: URL}]", "patches: [{path: URL}]",
		"patchesStrategicMerge: [URL]", "patchesJson6902: [{path: URL, target: {name: web}}]",
		"configMapGenerator: [{name: a, files: [URL]}]", "configMapGenerator: [{name: a, files: [a=URL]}]",
		"secretGenerator: [{name: a, envs: [URL]}]", "secretGenerator: [{name: a, env: URL}]",
		"helmCharts: [{name: a, repo: URL}]", "helmChartInflationGenerator: [{chartName: a, chartRepoUrl: URL}]",
		"generators: [URL]", "transformers: [URL]", "validators: [URL]", "transformers: [indirect]",
		"transformers: " + builtIn("PatchTransformer", "path: URL"),
		"transformers: " + builtIn("PatchTransformer", `Path: "\x68TTP:`+strings.TrimPrefix(server.URL, "http:")+`"`),
		"generators: " + builtIn("ConfigMapGenerator", "files: [a=URL]"),
		"generators: " + builtIn("HelmChartInflationGenerator", "name: a"),
		"generators: " + function("exec: {path: "+programs+"/plugin}"), "transformers: " + function("container: {image: a}"),
	} {
		folder := folderWith(t, map[string]string{"web.yaml": service,
			"kustomization.yaml":          "resources: [web.yaml]\n" + strings.ReplaceAll(fields, "URL", server.URL),
			"indirect/kustomization.yaml": "resources: [" + server.URL + "]"})
		objects, r := render(folder)
		if !slices.ContainsFunc(objects, func(o string) bool { return strings.Contains(o, `"Service"`) }) ||
			len(r.Problems) != 1 || !r.Problems[0].Warning {
			t.Errorf("%s: want the Service and one warning, got %s and %+v", fields, objects, r.Problems)
		}
	}
	// If a configuration is no valid object, kustomize looks for a file or a folder with the name of its entry.
	const nameless = `{"apiVersion":"builtin","kind":"LabelTransformer"}`
	fetching := "{apiVersion: builtin, kind: PatchTransformer, metadata: {name: a}, path: '" + server.URL + "'}"
	if _, r := render(folderWith(t, map[string]string{"kustomization.yaml": "transformers: [a.yaml]", "a.yaml": nameless,
		nameless: fetching, ".minato-0/kustomization.yaml": "resources: [a.yaml]", ".minato-0/a.yaml": fetching,
	})); !r.Failed {
		t.Errorf("a configuration without a name gives %+v", r)
	}
	// The parser chooses one of these keys by chance, so a text that fails once may pass the next time.
	chancy := folderWith(t, map[string]string{
		"kustomization.yaml": "commonAnnotations: {1: [x], '1': a}\nresources: [" + server.URL + "]"})
	for range 200 {
		render(chancy)
	}
	// kustomize would clone this, although the folder exists.
	folder := folderWith(t, map[string]string{"kustomization.yaml": "resources: [git@127.0.0.1/a/b]",
		"git@127.0.0.1/a/b/kustomization.yaml": "resources: [web.yaml]", "git@127.0.0.1/a/b/web.yaml": service})
	if objects, r := render(folder); len(objects) != 1 {
		t.Errorf("a folder with the name of a repository gives %s and %+v", objects, r.Problems)
	}
	if _, err := os.Stat(filepath.Join(programs, "ran")); err == nil || requests.Load() > 0 {
		t.Errorf("a program has run: %t; requests: %d", err == nil, requests.Load())
	}
}

func TestAPatchForARemoteBaseKeepsTheRestRendered(t *testing.T) {
	objects, r := render(folderWith(t, map[string]string{"web.yaml": service,
		"kustomization.yaml": "namespace: a\nresources: [web.yaml, 'https://git.invalid/base']\npatches: [{path: p.yaml}]",
		"p.yaml": strings.Replace(service, "web", "remote", 1) + "\n---\n" +
			strings.Replace(service, "a: b", "a: c", 1),
	}))
	if want := []kustomize.UnrenderedSource{{Source: "the base https://git.invalid/base",
		Namespace: "a"}}; len(objects) != 1 ||
		!strings.Contains(objects[0], `{"a":"c"}`) || !slices.Equal(r.Unrendered, want) {
		t.Errorf("got %s, %+v and %+v", objects, r.Unrendered, r.Problems)
	}
}

func TestARemoteComponentLeavesAGap(t *testing.T) {
	_, r := render(folderWith(t, map[string]string{"web.yaml": service,
		"kustomization.yaml": "resources: [web.yaml]\ncomponents: ['https://git.invalid/part']"}))
	if want := []kustomize.UnrenderedSource{{Source: "the base https://git.invalid/part"}}; !slices.Equal(r.Unrendered,
		want) {
		t.Errorf("got %+v and %+v", r.Unrendered, r.Problems)
	}
}

func TestNothingOutsideTheRepositoryIsRead(t *testing.T) {
	for _, fields := range []string{"resources: [../web.yaml]", "resources: [link.yaml]", "resources: [TOP/web.yaml]",
		"configMapGenerator: [{name: a, files: [../web.yaml]}]", "configMapGenerator: [{name: a, files: [.git/config]}]",
		"generators: ['{apiVersion: builtin, kind: ConfigMapGenerator, metadata: {name: a}, files: [../web.yaml]}']"} {
		top := folderWith(t, map[string]string{"web.yaml": service, "repository/.git/config": service})
		folder := filepath.Join(top, "repository")
		if err := errors.Join(os.Symlink("../web.yaml", filepath.Join(folder, "link.yaml")), os.WriteFile(
			filepath.Join(folder, "kustomization.yaml"), []byte(strings.ReplaceAll(fields, "TOP", top)), 0o644)); err != nil {
			t.Fatal(err)
		}
		objects, r := render(folder)
		if strings.Contains(fmt.Sprint(objects), "selector") || !strings.Contains(fmt.Sprint(r.Problems), "outside the") {
			t.Errorf("%s gives %s and %+v", fields, objects, r.Problems)
		}
	}
}

func TestAliasesThatNeverEndAreAnError(t *testing.T) {
	const endless = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: &a {b: *a}"
	for _, fields := range []string{"resources: [a.yaml]", "patches: [{path: a.yaml}]",
		`patches: [{patch: 'data: {"a":&a [*a]}'}]`, "resources: [a.yaml]\nconfigMapGenerator: [{name: b, files: [a.yaml]}]",
		fmt.Sprintf("patches: [{patch: %q}]", endless)} {
		_, r := render(folderWith(t, map[string]string{"kustomization.yaml": fields, "a.yaml": endless}))
		if len(r.Problems) != 1 || r.Problems[0].Warning || !strings.Contains(r.Problems[0].Reason, "contains itself") {
			t.Errorf("%s gives %+v", fields, r.Problems)
		}
	}
}

func TestAScriptInAConfigMapNeedNotBeYAML(t *testing.T) {
	_, r := render(folderWith(t, map[string]string{
		"kustomization.yaml": "configMapGenerator: [{name: b, files: [run.sh]}]",
		"run.sh":             "rm *.old >&2\ncat <<EOF\napiVersion: v1\nEOF\n",
	}))
	if len(r.Problems) != 0 {
		t.Errorf("got %+v", r.Problems)
	}
}
