package manifest_test

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/manifest"
)

// readPaths returns the first Set.
func readPaths(paths []string, stdin io.Reader, namespace string) (*manifest.Set, error) {
	sets, err := manifest.ReadPerRoot(manifest.Input{Paths: paths, Stdin: stdin, Namespace: namespace})
	if err != nil {
		return nil, err
	}
	return sets[0], nil
}

func read(t *testing.T, documents ...string) *manifest.Set {
	t.Helper()
	s, err := readPaths([]string{"-"}, strings.NewReader(strings.Join(documents, "\n---\n")), "")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// services returns "name:port" of the Services that are in the files.
func services(s *manifest.Set) string {
	var all []string
	for _, o := range s.Objects {
		if svc, ok := o.(*corev1.Service); ok && s.FormatPosition("Service", svc.Namespace, svc.Name, "") != "" {
			all = append(all, fmt.Sprint(svc.Name, ":", svc.Spec.Ports[0].Port))
		}
	}
	return strings.Join(all, " ")
}

// service returns a Service of six lines, with its port in the last one.
func service(name string, port int) string {
	return fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: %s}\nspec:\n  ports:\n  - port: %d", name, port)
}

func inUTF16(text string, order binary.AppendByteOrder) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func TestEveryFormGivesTheSameObjectsAndTheRightLine(t *testing.T) {
	const (
		a = `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}, "spec": {"ports": [{"port": 1}]}}`
		b = "{\n\t\"apiVersion\": \"v1\", \"kind\": \"Service\", \"metadata\": {\"name\": \"b\"},\n" +
			"\t\"spec\": {\"ports\": [\n\t\t{\"port\": 2}]}\n}"
	)
	two := service("a", 1) + "\n---\n" + service("b", 2) + "\n"
	crlf := strings.ReplaceAll(two, "\n", "\r\n")
	for name, c := range map[string]struct{ text, position string }{
		"documents":          {two, "stdin:13"},
		"empty documents":    {"---\n# nothing\n---\n\n--- # é\n" + two + "---\n...\n", "stdin:18"},
		"a directive":        {"%YAML 1.2\n---\n" + two, "stdin:15"},
		"ends of documents":  {strings.Replace(two, "---", "...", 1), "stdin:13"},
		"CRLF":               {crlf, "stdin:13"},
		"CR":                 {strings.ReplaceAll(two, "\n", "\r"), "stdin:13"},
		"byte order marks":   {"\ufeff" + strings.Replace(crlf, "---", "\ufeff---", 1), "stdin:13"},
		"PowerShell":         {inUTF16("\ufeff"+crlf, binary.LittleEndian), "stdin:13"},
		"big-endian UTF-16":  {inUTF16("\ufeff"+two, binary.BigEndian), "stdin:13"},
		"Latin-1 in comment": {"# caf\xe9\n" + two, "stdin:14"},
		"Helm":               {strings.Replace(two, "---", "---\n# Source: c/b.yaml", 1), "stdin:14 (c/b.yaml)"},
		"concatenated JSON":  {"\ufeff" + a + "\n\n" + b, "stdin:6"},
		"JSON with 2.0":      {a + strings.Replace(b, "2", "2.0", 1), "stdin:4"},
		"JSON in one line":   {a + b, "stdin:4"},
		"JSON in documents":  {"--- " + a + "\n---\n" + b, "stdin:6"},
		"List":               {`{"apiVersion": "v1", "kind": "List", "items": [` + a + ",\n" + b + "]}", "stdin:5"},
		"List of the API": {"apiVersion: v1\nkind: ServiceList\nitems:\n" +
			"- {metadata: {name: a}, spec: {ports: [{port: 1}]}}\n" +
			"- metadata: {name: b}\n  spec:\n    ports: [{port: 2}]", "stdin:7"},
		"anchors": {"apiVersion: v1\nkind: List\nitems:\n- &a\n  apiVersion: v1\n  kind: Service\n  metadata: {name: a}\n" +
			"  spec:\n    ports:\n    - {name: x, port: 1}\n    - &p {name: z, port: 2}\n" +
			"- <<: *a\n  metadata: {name: b}\n  spec: {ports: [{<<: *p}]}", "stdin:11"},
		"a repeated key":      {two + "    port: 2\n", "stdin:14"},
		"the same one twice":  {two + "---\n" + service("b", 2), "stdin:20"},
		"other built-in kind": {two + "---\napiVersion: policy/v1\nkind: PodDisruptionBudget", "stdin:13"},
	} {
		s := read(t, c.text)
		position := s.FormatPosition("Service", "default", "b", "spec.ports[0].port")
		if services(s) != "a:1 b:2" || position != c.position || len(s.Problems) > 0 {
			t.Errorf("%s: %q with the port of b at %q, problems %v; want a:1 b:2 and %q", name, services(s), position,
				s.Problems, c.position)
		}
	}
}

