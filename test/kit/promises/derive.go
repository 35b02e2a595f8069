package promises

import (
	"cmp"
	"encoding"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// AddJSON adds the fields that encoding/json writes for a type, as NAME=TYPE. Each nested object is a subject of its
// own, named by its path.
func (s Set) AddJSON(subject string, t reflect.Type) {
	s.Add(subject, "is="+s.jsonType(subject, t, nil))
}

// jsonType names a type, and adds its fields. outer are the structs that contain it.
func (s Set) jsonType(path string, t reflect.Type, outer []reflect.Type) string {
	switch kind := t.Kind(); {
	case reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextMarshaler]()) || kind == reflect.String:
		return "string"
	case kind == reflect.Pointer:
		return s.jsonType(path, t.Elem(), outer)
	case kind == reflect.Slice || kind == reflect.Array:
		return "[" + s.jsonType(path, t.Elem(), outer) + "]"
	case kind == reflect.Map:
		return "{" + s.jsonType(path, t.Elem(), outer) + "}"
	case kind == reflect.Struct:
		if !slices.Contains(outer, t) {
			s.addFields(path, t, append(outer, t))
		}
		return "object"
	case kind >= reflect.Int && kind <= reflect.Float64:
		return "number"
	default:
		return kind.String()
	}
}

func (s Set) addFields(path string, t reflect.Type, outer []reflect.Type) {
	for f := range t.Fields() {
		switch name, _, _ := strings.Cut(f.Tag.Get("json"), ","); {
		case f.Anonymous && name == "" && f.Type.Kind() == reflect.Struct:
			s.addFields(path, f.Type, outer)
		case f.IsExported() && name != "-":
			name = cmp.Or(name, f.Name)
			s.Add(path, name+"="+s.jsonType(path+" ."+name, f.Type, outer))
		}
	}
}

var label = regexp.MustCompile(`[{,](\w+)="(?:[^"\\]|\\.)*"`)

// AddMetrics adds the metrics of a page in the text format of Prometheus, with their types and labels. Those of the Go
// runtime are left out, because they change with its version.
func (s Set) AddMetrics(prefix, page string) {
	subject := ""
	for line := range strings.Lines(page) {
		if words := strings.Fields(line); len(words) == 4 && words[1] == "TYPE" {
			if subject = ""; !strings.HasPrefix(words[2], "go_") || words[2] == "go_goroutines" {
				subject = prefix + words[2]
				s.Add(subject, "is="+words[3])
			}
		} else if subject != "" && line[0] != '#' {
			for _, found := range label.FindAllStringSubmatch(line, -1) {
				s.Add(subject, found[1])
			}
		}
	}
}

var description = regexp.MustCompile(`fqName: "(\w+)".*variableLabels: \{(.*)\}\}$`)

// AddDescriptions adds the metrics that a collector describes, also those that have no sample yet.
func (s Set) AddDescriptions(c prometheus.Collector) {
	all := make(chan *prometheus.Desc)
	go func() { c.Describe(all); close(all) }()
	for d := range all {
		if found := description.FindStringSubmatch(d.String()); found != nil { // a Desc shows its fields only as text
			s.Add(found[1], strings.Fields(strings.ReplaceAll(found[2], ",", " "))...)
		}
	}
}
