package legacyroute

import (
	"reflect"
	"testing"

	"sigs.k8s.io/yaml"
)

func specWith(t *testing.T, session string) (spec Object) {
	t.Helper()
	if err := yaml.Unmarshal([]byte("{rules: [{name: first}, {sessionPersistence: {"+session+"}}]}"), &spec); err != nil {
		t.Fatal(err)
	}
	return spec
}

func TestTheFieldsOfSessionsAreRenamed(t *testing.T) {
	for _, c := range []struct{ old, want string }{
		{"sessionName: s", "cookie: {name: s}"},
		{"sessionName: s, cookieConfig: {lifetimeType: Permanent}", "cookie: {name: s, lifetimeType: Permanent}"},
		{"cookieConfig: {typo: a}", "cookie: {typo: a}"},
		{"type: Header, sessionName: s", "type: Header, header: {name: s}"},
		{"sessionName: old, cookie: {name: new}", "cookie: {name: new}"},
		{"sessionName: s, cookie: {path: /a}", "cookie: {name: s, path: /a}"},
		{"cookie: {name: s}", "cookie: {name: s}"},
	} {
		spec := specWith(t, c.old)
		if got := Translate(spec); !reflect.DeepEqual(got, specWith(t, c.want)) {
			t.Errorf("%s became %v, want %s", c.old, got, c.want)
		}

		both, _ := AddNewFields(spec)
		if _, changed := AddNewFields(both); changed {
			t.Errorf("%s changes again after it has become %v", c.old, both)
		}
		if !reflect.DeepEqual(spec, specWith(t, c.old)) {
			t.Errorf("%s was modified in place: %v", c.old, spec)
		}
	}
}