func TestPositionIsThatOfTheClosestFieldThatIsWritten(t *testing.T) {
	s := read(t, `# a comment
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels:
        app: web
        app.kubernetes.io/name: web
    spec:
      containers:
      - name: a
      - name: b`)
	for _, c := range [][4]string{
		{"Deployment", "web", "", "stdin:2"},
		{"Deployment", "web", "status.x", "stdin:2"},
		{"Deployment", "web", "spec.template.spec.containers[1].ports[0]", "stdin:15"},
		{"Deployment", "web", "spec.template.spec.containers[2]", "stdin:13"},
		{"Pod", "web-pod", "", "stdin:7"},
		{"Pod", "web-pod", "metadata.labels[app.kubernetes.io/name]", "stdin:11"},
		{"Service", "web", "", ""},
		{"Service", "kubernetes", "", ""},
	} {
		if got := s.FormatPosition(c[0], "default", c[1], c[2]); got != c[3] {
			t.Errorf("%q is at %q", c, got)
		}
	}
}

func TestABrokenDocumentIsReportedAndStopsNoOther(t *testing.T) {
	const head = "apiVersion: v1\nkind: Service\nmetadata: {name: x}\n" // lines 8 to 10
	bomb := "a0: &a0 [x, x, x, x, x, x, x, x, x]"
	for i := 1; i < 10; i++ {
		bomb += fmt.Sprintf("\na%d: &a%[1]d [%s]", i, strings.Repeat(fmt.Sprintf("*a%d, ", i-1), 9))
	}
	for text, want := range map[string]string{
		head + "spec:\n  type: a: b": "stdin:12: invalid YAML: mapping values are not allowed",
		head + "spec:\n\ttype: a":    "stdin:12: invalid YAML: the line is indented with a tab",
		head + "spec: *other":        "stdin:11: invalid YAML: a value begins with *, but is no alias",
		head + "spec: &s {<<: *s}":   "stdin:8: invalid YAML: anchor 's' value contains itself",
		bomb:                         "stdin:8: invalid YAML: document contains excessive aliasing",
		"{\"kind\": \"Service\",\n\"a\": 1\n\"b\": 2}": "stdin:10: invalid JSON",
		head + head:                              `stdin:12: the document has a second "kind"`,
		"kind: Service":                          "stdin:8: this is not a Kubernetes object",
		"Error: chart not found":                 "stdin:8: this is not a Kubernetes object",
		"[]":                                     "stdin:8: this is an array",
		"apiVersion: v1\nkind: List\nitems: [1]": "stdin:10: this is not a Kubernetes object",
		"apiVersion: v1\nkind: List\nitems: {}":  "stdin:8: the items of a List must be an array",

		head + "spec:\n  type: {{ .Values.type }}":        "stdin:12: this is a template",
		"{{- if .Values.on }}\n" + head + "{{- end }}":    "stdin:8: this is a template",
		head + "spec:\n  ports:\n  - port: '{{ .Port }}'": "stdin:13: Service default/x: this is a template",

		"apiVersion: extensions/v1beta1\nkind: Ingress\nmetadata: {name: x}": "stdin:8: Ingress default/x: Kubernetes " +
			"1.22 and later do not serve extensions/v1beta1; use networking.k8s.io/v1",
		"apiVersion: v1\nkind: Deployment\nmetadata: {name: x}": "stdin:8: Deployment default/x: the API has no " +
			"Deployment in v1; use apps/v1",
		"apiVersion:\u00a0v1\nkind: Service": "stdin:9: invalid YAML: mapping values are not allowed in this context; " +
			"line 8 has a no-break space",
		"apiVersion: v1\nkind: Serivce\nmetadata: {name: x}": `stdin:9: Serivce default/x: the API has no kind "Serivce"`,
		"apiVersion: v1\nkind: service\nmetadata: {name: x}": `stdin:9: service default/x: the API has no kind "service"`,
		"apiVersion: v1\nkind: LIST\nitems: [{}]":            `stdin:9: LIST: the API has no kind "LIST"; write List`,
		"apiVersion: v1\nkind: Ｌｉｓｔ\nitems: [{}]":            `stdin:9: Ｌｉｓｔ: the API has no kind "Ｌｉｓｔ"; write List`,
		"apiVersion: v1\nkind: Lsit\nitems: [{}]":            `stdin:9: Lsit: the API has no kind "Lsit"; write List`,
		"apiVersion: v1\nkind: Host\nmetadata: {name: x}":    `stdin:9: Host default/x: the API has no kind "Host"; check`,
		"apiVersion: v1\nkind: Secrets\nmetadata: {name: x}": `stdin:9: Secrets default/x: the API has no kind "Secrets"`,
		"apiVersion: rbac.authorization.k8s.io/v1\nkind: Rolebinding\nmetadata: {name: x}": "stdin:9: Rolebinding " +
			`default/x: the API has no kind "Rolebinding"; write RoleBinding`,
		head + "spec:\n  ports:\n  - {name: a, port: 1}\n  - {name: b, port: '2'}": "stdin:14: Service default/x: " +
			"the API rejects it: spec.ports[1].port must be a whole number, but is a string",
		head + "spec:\n  selector:\n    app: x\n    version: 1": "stdin:14: Service default/x: the API rejects it: " +
			"spec.selector.version must be a string in quotes, but is a number",
		head + "spec:\n  ports:\n  - port: 80\n    targetPort: '81'": "stdin:14: Service default/x: the API rejects it: " +
			`spec.ports[0].targetPort: Invalid value: "81": a number in quotes counts as a name`,
	} {
		s := read(t, service("a", 1), text, service("b", 2))
		if len(s.Problems) != 1 || !strings.HasPrefix(s.Problems[0].String(), want) || s.Problems[0].Warning ||
			services(s) != "a:1 b:2" {
			t.Errorf("%s\ngives %q and %q, want %q", text, services(s), s.Problems, want)
		}
	}
}

