package flagfile

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

// read returns the settings of a file as "LINE NAME VALUES; ...", or the error without the folder.
func read(t testing.TB, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "f.yaml")
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	var all []string
	err := Read(file, func(s Setting) error {
		if strings.HasPrefix(s.Name, "unknown") {
			return fmt.Errorf("%s is not %q", s.Name, s.Values)
		}
		all = append(all, fmt.Sprintf("%d %s %q", s.Line, s.Name, s.Values))
		return nil
	})
	if err != nil {
		return strings.TrimPrefix(err.Error(), filepath.Dir(file)+"/")
	}
	return strings.Join(all, "; ")
}

func TestEverySettingIsReadAsItIsWritten(t *testing.T) {
	for content, want := range map[string]string{
		"":                                  ``,
		"# nothing\n---\n":                  ``,
		"---\na: 1\n---\nb: 2\n...\n---\n":  `2 a ["1"]; 4 b ["2"]`,
		"a: 1\n\ufeff---\n\ufeffb: 2\n":     `1 a ["1"]; 3 b ["2"]`,
		"a: [010, 1.10, 1e3, 0x1F, no]":     `1 a ["010" "1.10" "1e3" "0x1F" "no"]`,
		"a: [2024-01-02, 1_000, 1:30, .5]":  `1 a ["2024-01-02" "1_000" "1:30" ".5"]`,
		"a:\nb: ~\nc: []\nd: 'null'":        `1 a []; 2 b []; 3 c []; 4 d ["null"]`,
		"a:\n- x\n-\n- y\n":                 `1 a ["x" "y"]`,
		"a: &l [&v x, y]\nb: *l\nc: [*v]":   `1 a ["x" "y"]; 2 b ["x" "y"]; 3 c ["x"]`,
		"<<: {a: 1, b: 2}\na: 3\n":          `2 a ["3"]; 1 b ["2"]`,
		"a: |\n  text\n":                    `1 a ["text"]`,
		`{"a": ["x"], "b": true, "c": 1.0}`: `1 a ["x"]; 1 b ["true"]; 1 c ["1.0"]`,
	} {
		if got := read(t, content); got != want {
			t.Errorf("%q:\n got %s\nwant %s", content, got, want)
		}
	}
}

func TestTheEncodingOfAFileChangesNothing(t *testing.T) {
	const clean = "# 港\na: 1\nb:\n- x\n"
	windows := strings.ReplaceAll(clean, "\n", "\r\n")
	all := []string{windows, "\ufeff" + windows, strings.ReplaceAll(clean, "\n", "\r"),
		strings.ReplaceAll(clean, " ", "\u00a0")}
	for _, order := range []unicode.Endianness{unicode.LittleEndian, unicode.BigEndian} {
		text, err := unicode.UTF16(order, unicode.UseBOM).NewEncoder().String(windows)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, text)
	}
	for _, content := range all {
		if got := read(t, content); got != `2 a ["1"]; 3 b ["x"]` {
			t.Errorf("%q: %s", content, got)
		}
	}
}

func TestErrorsNameTheFileTheLineAndTheKey(t *testing.T) {
	for content, want := range map[string]string{
		"a: 1\nb: 2\na: 3\n":         "f.yaml:3: a is already set in line 1",
		"a: 1\n---\na: 3\n":          "f.yaml:3: a is already set in line 1",
		"a: 1\nb:\n  c: 2\n":         "f.yaml:2: b must be a value or a list of values",
		"a: [[x]]":                   "f.yaml:1: a must be a value or a list of values",
		"a: &a [*a]":                 "f.yaml:1: a must be a value or a list of values",
		"&a {<<: *a}":                `f.yaml:1: expected settings in the form "key: value"`,
		"a: [x, null]":               "f.yaml:1: the list of a contains null",
		"a: 1\n---\nb=2\n":           `f.yaml:3: expected settings in the form "key: value", but found "b=2"`,
		"a: 1\n[b]: 2\n":             "f.yaml:2: a key must be the name of a flag",
		"a: 1\nunknown:\n\n- x\n":    `f.yaml:2: unknown is not ["x"]`,
		"a: b: c\n":                  `f.yaml:1: invalid YAML at or after "a: b: c"`,
		"a: 1\nb: c: d\n":            `f.yaml:2: invalid YAML at or after "b: c: d"`,
		"a: 1\nb: [x, y\nc: 1\n":     `f.yaml:2: invalid YAML at or after "b: [x, y"`,
		"a: 1\nb: *x\n":              `f.yaml:2: invalid YAML at or after "b: *x": unknown anchor`,
		"a:\n\t- x\n":                "indent with spaces, not tabs",
		"a: 1\nb: caf\xe9\n":         `f.yaml:2: "b: caf\xe9" has a character that YAML does not allow`,
		"a\x00:\x00 \x001\x00\n\x00": "save the file as UTF-8",
	} {
		if got := read(t, content); !strings.Contains(got, want) {
			t.Errorf("%q:\n got %s\nwant %s", content, got, want)
		}
	}
}

