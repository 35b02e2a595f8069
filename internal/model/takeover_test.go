package model

import (
	"strings"
	"testing"
)

func TestSeveralClassesCanBeTakenOver(t *testing.T) {
	for _, flags := range [][]string{{"a,b"}, {"a", "b"}, {" a, b,"}, {"", "a", "b"}} {
		var p IngressPolicy
		for _, value := range flags {
			if err := p.AddTakeOverClasses(value); err != nil {
				t.Fatal(err)
			}
		}
		if !p.TakesOver("a") || !p.TakesOver("b") || p.TakesOver("") || p.TakesOver("a,b") {
			t.Errorf("%q takes over %q", flags, p.TakenOverClasses())
		}
	}
}

func TestConfigMapsOfClasses(t *testing.T) {
	var p IngressPolicy
	if _, named := p.ClassConfigMap("a"); named {
		t.Error("a ConfigMap is named without the flag")
	}
	for _, value := range []string{"edge/all", "a=edge/a, b=none"} {
		if err := p.AddTakeOverConfigMaps(value); err != nil {
			t.Fatal(err)
		}
	}
	for class, want := range map[string]ObjectName{"a": {"edge", "a"}, "b": {}, "c": {"edge", "all"}} {
		if got, named := p.ClassConfigMap(class); got != want || !named {
			t.Errorf("class %s: %s, want %s", class, got, want)
		}
	}
	for classes, valid := range map[string]bool{"": false, "a": false, "a,b": true} {
		if p.TakeOverClass = classes; (p.ValidateTakeOver() == nil) != valid {
			t.Errorf("with the classes %q: %v", classes, p.ValidateTakeOver())
		}
	}
	for value, want := range map[string]string{
		"name": "names no ConfigMap", "a=": "names no ConfigMap", "x/y/z": "names no ConfigMap",
		"a=edge/other": "a has two", "edge/other": "every class has two",
	} {
		if err := p.AddTakeOverConfigMaps(value); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", value, err, want)
		}
	}
}
