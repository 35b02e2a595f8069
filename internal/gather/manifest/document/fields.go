package document

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Field returns the JSON value of a field such as "spec.ports[1].port", or nil if it does not exist.
func (d *Document) Field(field string) []byte {
	value, _ := d.JSON()
	path := strings.FieldsFunc(DottedPath(field), func(c rune) bool { return c == '.' })
	for pos := 0; pos < len(path); pos++ {
		key := path[pos]
		if i, err := strconv.Atoi(key); err == nil && i >= 0 {
			if items := DecodeLenient[[]json.RawMessage](value); i < len(items) {
				value = items[i]
				continue
			}
		}

		fields := DecodeLenient[map[string]json.RawMessage](value)
		for fields[key] == nil && pos+1 < len(path) { // label keys may contain dots
			pos++
			key += "." + path[pos]
		}
		value = fields[key]
	}
	return value
}

// WalkLeaves calls visit for each string and non-negative number in a JSON value, with its dotted path.
func WalkLeaves(value []byte, path string, visit func(path, text string)) {
	const maxDepth = 32 // bounds the cost: each level parses its whole subtree again
	switch {
	case len(value) == 0 || strings.Count(path, ".") > maxDepth:
	case value[0] == '{':
		fields := DecodeLenient[map[string]json.RawMessage](value)
		for _, key := range slices.Sorted(maps.Keys(fields)) {
			WalkLeaves(fields[key], path+"."+key, visit)
		}
	case value[0] == '[':
		for i, item := range DecodeLenient[[]json.RawMessage](value) {
			WalkLeaves(item, path+"."+strconv.Itoa(i), visit)
		}
	case value[0] == '"':
		visit(path, DecodeLenient[string](value))
	case value[0] >= '0' && value[0] <= '9':
		visit(path, string(value))
	}
}
