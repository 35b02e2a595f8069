package nginx

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/typo"
)

// The keys that parameters may have. They mean the same as in the ConfigMap of ingress-nginx, which lacks use-http3
// and model.InternalParameter.
const (
	// TrustedProxyKeys say who may name the client.
	TrustedProxyKeys = "enable-real-ip forwarded-for-header proxy-real-ip-cidr use-forwarded-headers use-proxy-protocol"
	// ConnectionKeys count before the proxy knows the host of a request.
	ConnectionKeys = "client-header-timeout keep-alive use-http3 use-proxy-protocol"

	parameterKeys = TrustedProxyKeys + " " + ConnectionKeys + " " + model.InternalParameter + " client-body-timeout " +
		"proxy-connect-timeout proxy-read-timeout proxy-send-timeout ssl-ciphers ssl-protocols " +
		"hsts hsts-include-subdomains hsts-max-age hsts-preload " +
		"use-gzip gzip-level gzip-min-length gzip-types enable-brotli brotli-level brotli-min-length brotli-types"
)

// tenantLimits are the defaults of the keys that spend connections and CPU time, which all Gateways share.
var tenantLimits = map[string]int{
	"keep-alive":            int(model.DefaultIdleTimeout.Seconds()),
	"client-header-timeout": int(model.DefaultReadTimeout.Seconds()),
	"client-body-timeout":   int(model.DefaultReadTimeout.Seconds()),
	"gzip-level":            defaultGzipLevel,
	"brotli-level":          defaultBrotliLevel,
}

// ParameterMap is a ConfigMap that a class or a Gateway names as its parameters.
type ParameterMap struct {
	Name    model.ObjectName
	Data    map[string]string
	Problem string // why it has no data
	// TenantOwned says that its writer is not the administrator, and may only lower the limits of the maps before it.
	TenantOwned bool
	Ignored     []IgnoredKeys
}

// IgnoredKeys are keys that have no effect in a ParameterMap.
type IgnoredKeys struct {
	Keys   string // with spaces between them
	Reason string
}

// IgnoreTrustedProxyKeys bars the TrustedProxyKeys if the administrator has chosen the proxies in front for the whole
// process.
var IgnoreTrustedProxyKeys = IgnoredKeys{TrustedProxyKeys,
	"--trusted-proxies or --proxy-protocol is given, and decides instead"}

// IgnoreHTTP3Key bars HTTP/3 behind the load balancers of --proxy-protocol.
var IgnoreHTTP3Key = IgnoredKeys{"use-http3", "--proxy-protocol is given, and " + quicLacksProxyProtocol}

const quicLacksProxyProtocol = "QUIC cannot carry the header of the PROXY protocol"

// ParseParameters reads ConfigMaps whose keys override those of the ones before. It never fails: Unprotected of the
// result says why nothing may be served, and Findings has the other keys that do not work as they are written.
func ParseParameters(all ...ParameterMap) *model.ProxyConfig {
	g := &GlobalConfig{data: map[string]string{}}
	for _, m := range all {
		g.addParameters(m)
	}

	keys := g.readParameters("the parameters")
	p := new(model.Parameters)
	p.BackendTimeouts, p.HTTP3 = p.BackendTimeouts.WithDefaultTimeouts(keys.Policy.Upstream), keys.getBool("use-http3")
	p.Internal = keys.getBool(model.InternalParameter)
	for _, key := range slices.Sorted(maps.Keys(g.data)) {
		if why := g.ineffectiveReason(key, p.HTTP3); why == "" {
			p.Keys = append(p.Keys, key+"="+strings.Join(strings.Fields(g.data[key]), " "))
		} else {
			g.Findings.Add(model.SettingIgnored.Findingf("key %s of the parameters has no effect, because %s", key, why))
			p.HTTP3 = p.HTTP3 && key != "use-http3"
		}
	}

	// The readers also fill in the defaults of ingress-nginx, so only these parts are taken.
	c := &model.ProxyConfig{
		Parameters:           p,
		ReferencedConfigMaps: g.ReferencedConfigMaps,
		Placement:            model.AtExclusiveAddress,
		ClientTimeouts:       g.ClientTimeouts,
		Compression:          g.Compression,
		TLS:                  g.TLS,
	}
	if len(g.ClientIPKeys) > 0 && g.hasValidProxyRanges(keys) { // other classes at the same address stay open
		c.TrustedProxies = g.TrustedProxies
	}
	if keys.getBool("hsts") {
		c.Headers.HSTS = g.Headers.HSTS
	}

	c.FailClosedSettings = append(g.FailClosed.All, g.unsafeParameters(keys)...)
	c.Findings = slices.Clone(g.Findings)
	c.Findings.Add(keys.Findings...)
	return c
}

