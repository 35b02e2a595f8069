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

// Above these limits, the text gives numbers instead of lists. JSON and YAML are always complete.
const (
	MaxEndpoints = 30
	MaxLines     = 20
	MaxAddrs     = 10
)

// PortList lists the ports of a Service with their names.
func PortList(s *model.Service) string {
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

// ContainerPortList lists the ports that containers declare.
func ContainerPortList(ports []model.Port) string {
	if len(ports) == 0 {
		return "no ports"
	}
	return PortList(&model.Service{Ports: ports})
}

// Join lists values with commas.
func Join[T fmt.Stringer](all []T) string { return strings.Join(model.Strings(all), ", ") }

// Few lists addresses, but only the first ones if there are many.
func Few(all []netip.Addr) string { return plural.List(model.Strings(all), MaxAddrs) }

// SomeOf lists texts, but only the first ones if there are many.
func SomeOf(all []string) string { return cmp.Or(plural.List(all, MaxAddrs), "none") }

// FirstOf joins the first items of a list.
func FirstOf(all []string, separator string) string {
	const most = 3
	if len(all) <= most {
		return strings.Join(all, separator)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(all[:most], separator), len(all)-most)
}

// FamilyOf names the IP family of an address.
func FamilyOf(a netip.Addr) string {
	if a.Is6() {
		return "IPv6"
	}
	return "IPv4"
}

// ObjectName reads NAMESPACE/NAME.
func ObjectName(text string) model.ObjectName {
	namespace, name, _ := strings.Cut(text, "/")
	return model.ObjectName{Namespace: namespace, Name: name}
}

// Number parses a port number. It returns 0 for a port name.
func Number(port string) uint16 {
	n, _ := strconv.ParseUint(port, 10, 16)
	return uint16(n)
}

// Written formats an address without its port if the port is 0, as for a headless Service without ports.
func Written(a netip.AddrPort) string {
	if a.Port() == 0 {
		return a.Addr().String()
	}
	return a.String()
}
