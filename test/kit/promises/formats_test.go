package promises

import (
	"bytes"
	"encoding"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/liveprobe"
	"minato/internal/inspect/report"
	"minato/internal/model"
)

// formats are stored on disk, or pass between binaries of different releases. Release c9e19091 wrote the files in
// testdata, with every field set. Never rewrite them.
var formats = map[string]reflect.Type{
	"probe-request.json": reflect.TypeFor[liveprobe.ProbeRequest](),
	"probe-reply.json":   reflect.TypeFor[liveprobe.ProbeResponse](),
	"dns-config.json":    reflect.TypeFor[model.DNSConfig](),
	"kernel-state.json":  reflect.TypeFor[explain.KernelState](),
	"pools.json":         reflect.TypeFor[report.Pools](),
}

func TestWhatAReleaseWroteIsReadAndWrittenUnchanged(t *testing.T) {
	for file, format := range formats {
		t.Run(file, func(t *testing.T) {
			released, err := os.ReadFile(filepath.Join("testdata", file))
			if err != nil {
				t.Fatal(err)
			}

			value := reflect.New(format).Interface()
			if err := json.Unmarshal(released, value); err != nil {
				t.Fatal(err)
			}
			rewritten, err := json.Marshal(value)
			if err != nil {
				t.Fatal(err)
			}

			today := leaves(t, rewritten)
			for path, want := range leaves(t, released) {
				if today[path] != want {
					t.Errorf("%s is %q, but the release wrote %s", path, today[path], want)
				}
			}
		})
	}
}

// leaves returns the scalars of a JSON document by their paths. Of a list, it takes the first item.
func leaves(t *testing.T, document json.RawMessage) map[string]string {
	t.Helper()
	children := map[string]json.RawMessage{}
	document = bytes.TrimSpace(document)
	switch document[0] {
	case '{':
		if err := json.Unmarshal(document, &children); err != nil {
			t.Fatal(err)
		}
	case '[':
		var items [1]json.RawMessage
		if err := json.Unmarshal(document, &items); err != nil {
			t.Fatal(err)
		}
		children["0"] = items[0]
	default:
		return map[string]string{"": string(document)}
	}

	all := map[string]string{}
	for name, child := range children {
		for path, value := range leaves(t, child) {
			all["."+name+path] = value
		}
	}
	return all
}

func TestEveryFieldOfAFormatHasAJSONName(t *testing.T) {
	var check func(format reflect.Type)
	check = func(format reflect.Type) {
		switch format.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			check(format.Elem())
		case reflect.Struct:
			isText := format.Implements(reflect.TypeFor[encoding.TextMarshaler]())
			if isText || !strings.HasPrefix(format.PkgPath(), "minato/") {
				return
			}
			for field := range format.Fields() {
				name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
				if name == "-" || !field.IsExported() {
					continue
				}
				if name == "" && !field.Anonymous {
					t.Errorf("%s.%s needs a JSON tag, or renaming it changes the format", format, field.Name)
				}
				check(field.Type)
			}
		}
	}
	for _, format := range formats {
		check(format)
	}
}
