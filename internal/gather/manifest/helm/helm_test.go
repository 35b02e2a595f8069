package helm

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"minato/internal/gather/manifest/document"
	"minato/test/kit/testenv"
)

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}

// render returns the objects and the problems of a chart with one template.
func render(t *testing.T, template string, change func(*Renderer, *Release)) (out string) {
	r, err := NewRenderer(t.Context(), "1.30.0", nil, io.Discard)
	if err != nil {
		return err.Error()
	}
	top, _ := filepath.EvalSymlinks(t.TempDir())
	write(t, top+"/c/Chart.yaml", "{apiVersion: v2, name: c, version: 1.0.0}")
	write(t, top+"/c/templates/t.yaml", "apiVersion: v1\nkind: ConfigMap\ndata:\n  a: "+template)
	rel := Release{Name: "r", Namespace: "n", Chart: Chart{Dir: top + "/c", RootDir: top}, Source: document.Split("f",
		[]byte("{}"))[0]}
	if change != nil {
		change(r, &rel)
	}
	result := r.StartRender(rel)()
	for _, d := range result.Documents {
		out += string(d.Field("data.a"))
	}
	return fmt.Sprint(out, result.Problems)
}

func TestAChartIsUntrusted(t *testing.T) {
	testenv.WithEachHelm(t, testUntrustedCharts)
}

func testUntrustedCharts(t *testing.T) {
	const forever = "{{ range until 99999 }}{{ range until 99999 }}{{ end }}{{ end }}"
	outside := filepath.Join(t.TempDir(), "outside")
	write(t, outside+"/Chart.yaml", "{apiVersion: v2, name: canary, version: 1.0.0}")
	link := func(to string) func(*Renderer, *Release) {
		return func(_ *Renderer, rel *Release) {
			if err := os.Symlink(to, rel.Chart.Dir+"/link"); err != nil {
				t.Fatal(err)
			}
		}
	}
	const read = `{{ .Files.Get "link" | quote }}`
	for name, c := range map[string]struct {
		template string
		change   func(*Renderer, *Release)
		want     string
	}{
		"a link inside":  {read, link("Chart.yaml"), "name: c,"},
		"a link outside": {read, link(outside + "/Chart.yaml"), "leads out of the repository"},
		"a link to a hidden file": {read, func(r *Renderer, rel *Release) {
			write(t, rel.Chart.RootDir+"/.env", "canary")
			link("../.env")(r, rel)
		}, "leads to a hidden file"},
		"hidden values": {"x{{ .Values.a }}", func(_ *Renderer, rel *Release) {
			write(t, rel.Chart.RootDir+"/.own/v", "a: canary")
			rel.AddValuesFile(rel.Chart.RootDir, rel.Chart.RootDir+"/.own/v", "v")
		}, `"x"`},
		"a flag in an error": {"{{ fail .Values.a }}",
			func(_ *Renderer, rel *Release) { rel.AddValuesText("v", []byte("a: --password=hunter2")) }, ": ***"},
		"a circle": {read, link("."), "not rendered"},
		"a dependency outside": {"a", func(_ *Renderer, rel *Release) {
			path, _ := filepath.Rel(rel.Chart.Dir, outside)
			write(t, rel.Chart.Dir+"/requirements.yaml", "dependencies: [{name: d, repository: 'file://"+path+"'}]")
		}, "leads out of the repository"},
		"a name like a flag": {"a", func(_ *Renderer, rel *Release) { rel.Name = "--version" }, "invalid release name"},
		"a value like a flag": {"{{ .Values.a | quote }}",
			func(_ *Renderer, rel *Release) { rel.Settings = []Setting{{Name: "a", Value: "--debug,b=1"}} }, `"--debug,b=1"`},
		"a cluster": {`{{ lookup "v1" "Secret" "" "" | toJson }}`, nil, "{}[]"},
		"no end":    {forever, func(r *Renderer, _ *Release) { r.timeout = time.Second }, "longer than 1s"},
		"memory": {`{{ $a := repeat 1500000000 "a" }}` + forever, nil, map[bool]string{true: "MiB of memory",
			false: "longer than"}[runtime.GOOS == "linux"]},
		"a key in an error": {"{{ fail (toYaml .Values) }}",
			func(_ *Renderer, rel *Release) { rel.AddValuesText("v", []byte(`key: "first\nsecond"`)) }, "*** ***"},
		"a password in an error": {"{{ fail (b64enc .Values.db.password) }}",
			func(_ *Renderer, rel *Release) { rel.AddValuesText("v", []byte("db: {password: hunter2}")) }, ": ***"},
	} {
		if got := render(t, c.template, c.change); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

// A script stands in for Helm, which could not show these.
func TestHelmGetsNothingOfTheUserAndHasLimits(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	t.Setenv("TOKEN", "canary")
	t.Setenv("KUBECONFIG", "/")
	const version = "[ $1 != version ] || { echo v3.16.0; exit; }\n"
	for script, want := range map[string]string{
		"echo v3.15.4":       "needs Helm 3.16",
		version + "exec yes": "larger than 64 MiB",
		version + `[ -e $KUBECONFIG -o -e $HELM_PLUGINS ] || echo "{apiVersion: v1, kind: A, data: {a: x$TOKEN}}"`: `"x"[]`,
	} {
		write(t, dir+"/helm", "#!/bin/sh\n"+script)
		if got := render(t, "", nil); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", script, got, want)
		}
	}
}
