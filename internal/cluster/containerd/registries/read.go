package registries

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
	"golang.org/x/net/http/httpguts"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"minato/internal/text/redact"
)

// registry holds the settings from one registry's directory.
type registry struct {
	hosts           []host  // the [host] tables of hosts.toml, in the order in which they are tried
	fallbackServer  host    // tried last; without a URL, it is the registry itself
	err             error   // why the directory cannot be used
	ignoredSettings []error // warnings about settings that have no effect
}

// host holds the settings of one host in hosts.toml.
type host struct {
	Capabilities []string              `toml:"capabilities"`
	CA           stringList            `toml:"ca"`
	Client       keyPairs              `toml:"client"`
	SkipVerify   *bool                 `toml:"skip_verify"`
	Header       map[string]stringList `toml:"header"`
	OverridePath bool                  `toml:"override_path"`
	DialTimeout  string                `toml:"dial_timeout"`

	url          string
	caPEM        []byte // the content of the files in CA
	certificates []tls.Certificate
}

var allCapabilities = []string{"pull", "resolve", "push"}

// stringList is a TOML value that is either a string or a list of strings.
type stringList []string

func (v *stringList) UnmarshalTOML(data any) error {
	*v = stringList{}
	for _, item := range asList(data) {
		text, ok := item.(string)
		if !ok {
			return errors.New("must be a string or a list of strings")
		}
		*v = append(*v, text)
	}
	return nil
}

// keyPairs lists client certificates as pairs of certificate file and key file.
type keyPairs [][2]string

func (p *keyPairs) UnmarshalTOML(data any) error {
	for _, item := range asList(data) {
		var files stringList
		if err := files.UnmarshalTOML(item); err != nil || len(files) == 0 || len(files) > 2 {
			return errors.New(`must be "FILE" or [["CERTIFICATE", "KEY"]]`)
		}
		*p = append(*p, [2]string{files[0], cmp.Or(files[len(files)-1], files[0])}) // the key may be in the certificate file
	}
	return nil
}

func asList(data any) []any {
	if list, ok := data.([]any); ok {
		return list
	}
	return []any{data}
}

// readRegistryDir reads the settings of one registry. Errors are stored in the result.
func readRegistryDir(dir string) (r registry) {
	file := filepath.Join(dir, hostsFile)
	text, err := readText(file)
	// A missing hosts.toml is no error, because the directory may hold only certificates. Later messages then refer to the
	// directory instead of the file.
	if errors.Is(err, fs.ErrNotExist) {
		if _, statErr := os.Lstat(file); statErr != nil { // a dangling symlink stays an error
			file = dir
			err = nil
		}
	}
	if err != nil {
		return registry{err: err}
	}

	unknown, err := r.parseHostsFile(text)
	for _, key := range unknown {
		name := redact.Text(key.String()) // the key may contain a URL with a password
		r.ignoredSettings = append(r.ignoredSettings,
			fmt.Errorf("%s: the unknown key %s is ignored; correct or remove it", file, name))
	}

	// containerd 1.6 also reads Docker-style certificate files if hosts.toml configures no hosts or certificates.
	if err == nil && len(r.hosts)+len(r.fallbackServer.CA)+len(r.fallbackServer.Client) == 0 {
		err = r.fallbackServer.addDockerCertFiles(dir)
		if err == nil && file == dir && len(r.fallbackServer.CA)+len(r.fallbackServer.Client) == 0 {
			r.ignoredSettings = append(r.ignoredSettings, fmt.Errorf("%s has no effect; add a hosts.toml or a ca.crt", dir))
		}
	}

	err = cmp.Or(err, r.fallbackServer.validateAndLoadCerts(dir))
	for i := range r.hosts {
		err = cmp.Or(err, r.hosts[i].validateAndLoadCerts(dir))
	}

	if err != nil {
		return registry{err: fmt.Errorf("%s: %w", file, err)}
	}
	return r
}