// keyPrerequisites has the keys that turn on the others with a prefix. The levels are missing, because a class may have them
// only as limits.
var keyPrerequisites = []struct{ prefix, keys string }{{"hsts-", "hsts"}, {"gzip-min", "use-gzip"}, {"gzip-types", "use-gzip"},
	{"brotli-min", "enable-brotli"}, {"brotli-types", "enable-brotli"},
	{"forwarded-for-header", "enable-real-ip use-forwarded-headers"},
	{"proxy-real-ip-cidr", "enable-real-ip use-forwarded-headers use-proxy-protocol"}}

// ineffectiveReason says why the other keys leave a valid one without an effect; empty if they do not.
func (g *GlobalConfig) ineffectiveReason(key string, http3 bool) string {
	switch {
	case key == "use-http3" && http3 && g.TrustedProxies.ProxyProtocol:
		return "use-proxy-protocol is on, and " + quicLacksProxyProtocol
	case key == "use-http3" && http3 && g.TLS.Versions == model.OnlyTLS12:
		return "HTTP/3 needs TLSv1.3 in ssl-protocols"
	case key == "enable-real-ip" && g.isEnabled(key) && !g.TrustedProxies.UseRealIP:
		return "use-proxy-protocol is on, and names the client instead"
	}

	for _, s := range keyPrerequisites {
		on := strings.Fields(s.keys)
		if strings.HasPrefix(key, s.prefix) && !slices.ContainsFunc(on, g.isEnabled) {
			return "it needs " + strings.Join(on, " or ")
		}
	}
	return ""
}

func (g *GlobalConfig) isEnabled(key string) bool { return newKeyReader("", g.data).getBool(key) }

// readParameters runs the readers of all keys that parameters may have.
func (g *GlobalConfig) readParameters(title string) *reader {
	keys := newKeyReader(title, g.data)
	keys.noFallback = true
	g.readTrustedProxies(keys)
	g.readTLS(keys)
	g.readConnections(keys)
	g.readCompression(keys)
	g.readHeaders(keys)
	keys.readBackendOptions()
	keys.getBool("use-http3") // it reports an invalid value
	keys.getBool(model.InternalParameter)
	return keys
}

// hasValidProxyRanges reports whether the ranges of the proxies in front are given and valid.
func (g *GlobalConfig) hasValidProxyRanges(keys *reader) bool {
	return keys.getString("proxy-real-ip-cidr") != "" && len(g.TrustedProxies.Ranges) > 0 && len(g.FailClosed.Lists) == 0
}

// The limits of a ParameterMap. All Gateways share the time for reading it, and for passing its lists in each request.
const (
	maxParameterKeys  = 100
	maxParameterBytes = 8 << 10
)

