package message

import (
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"minato/internal/model"
)

// ValidHost accepts a name or an address in brackets, with or without a port. Rules ignore the port, but backends get
// it and make links with it.
func ValidHost(host string) bool {
	name, port := model.SplitHost(host)
	if port != "" {
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return false
		}
	}
	forbidden := ":[]"
	if len(name) > 2 && name[0] == '[' && name[len(name)-1] == ']' {
		name = name[1 : len(name)-1]
		forbidden = "%[]"
	}
	return name != "" && name != "." && httpguts.ValidHostHeader(name) && !strings.ContainsAny(name, forbidden) &&
		!strings.Contains(name, "..")
}