// parseHostsFile parses a hosts.toml into r, and returns its unknown keys.
func (r *registry) parseHostsFile(text []byte) (unknown []toml.Key, err error) {
	var file struct {
		host
		Server string          `toml:"server"`
		Hosts  map[string]host `toml:"host"`
	}

	text = bytes.ReplaceAll(text, []byte("\u00a0"), []byte(" ")) // no-break spaces, as copied from a web page
	meta, err := toml.Decode(string(text), &file)
	if err != nil {
		return nil, err
	}

	r.fallbackServer = file.host
	r.fallbackServer.url = file.Server
	// Walk the keys in the file's order, because that is the order in which hosts are tried.
	for _, key := range meta.Keys() {
		last := len(key) - 1
		isHeaderKey := key[last] == "header" && last%2 == 0 // the key is header or host.URL.header
		if isHeaderKey && meta.Type(key...) != "Hash" {
			return nil, fmt.Errorf("%s must be a table of names and values", key) // the TOML parser would silently ignore it
		}
		if !strings.EqualFold(key[0], "host") {
			continue
		}

		if len(key) == 1 {
			if meta.Type(key...) != "Hash" {
				return nil, errors.New(`a host must be written as [host."URL"]`)
			}
			continue
		}

		// The host's URL appears in the key of each of its settings. Delete the host from the map, so it is added only once.
		if h, ok := file.Hosts[key[1]]; ok {
			h.url = key[1]
			if h.url == "" {
				return nil, errors.New("a host has no URL")
			}
			r.hosts = append(r.hosts, h)
			delete(file.Hosts, h.url)
		}
	}

	// TOML splits an unquoted host name at its dots, so [host.example.com] shows up as an unknown subtable.
	for _, key := range meta.Undecoded() {
		isHostSubtable := len(key) > 2 && key[0] == "host" && meta.Type(key...) == "Hash"
		if isHostSubtable && !strings.ContainsAny(key[1], ".:") {
			return nil, fmt.Errorf(`the URL in [%s] needs quotes: [host."URL"]`, key)
		}
		unknown = append(unknown, key)
	}
	return unknown, nil
}

// addDockerCertFiles adds the CA and client certificates in dir, following the conventions of /etc/docker/certs.d.
func (h *host) addDockerCertFiles(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		name := entry.Name()
		switch {
		case entry.IsDir():
		case filepath.Ext(name) == ".crt":
			h.CA = append(h.CA, name)
		case filepath.Ext(name) == ".cert":
			key := strings.TrimSuffix(name, ".cert") + ".key"
			if _, err := os.Stat(filepath.Join(dir, key)); err != nil {
				key = name // the certificate file must then contain the key too
			}
			h.Client = append(h.Client, [2]string{name, key})
		}
	}
	return err
}

// validate returns an error if a setting would make containerd ignore the whole file.
func (h *host) validate() error {
	if h.url != "" {
		if u, err := h.parseURL(); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
			return fmt.Errorf("%q is not a URL such as https://registry.example.com:5000", redact.URL(h.url))
		}
	}

	for _, c := range h.Capabilities {
		if c := strings.ToLower(c); !slices.Contains(allCapabilities, c) && c != "referrers" {
			return fmt.Errorf("unknown capability %q; use pull, resolve or push", c)
		}
	}

	for name := range h.Header {
		if !httpguts.ValidHeaderFieldName(name) {
			return fmt.Errorf("invalid name of a header: %q", name)
		}
	}

	if _, err := time.ParseDuration(cmp.Or(h.DialTimeout, "0")); err != nil {
		return fmt.Errorf("dial_timeout: %w", err)
	}
	return nil
}

func (h *host) parseURL() (*url.URL, error) {
	// Like containerd, assume that any text starting with "http" already has a scheme.
	if !strings.Contains(h.url, "://") && !strings.HasPrefix(h.url, "http") {
		return url.Parse("https://" + h.url)
	}
	return url.Parse(h.url)
}

// validateAndLoadCerts validates the settings and loads the certificate files that they name. It also makes the client
// certificate paths absolute.
func (h *host) validateAndLoadCerts(dir string) error {
	if err := h.validate(); err != nil {
		return err
	}

	for i, c := range h.Capabilities {
		// Older versions of containerd reject the capability "referrers". Replace it with the harmless "push" instead of
		// removing it, because an empty list would enable all capabilities.
		if strings.EqualFold(c, "referrers") {
			h.Capabilities[i] = "push"
		}
	}

	absolute := func(path string) string {
		if filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(dir, path)
	}

	for _, file := range h.CA {
		text, err := readText(absolute(file))
		if err != nil {
			return fmt.Errorf("read the CA: %w", err)
		}
		if !x509.NewCertPool().AppendCertsFromPEM(text) {
			return fmt.Errorf("%s has no certificate in PEM format", absolute(file))
		}
		h.caPEM = slices.Concat(h.caPEM, text, []byte("\n"))
	}

	for i, pair := range h.Client {
		h.Client[i] = [2]string{absolute(pair[0]), absolute(pair[1])}
		certificate, err := tls.LoadX509KeyPair(h.Client[i][0], h.Client[i][1])
		if err != nil {
			return fmt.Errorf("read the client certificate %s: %w", h.Client[i][0], err)
		}
		h.certificates = append(h.certificates, certificate)
	}
	return nil
}

// readText returns the content of a file as UTF-8, without a byte order mark and with Unix line endings.
func readText(file string) ([]byte, error) {
	if info, err := os.Stat(file); err == nil && (!info.Mode().IsRegular() || info.Size() > 4<<20) {
		return nil, fmt.Errorf("%s must be a file of at most 4 MiB", file)
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	if err != nil {
		return nil, fmt.Errorf("decode %s: %w", file, err)
	}

	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return bytes.ReplaceAll(text, []byte("\r"), []byte("\n")), nil
}
