package model

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// DNSConfig is the user's DNS configuration in its raw form. Package corefile parses it.
type DNSConfig struct {
	Corefile    string            `json:"Corefile"`
	CustomFiles map[string]string `json:"Custom"` // additional files, by file name
	ConfigMaps  map[string]string `json:"Maps"`   // the ConfigMap that contains each file, by file name
}

// DNSProblem describes a part of a DNSConfig that was rejected or has no effect.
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

// Equal reports whether c and other have the same content. Either may be nil.
func (c *DNSConfig) Equal(other *DNSConfig) bool {
	if c == other {
		return true
	}
	if c == nil || other == nil {
		return false
	}
	return c.Corefile == other.Corefile &&
		maps.Equal(c.CustomFiles, other.CustomFiles) &&
		maps.Equal(c.ConfigMaps, other.ConfigMaps)
}

func (c *DNSConfig) writeText(w io.Writer) {
	fmt.Fprintf(w, "dns corefile=%d bytes custom=%v\n", len(c.Corefile), slices.Sorted(maps.Keys(c.CustomFiles)))
}

// SetDNS records the DNS configuration, which is nil if there is none. It keeps the old pointer if the content is
// unchanged. The caller must not use c afterwards.
func (e *Editor) SetDNS(c *DNSConfig) {
	e.snapshot.DNSSynced = true
	if !c.Equal(e.snapshot.DNS) {
		e.snapshot.DNS = c
	}
}