func TestHugeInputsAreRefusedWithLittleMemory(t *testing.T) {
	var keys strings.Builder
	for i := range 50000 {
		fmt.Fprintf(&keys, "unknown%d: 1\n", i)
	}
	long := strings.Repeat("x", 500000)
	for want, content := range map[string]string{
		"f.yaml is larger than 1 MiB":         strings.Repeat(keys.String(), 3),
		"f.yaml:1: unknown0 is not":           keys.String(),
		"f.yaml:1: a has more than 10000":     "a: [" + strings.Repeat("x,", maxValuesPerKey+1) + "]",
		"f.yaml:1: b has more than 10000":     "b: " + strings.Repeat("x,", maxValuesPerKey+1),
		"f.yaml:2: with the aliases in b":     "a: &a " + long + "\nb: [" + strings.Repeat("*a,", 9000) + "]",
		"f.yaml:1: a key must be the name of": "? " + long + "\n: 1",
		"f.yaml:1: unknown is not":            "unknown: " + long,
		"exceeded max depth":                  "a: " + strings.Repeat("[", 500000),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got := read(t, content)
		runtime.ReadMemStats(&after)
		used := (after.TotalAlloc - before.TotalAlloc) >> 20
		if !strings.Contains(got, want) || len(got) > 500 || used > 64 {
			t.Errorf("with %d MiB: %.600s\nwant %s", used, got, want)
		}
	}
	if err := Read("/dev/zero", nil); err == nil || !strings.Contains(err.Error(), "/dev/zero is larger than 1 MiB") {
		t.Errorf("/dev/zero: %v", err)
	}
}

func TestAPathMayBeginWithTheHomeFolder(t *testing.T) {
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("SUDO_UID", "")
	t.Setenv("HOME", "/home/ann")
	for text, want := range map[string]string{
		"~": "/home/ann", "~/lab": "/home/ann/lab", "$HOME/lab": "/home/ann/lab", "${HOME}/lab": "/home/ann/lab",
		"~" + me.Username + "/lab": filepath.Join(me.HomeDir, "lab"), "": "", "./~/lab": "./~/lab", "/a/~": "/a/~",
		"/dev/null": "/dev/null",
	} {
		if got, err := ExpandFilePath(text); got != want || err != nil {
			t.Errorf("%q: %q, %v, want %q", text, got, err, want)
		}
	}
	huge := filepath.Join(t.TempDir(), "huge")
	if err := os.WriteFile(huge, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(huge, 4<<30); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"~no-such-user/lab", "$PWD/lab", "/dev/zero", huge} {
		if got, err := ExpandFilePath(text); err == nil {
			t.Errorf("%q is accepted as %q", text, got)
		}
	}
}

func FuzzRead(f *testing.F) {
	for _, seed := range []string{"a: 1\n---\nb: [x, 'y']\n", "a: &l [&v x]\n<<: [{b: *l}]\n? c\n: |\n  d\n",
		"\xff\xfea\x00"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, content string) {
		if got := read(t, content); strings.Contains(got, "f.yaml:0:") {
			t.Errorf("an error without a line: %s", got)
		}
	})
}