func TestProblemsOfObjectsThatAreStillUsed(t *testing.T) {
	const pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n  containers:\n  - name: c\n"
	for _, c := range []struct {
		text, services, problem string
		warning                 bool
	}{
		{service("a", 1) + "\n    targetport: 2", "a:1",
			"stdin:7: Service default/a: unknown field spec.ports[0].targetport", false},
		{pod + "    port: 80", "", "stdin:7: Pod default/p: unknown field spec.containers[0].port", false},
		{pod + "    future: true", "", "stdin:7: Pod default/p: unknown field spec.containers[0].future", true},
		{service("a", 1) + "\n---\n" + service("a", 2), "a:2",
			"stdin:8: Service default/a: it replaces the object of the same name at stdin:1", true},
		{service("a", 1) + "\n    nodePort: 30001\n  type: NodePort\n---\n" + service("b", 2) +
			"\n    nodePort: 30001\n  type: NodePort", "a:1", "stdin:16: Service default/b: the API rejects it: " +
			"spec.ports[0].nodePort is 30001, which Service default/a already has, at stdin:1", false},
	} {
		s := read(t, c.text)
		if len(s.Problems) != 1 || !strings.HasPrefix(s.Problems[0].String(), c.problem) ||
			s.Problems[0].Warning != c.warning || services(s) != c.services {
			t.Errorf("%s\ngives %q and %+v", c.text, services(s), s.Problems)
		}
	}
}

func TestAFolderMayHaveOtherFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"k/a.yaml": service("a", 1), "k/deep/er/b.YML": service("b", 2), "k/.git/c.yaml": service("c", 3),
		"k/rendered/templates/d.yaml": service("d", 4), "k/notes.txt": service("e", 5),
		"k/chart/Chart.yaml": "apiVersion: v2\nname: chart", "k/chart/values.yaml": "kind: Deployment\nreplicas: 1",
		"k/chart/templates/s.yaml": "{{ nonsense",
		"k/half.yaml":              "kind: Service\n",
		"k/patch.json":             `[{"op": "add"}]`, "k/tsconfig.json": "{\n// comment\n\"a\": [}",
		"k/typo.yaml": "apiversion: v1\nkind: Service\nmetadata: {name: f}",
	} {
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for link, to := range map[string]string{"k/loop": ".", "k/loop.yaml": ".", "link": "k"} {
		if err := os.Symlink(to, link); err != nil {
			t.Fatal(err)
		}
	}
	s, err := readPaths([]string{"link", "link/a.yaml"}, nil, "")
	if err != nil {
		t.Fatal(err)
	}
	if got := services(s); got != "b:2 d:4 a:1" {
		t.Errorf("the Services are %s", got)
	}
	var problems []string
	for _, p := range s.Problems {
		problems = append(problems, fmt.Sprint(p.Position, " warning ", p.Warning))
	}
	if want := []string{"link/chart warning true", "link/typo.yaml:1 warning false"}; !slices.Equal(problems, want) {
		t.Errorf("the problems are %q, want %q", s.Problems, want)
	}
	if want := []string{"link/half.yaml"}; !slices.Equal(s.SkippedFiles, want) {
		t.Errorf("skipped %q, want %q", s.SkippedFiles, want)
	}
}

type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

func TestInputWithoutManifestsIsAnError(t *testing.T) {
	empty := t.TempDir()
	for _, c := range []struct {
		path, namespace string
		stdin           io.Reader
		want            string
	}{
		{"-", "", strings.NewReader(""), "no Kubernetes object in stdin"},
		{"-", "", strings.NewReader("---\n# Source: a\n"), "no Kubernetes object in stdin"},
		{"-", "", endless{}, "stdin is larger than the limit of 64 MiB"},
		{"-", "Shop", nil, `"Shop" is not a valid name of a namespace`},
		{empty, "", nil, "no Kubernetes object in " + empty},
		{"missing.yaml", "", nil, "read manifests: open missing.yaml: no such file or directory"},
		{"https://example.org/a.yaml", "", nil,
			"https://example.org/a.yaml is a URL; download it first, or pipe it to -f -"},
	} {
		if _, err := readPaths([]string{c.path}, c.stdin, c.namespace); err == nil || err.Error() != c.want {
			t.Errorf("the error is %v, want %s", err, c.want)
		}
	}
	s := read(t, inUTF16(service("a", 1), binary.LittleEndian))
	if len(s.Problems) != 1 || !strings.Contains(s.Problems[0].Reason, "save it as UTF-8") {
		t.Errorf("UTF-16 without a byte order mark gives %q", s.Problems)
	}
}

func FuzzRead(f *testing.F) {
	f.Add(service("a", 1) + "\n  selector: {app: a}\n---\n" + deployment("a", "app: a"))
	f.Add(`{"apiVersion": "v1", "kind": "List", "items": [{"apiVersion": "v1", "kind": "Endpoints", "subsets": [{}]}]}`)
	f.Add("apiVersion: a.io/v1\nkind: Endpoints\nmetadata: &m {name: a}\n" +
		"spec: {template: {<<: *m, spec: {containers: [{}]}}}")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := readPaths([]string{"-"}, strings.NewReader(text), "")
		if err != nil {
			return
		}
		s.Unrendered.ExplainMissingPods("default", "a")
		for _, p := range s.Problems {
			if !strings.HasPrefix(p.Position.String(), "stdin:") || p.Reason == "" {
				t.Errorf("a problem lacks its position or its reason: %+v", p)
			}
		}
	})
}
