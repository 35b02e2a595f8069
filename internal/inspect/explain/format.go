package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// MaxAdvice limits the number of suggestions of one kind.
const MaxAdvice = 3

// Above these limits, the text output prints counts instead of lists. JSON and YAML are always complete.
const (
	MaxEndpoints = 30
	MaxLines     = 20
	MaxAddrs     = 10
)

// FormatPorts lists the ports of a Service with their names.
func FormatPorts(s *model.Service) string {
	var parts []string
	for _, p := range s.Ports {
		text := fmt.Sprintf("%d/%s", p.Port, p.Protocol)
		if p.Name != "" {
			text += fmt.Sprintf(" (%s)", p.Name)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, ", ")
}

// FormatContainerPorts lists the ports that containers declare.
func FormatContainerPorts(ports []model.Port) string {
	if len(ports) == 0 {
		return "no ports"
	}
	return FormatPorts(&model.Service{Ports: ports})
}

// Join formats values as a comma-separated list.
func Join[T fmt.Stringer](values []T) string { return strings.Join(model.Strings(values), ", ") }

// SummarizeAddrs formats a list of addresses, truncated to MaxAddrs entries.
func SummarizeAddrs(addrs []netip.Addr) string { return plural.List(model.Strings(addrs), MaxAddrs) }

// SummarizeList formats a list, truncated to MaxAddrs entries. It returns "none" for an empty list.
func SummarizeList(items []string) string { return cmp.Or(plural.List(items, MaxAddrs), "none") }

// JoinFirstThree joins the first three items and counts the rest, as in "a, b, c and 2 more".
func JoinFirstThree(items []string, separator string) string {
	const maxItems = 3
	if len(items) <= maxItems {
		return strings.Join(items, separator)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:maxItems], separator), len(items)-maxItems)
}

// FamilyName returns "IPv4" or "IPv6".
func FamilyName(a netip.Addr) string {
	if a.Is6() {
		return "IPv6"
	}
	return "IPv4"
}

// ParseObjectName parses "NAMESPACE/NAME".
func ParseObjectName(text string) model.ObjectName {
	namespace, name, _ := strings.Cut(text, "/")
	return model.ObjectName{Namespace: namespace, Name: name}
}

// ParsePort parses a port number. It returns 0 for a port name.
func ParsePort(port string) uint16 {
	n, _ := strconv.ParseUint(port, 10, 16)
	return uint16(n)
}

// FormatAddrPort formats an address and port. It omits port 0, which a headless Service without ports has.
func FormatAddrPort(a netip.AddrPort) string {
	if a.Port() == 0 {
		return a.Addr().String()
	}
	return a.String()
}
