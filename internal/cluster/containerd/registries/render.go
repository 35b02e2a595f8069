package registries

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// renderFiles returns the hosts.toml and the CA bundles that containerd reads for one registry, keyed by file name.
func (d *HostsDir) renderFiles(r registry) map[string][]byte {
	mirror := host{
		url:          d.MirrorURL,
		Capabilities: []string{"pull", "resolve"},
		Header:       map[string]stringList{"authorization": {d.MirrorAuth}},
	}
	// With invalid settings, make the mirror the only server, so that no pull reaches the real registry.
	if r.err != nil {
		r = registry{fallbackServer: mirror}
	}
	if d.MirrorURL != "" {
		r.hosts = slices.Insert(slices.Clone(r.hosts), 0, mirror)
	}

	files := map[string][]byte{}
	var b strings.Builder
	// write appends a host's settings to b. A host with CAs also gets its own bundle file.
	write := func(prefix string, h host) {
		if len(h.caPEM) > 0 {
			h.CA = stringList{fmt.Sprintf("ca-%d.pem", len(files))}
			files[h.CA[0]] = h.caPEM
		}
		h.writeTOML(&b, prefix)
	}

	if r.fallbackServer.url != "" {
		fmt.Fprintf(&b, "server = %s\n", encodeTOML(r.fallbackServer.url))
	}
	write("", r.fallbackServer)

	// containerd 1.x cannot parse an IPv6 address in a table header such as [host."https://[::1]"], so it gets dotted keys
	// such as host."https://[::1]".ca. containerd 2 needs the headers, because they define the order of the hosts.
	dotted := d.IsContainerdV1 && slices.ContainsFunc(r.hosts, func(h host) bool { return strings.Contains(h.url, "[") })
	for _, h := range r.hosts {
		if len(h.Capabilities) == 0 { // spell out the default, because a host written as dotted keys needs at least one key
			h.Capabilities = allCapabilities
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

// writeTOML writes the settings of a host, with prefix before each key.
func (h host) writeTOML(b *strings.Builder, prefix string) {
	set := func(given bool, key, value string) {
		if given {
			fmt.Fprintf(b, "%s%s = %s\n", prefix, key, value)
		}
	}

	set(len(h.Capabilities) > 0, "capabilities", encodeTOML(h.Capabilities))
	set(len(h.CA) > 0, "ca", encodeTOML(h.CA))
	set(len(h.Client) > 0, "client", encodeTOML(h.Client))
	set(h.SkipVerify != nil, "skip_verify", encodeTOML(h.SkipVerify))
	set(h.OverridePath, "override_path", "true")
	set(h.DialTimeout != "", "dial_timeout", encodeTOML(h.DialTimeout))
	for _, name := range slices.Sorted(maps.Keys(h.Header)) {
		set(true, fmt.Sprintf("header.%q", name), encodeTOML(h.Header[name]))
	}
}

// encodeTOML returns a value as TOML. For these types, the JSON encoding is valid TOML.
func encodeTOML[T string | *bool | []string | stringList | keyPairs](value T) string {
	data, _ := json.Marshal(value) // cannot fail for these types
	return string(data)
}
