package registries

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// render returns the files of containerd's folder for a registry.
func (f *HostsDir) render(r registry) map[string][]byte {
	mirror := host{
		url:          f.MirrorURL,
		Capabilities: []string{"pull", "resolve"},
		Header:       map[string]values{"authorization": {f.MirrorAuth}},
	}
	if r.err != nil {
		r = registry{server: mirror}
	}
	if f.MirrorURL != "" {
		r.hosts = slices.Insert(slices.Clone(r.hosts), 0, mirror)
	}

	files := map[string][]byte{}
	var b strings.Builder
	write := func(prefix string, h host) {
		if len(h.authorities) > 0 {
			h.CA = values{fmt.Sprintf("ca-%d.pem", len(files))}
			files[h.CA[0]] = h.authorities
		}
		h.write(&b, prefix)
	}
	if r.server.url != "" {
		fmt.Fprintf(&b, "server = %s\n", encode(r.server.url))
	}

	write("", r.server)
	// The parser of containerd 1.x refuses the brackets of an IPv6 address in the name of a table, and containerd 2 takes
	// the order of hosts only from tables.
	dotted := f.IsContainerdV1 && slices.ContainsFunc(r.hosts, func(h host) bool { return strings.Contains(h.url, "[") })
	for _, h := range r.hosts {
		if len(h.Capabilities) == 0 { // the default; a host with dotted keys needs at least one
			h.Capabilities = capabilities
		}
		if dotted {
			write(fmt.Sprintf("host.%q.", h.url), h)
		} else {
			fmt.Fprintf(&b, "[host.%q]\n", h.url)
			write("", h)
		}
	}

	files[hostsFile] = []byte(b.String())
	return files
}

// write writes the settings of a host as TOML, with a prefix before each key.
func (h host) write(b *strings.Builder, prefix string) {
	set := func(given bool, key, value string) {
		if given {
			fmt.Fprintf(b, "%s%s = %s\n", prefix, key, value)
		}
	}

	set(len(h.Capabilities) > 0, "capabilities", encode(h.Capabilities))
	set(len(h.CA) > 0, "ca", encode(h.CA))
	set(len(h.Client) > 0, "client", encode(h.Client))
	set(h.SkipVerify != nil, "skip_verify", encode(h.SkipVerify))
	set(h.OverridePath, "override_path", "true")
	set(h.DialTimeout != "", "dial_timeout", encode(h.DialTimeout))
	for _, name := range slices.Sorted(maps.Keys(h.Header)) {
		set(true, fmt.Sprintf("header.%q", name), encode(h.Header[name]))
	}
}

// encode returns a value as JSON, which for these types is also TOML.
func encode[T string | *bool | []string | values | keyPairs](value T) string {
	data, _ := json.Marshal(value) // cannot fail for these types
	return string(data)
}
