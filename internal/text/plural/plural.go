// Package plural writes numbers of things in English.
package plural

import (
	"strconv"
	"strings"
)

// Count is "1 node" or "2 nodes".
func Count(n int, thing string) string {
	if n != 1 && strings.HasSuffix(thing, "ss") {
		thing += "es"
	} else if n != 1 {
		thing += "s"
	}
	return strconv.Itoa(n) + " " + thing
}

// Truncate returns the first ones of many texts, and then one such as "and 3 more".
func Truncate(all []string, most int) []string {
	if len(all) <= most {
		return all
	}
	return append(all[:most:most], "and "+strconv.Itoa(len(all)-most)+" more")
}

// List is "a, b", or "a, b and 3 more".
func List(all []string, most int) string {
	if len(all) <= most {
		return strings.Join(all, ", ")
	}
	return strings.Join(all[:most], ", ") + " " + Truncate(all, most)[most]
}
