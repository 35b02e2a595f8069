package model

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// DNSConfig is the user's DNS configuration, as written. Package corefile parses it.
type DNSConfig struct {
	Corefile   string            `json:"Corefile"`
	Custom     map[string]string `json:"Custom"` // further files by name
	ConfigMaps map[string]string `json:"Maps"`   // the ConfigMap that contains each of these files
}

// DNSProblem is a part of a DNSConfig that is not in force.
type DNSProblem struct {
	File    string  // "Corefile", or a name from Custom
	Text    string  // includes the line number
	Invalid bool    // the whole configuration is unusable
	Code    DNSCode // may be empty
	Advice  string  // may be empty
}

// DNSCode names a kind of DNSProblem. Package corefile lists them.
type DNSCode string

func (p DNSProblem) String() string { return strings.TrimSuffix(p.Text+"; "+p.Advice, "; ") }

// Equal reports whether both have the same content; either may be nil.
func (c *DNSConfig) Equal(o *DNSConfig) bool {
	return c == o || (c != nil && o != nil && c.Corefile == o.Corefile && maps.Equal(c.Custom, o.Custom) &&
		maps.Equal(c.ConfigMaps, o.ConfigMaps))
}

func (c *DNSConfig) writeText(w io.Writer) {
	fmt.Fprintf(w, "dns corefile=%d bytes custom=%v\n", len(c.Corefile), slices.Sorted(maps.Keys(c.Custom)))
}

// SetDNS records the DNS configuration, unless it is unchanged; nil means that there is none. The caller must not use c
// afterwards.
func (e *Editor) SetDNS(c *DNSConfig) {
	e.snapshot.DNSSynced = true
	if !c.Equal(e.snapshot.DNS) {
		e.snapshot.DNS = c
	}
}
