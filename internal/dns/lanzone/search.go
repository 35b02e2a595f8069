package lanzone

import (
	"strings"

	"minato/internal/text/tld"
)

// CapturesOutsideNames reports whether appending a search domain to an outside name can give a name in the zone. zone
// is empty if there is none. Pods must not inherit such a domain from the host: they try their search domains first, so
// anybody who may create an Ingress could answer for example.com.
func CapturesOutsideNames(zone, searchDomain string) bool {
	if zone == "" {
		return false
	}

	domain := strings.ToLower(strings.TrimSuffix(searchDomain, "."))
	if strings.HasSuffix("."+domain, "."+zone) {
		return true
	}

	// A parent of the zone completes only names with the same ending, as home.arpa does go.dev for the zone dev.home.arpa.
	ending, isParent := strings.CutSuffix(zone, "."+domain)
	return isParent && tld.IsKnown(ending[strings.LastIndexByte(ending, '.')+1:])
}
