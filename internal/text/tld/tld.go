// Package tld recognizes top-level domains.
package tld

import (
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"
)

// IsKnown reports whether a label is a top-level domain, on the internet or in local networks.
func IsKnown(label string) bool {
	_, known := publicsuffix.PublicSuffix(label)
	return known || IsLocalName(label)
}

// IsLocalName reports whether a name lies in a domain that people use for their own networks.
func IsLocalName(name string) bool {
	return slices.Contains(localDomains, name[strings.LastIndexByte(name, '.')+1:])
}

var localDomains = []string{
	"lan", "local", "localdomain", "localhost", "home", "homelab", "lab", "internal", "intranet",
	"corp", "private", "arpa", "test", "example", "invalid", "consul", "docker",
}