// addParameters takes the keys of a ConfigMap that its writer may set, and reports the others.
func (g *GlobalConfig) addParameters(m ParameterMap) {
	if len(m.Data) > maxParameterKeys || slices.ContainsFunc(slices.Collect(maps.Values(m.Data)),
		func(value string) bool { return len(value) > maxParameterBytes }) {
		m.Data, m.Problem = nil, fmt.Sprintf("it may have %d keys, and %d KB for each", maxParameterKeys, maxParameterBytes>>10)
	}

	g.ReferencedConfigMaps = append(g.ReferencedConfigMaps, m.Name)
	if m.Problem != "" {
		g.FailClosed.All = append(g.FailClosed.All, fmt.Sprintf("ConfigMap %s (%s)", m.Name, m.Problem))
	}

	written := m.Data
	m.Data = map[string]string{}
	for key, value := range written { // a value from a file often has a line break, or a byte order mark
		m.Data[key] = strings.TrimSpace(strings.TrimPrefix(value, "\ufeff"))
	}

	for _, key := range slices.Sorted(maps.Keys(m.Data)) {
		switch why := g.rejectionReason(m, key); {
		case why == "":
			if faults := validateParameter(m, key); len(faults) == 0 {
				g.data[key] = m.Data[key]
			} else if key == model.InternalParameter { // without it, the Gateway would get a load balancer
				g.FailClosed.All = append(g.FailClosed.All,
					fmt.Sprintf(`key %s of ConfigMap %s (write "true" or "false")`, key, m.Name))
			} else if containsWord(TrustedProxyKeys, key) && m.Data[key] != "" { // without it, another address would pass for the client's
				g.FailClosed.All = append(g.FailClosed.All, faults.Texts()...)
			} else {
				g.Findings.Add(faults...) // an earlier value stays
			}
		case mayRestrictAccess(key, m.Data[key]):
			g.FailClosed.All = append(g.FailClosed.All,
				fmt.Sprintf("key %s of ConfigMap %s (%s, and it may be meant to protect)",
					key, m.Name, why))
		default:
			g.Findings.Add(model.SettingIgnored.Findingf("key %s of ConfigMap %s has no effect, because %s", key, m.Name, why))
		}
	}
}

func normalizeKey(key string) string { return strings.ReplaceAll(strings.ToLower(key), "_", "-") }

// findIntendedKey returns the one of some keys for which a key stands, perhaps with a typing error; empty if there is none.
func findIntendedKey(keys, key string) string {
	key = normalizeKey(key)
	if containsWord(keys, key) {
		return key
	}
	for known := range strings.FieldsSeq(keys) {
		if key == strings.ReplaceAll(known, "-", "") || // without separators
			(typo.IsSimilar(key, known) && !containsWord("use-http2 use-geoip", key)) { // these are keys of ingress-nginx
			return known
		}
	}
	return ""
}

// otherAccessControlKeys may protect too, but ParseConfigMap does not count them as Protecting.
const otherAccessControlKeys = "main-snippet stream-snippet modsecurity-snippet configuration-snippet " +
	"annotation-value-word-blocklist auth-url auth-type auth-secret"

// mayRestrictAccess reports whether a key looks like one that keeps requests out. It does not parse the value, which may be
// a tenant's, and costly to compile.
func mayRestrictAccess(key, value string) bool {
	if key == model.InternalParameter || (value == "" && findIntendedKey(model.InternalParameter, key) != "") {
		return !isFalse(value)
	}
	if containsWord(parameterKeys, key) { // it is barred, so only its writer's trust or limit is lost
		return false
	}
	dashed := camelCaseBoundary.ReplaceAllString(key, "$1-$2")
	return looksLikeAccessControl(key, value) || (dashed != key && looksLikeAccessControl(dashed, value))
}

func isFalse(value string) bool {
	on, err := strconv.ParseBool(value)
	return err == nil && !on
}

var camelCaseBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)

func looksLikeAccessControl(key, value string) bool {
	const known = parameterKeys + " " + accessControlKeys + " allowlist-source-range " + otherAccessControlKeys + " " + allowSnippetsKey
	key = cmp.Or(findIntendedKey(known, key), normalizeKey(key))
	if _, err := strconv.ParseBool(value); err != nil && value != "" {
		value = "true"
	}

	switch {
	case value == "", containsWord("ssl-redirect ssl-buffer-size "+allowSnippetsKey, key), strings.HasPrefix(key, "ssl-session-"):
		return false
	case strings.HasPrefix(key, "ssl-"), strings.HasPrefix(key, "tls"), strings.Contains(key, "-source-range"),
		strings.HasPrefix(key, "block-"), strings.HasPrefix(strings.TrimPrefix(key, "global-"), "auth-"),
		strings.Contains(key, "snippet"), containsWord(TrustedProxyKeys, key), containsWord(otherAccessControlKeys, key):
		return true
	}
	return len(ParseConfigMap(model.ObjectName{}, map[string]string{key: value}).AccessControlKeys) > 0
}

