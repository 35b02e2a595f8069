package registries

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const ownMirror = `[host."http://127.0.0.1:1"]
capabilities = ["pull","resolve"]
header."authorization" = ["secret"]
`

func folderOf(t *testing.T, files map[string]string) *HostsDir {
	t.Helper()
	f := &HostsDir{SourceDir: t.TempDir(), Dir: t.TempDir(), MirrorURL: "http://127.0.0.1:1", MirrorAuth: "secret"}
	for name, text := range files {
		file := filepath.Join(f.SourceDir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

// synced returns a hosts.toml of containerd, and the problems of all folders.
func synced(t *testing.T, f *HostsDir, registry string) (string, []ConfigError) {
	t.Helper()
	problems, err := f.Sync()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(f.Dir, registry, hostsFile))
	if err != nil {
		t.Fatal(err)
	}
	return string(text), problems
}

func TestHostsKeepTheirOrderAndSettingsBehindTheMirror(t *testing.T) {
	const given = `server = "https://last"
[header]
  x-a = "1"
[host."z.lan"]
  skip_verify = true
  insecure = true
[host.'http://a.lan/v2/x']
  capabilities = ["pull"]
  override_path = true
  [host.'http://a.lan/v2/x'.header]
    x-b = ["2", "3"]
`
	const want = `server = "https://last"
header."x-a" = ["1"]
` + ownMirror + `[host."z.lan"]
capabilities = ["pull","resolve","push"]
skip_verify = true
[host."http://a.lan/v2/x"]
capabilities = ["pull"]
override_path = true
header."x-b" = ["2","3"]
`
	for _, text := range []string{given, "\ufeff" + strings.ReplaceAll(given, "\n", "\r\n")} {
		f := folderOf(t, map[string]string{"docker.io/hosts.toml": text})
		got, problems := synced(t, f, "docker.io")
		if got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		if len(problems) != 1 || problems[0].BreaksPulls || !strings.Contains(problems[0].String(), `"z.lan".insecure`) {
			t.Errorf("problems %v, want a warning of the unknown key", problems)
		}
		f.SourceDir = ""
		got, _ = synced(t, f, defaultDirName)
		if left, err := os.ReadDir(f.Dir); err != nil || len(left) != 1 || got != ownMirror {
			t.Errorf("without the setting: folders %v, %v, and\n%s", left, err, got)
		}
	}
}

func TestABrokenFolderIsNamedAndLeavesOnlyLoadedImages(t *testing.T) {
	for text, want := range map[string]string{
		"\n\n[host.\"a\"\n": "line ", `server = "ftp://a"`: "not a URL", `capabilities = ["pul"]`: `"pul"`,
		`ca = "gone.crt"`: "gone.crt", `ca = "hosts.toml"`: "PEM", `ca = 1`: "must be a string", `host = "a"`: "host",
		`client = "hosts.toml"`: "client certificate", `[host.mirror.lan]`: "quotes", `skip_verify = "true"`: "skip_verify",
		`header = "a"`: "must be a table", `server = "ftp://ci:hush@a"`: `"ftp://***@a" is not a URL`,
	} {
		f := folderOf(t, map[string]string{"quay.io/hosts.toml": text, "ghcr.io/hosts.toml": `server = "http://a"`})
		got, problems := synced(t, f, "quay.io")
		if len(problems) != 1 || !problems[0].BreaksPulls || !strings.Contains(problems[0].String(), want) ||
			!strings.Contains(problems[0].String(), "quay.io/hosts.toml") {
			t.Errorf("%s: problems %v, want %s", text, problems, want)
		}
		if !strings.HasPrefix(got, `server = "http://127.0.0.1:1"`) || !strings.HasSuffix(got, ownMirror) {
			t.Errorf("%s: another host is left:\n%s", text, got)
		}
		if other, _ := synced(t, f, "ghcr.io"); other != "server = \"http://a\"\n"+ownMirror {
			t.Errorf("%s: the other registry has\n%s", text, other)
		}
	}
	for _, source := range []string{filepath.Join(t.TempDir(), "gone"),
		folderOf(t, map[string]string{hostsFile: ""}).SourceDir} {
		if problems := CheckSettings(source); len(problems) != 1 || !problems[0].BreaksPulls {
			t.Errorf("%s: problems %v", source, problems)
		}
	}
}
