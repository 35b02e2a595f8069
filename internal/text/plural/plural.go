// Package plural formats counts and lists in English.
package plural

import (
	"strconv"
	"strings"
)

// Count returns a number with its noun, such as "1 node" or "2 nodes".
func Count(n int, noun string) string {
	if n != 1 && strings.HasSuffix(noun, "ss") {
		noun += "es"
	} else if n != 1 {
		noun += "s"
	}
	return strconv.Itoa(n) + " " + noun
}

// Truncate returns the first limit items. If there are more, it appends an item such as "and 3 more".
func Truncate(items []string, limit int) []string {
	if len(items) <= limit {
		return items
	}
	return append(items[:limit:limit], "and "+strconv.Itoa(len(items)-limit)+" more")
}

// List joins the first limit items, as in "a, b" or "a, b and 3 more".
func List(items []string, limit int) string {
	if len(items) <= limit {
		return strings.Join(items, ", ")
	}
	return strings.Join(items[:limit], ", ") + " " + Truncate(items, limit)[limit]
}