// validateParameter says why a value cannot be used. It leaves the lists that protect to unsafeParameters.
func validateParameter(m ParameterMap, key string) model.Findings {
	switch {
	case m.Data[key] == "":
		return model.Findings{model.ValueInvalid.Findingf("key %s of ConfigMap %s is empty, and has no effect", key, m.Name)}
	case strings.HasSuffix(key, "-types") && strings.Contains(m.Data[key], ","):
		return model.Findings{model.ValueInvalid.Findingf("key %s of ConfigMap %s has no effect; put spaces between the "+
			"types, and no commas", key, m.Name)}
	case key == "hsts-max-age" && strings.Trim(m.Data[key], "0123456789") != "":
		return model.Findings{model.ValueInvalid.Findingf("key %s of ConfigMap %s has no effect; write a whole number of "+
			"seconds, in quotes", key, m.Name)}
	case containsWord("ssl-protocols ssl-ciphers proxy-real-ip-cidr", key):
		return nil
	}

	alone := GlobalConfig{data: map[string]string{key: m.Data[key]}}
	return alone.readParameters("ConfigMap " + m.Name.String()).Findings
}

// rejectionReason says why a key does not count; empty if it does.
func (g *GlobalConfig) rejectionReason(m ParameterMap, key string) string {
	if meant := findIntendedKey(parameterKeys, key); meant == "" {
		return "parameters have no such key"
	} else if meant != key {
		return "parameters have no such key, but they have " + meant
	}

	for _, b := range m.Ignored {
		if containsWord(b.Keys, key) {
			return b.Reason
		}
	}

	if key == model.InternalParameter && m.TenantOwned && g.isEnabled(key) && isFalse(m.Data[key]) {
		return "the GatewayClass makes all its Gateways internal"
	}

	if most, limited := tenantLimits[key]; limited && m.TenantOwned {
		if ofClass, err := strconv.Atoi(g.data[key]); err == nil && (ofClass > 0 || strings.HasSuffix(key, "-level")) {
			most = max(ofClass, 1)
		}
		if n, err := strconv.Atoi(m.Data[key]); err == nil && (n < 1 || n > most) { // validateParameter reports other texts
			return fmt.Sprintf("for a Gateway, the least is 1 and the most is %d; its GatewayClass can allow more", most)
		}
	}
	return ""
}

// unsafeParameters lists the values for which ingress-nginx falls back to something weaker than they ask for.
func (g *GlobalConfig) unsafeParameters(keys *reader) (all []string) {
	versions := strings.ToLower(keys.getString("ssl-protocols"))
	if len(g.FailClosed.All) == 0 && versions != "" && !strings.Contains(versions, "tlsv1.2") &&
		!strings.Contains(versions, "tlsv1.3") {
		all = append(all, "ssl-protocols (it has neither TLSv1.2 nor TLSv1.3)")
	}
	if keys.getString("ssl-ciphers") != "" && g.TLS.Suites == 0 {
		all = append(all, "ssl-ciphers (it has no cipher of TLS 1.2 that minato supports)")
	}
	if len(g.ClientIPKeys) > 0 && !g.hasValidProxyRanges(keys) {
		all = append(all, fmt.Sprintf("%s (it needs proxy-real-ip-cidr with the ranges of the proxies in front, such as "+
			"192.0.2.0/24, but that has %.60q)", g.ClientIPKeys[0], keys.getString("proxy-real-ip-cidr")))
	}
	return all
}
