package message

import (
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"minato/internal/model"
)

// ValidHost reports whether host is a host name or a bracketed IP address, with an optional valid port. Routing ignores
// the port, but backends receive it and build links from it.
func ValidHost(host string) bool {
	name, port := model.SplitHost(host)
	if port != "" {
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return false
		}
	}

	// Only an IPv6 address in brackets may contain colons. It must not have a zone, such as "%eth0".
	forbidden := ":[]"
	if len(name) > 2 && name[0] == '[' && name[len(name)-1] == ']' {
		name = name[1 : len(name)-1]
		forbidden = "%[]"
	}

	if name == "" || name == "." || strings.Contains(name, "..") {
		return false
	}
	return httpguts.ValidHostHeader(name) && !strings.ContainsAny(name, forbidden)
}
