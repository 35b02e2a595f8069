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

// These ConfigMap keys are allowed in the parameters of a class or Gateway. They mean the same as in ingress-nginx,
// except for use-http3 and model.InternalParameter, which only minato has.
const (
	// TrustedProxyKeys lists the keys that decide which proxies may report the client's address.
	TrustedProxyKeys = "enable-real-ip forwarded-for-header proxy-real-ip-cidr use-forwarded-headers use-proxy-protocol"
	// ClientConnectionParameters lists the keys that take effect before the proxy knows the host of a request.
	ClientConnectionParameters = "client-header-timeout keep-alive use-http3 use-proxy-protocol"

	parameterKeys = TrustedProxyKeys + " " + ClientConnectionParameters + " " + model.InternalParameter +
		" client-body-timeout " +
		"proxy-connect-timeout proxy-read-timeout proxy-send-timeout ssl-ciphers ssl-protocols " +
		"hsts hsts-include-subdomains hsts-max-age hsts-preload " +
		"use-gzip gzip-level gzip-min-length gzip-types enable-brotli brotli-level brotli-min-length brotli-types"
)

// tenantLimits holds the highest values that a tenant may set in the parameters of its Gateway. Higher values cost
// connections and CPU time, which all Gateways share. If the GatewayClass sets a key, that value is the limit instead.
var tenantLimits = map[string]int{
	"keep-alive":            int(model.DefaultIdleTimeout.Seconds()),
	"client-header-timeout": int(model.DefaultReadTimeout.Seconds()),
	"client-body-timeout":   int(model.DefaultReadTimeout.Seconds()),
	"gzip-level":            defaultGzipLevel,
	"brotli-level":          defaultBrotliLevel,
}

// ParametersConfigMap is a ConfigMap that a class or a Gateway refers to as its parameters.
type ParametersConfigMap struct {
	Name    model.ObjectName
	Data    map[string]string
	Problem string // why the data is unavailable
	// TenantOwned is true if a tenant controls the ConfigMap. A tenant may not exceed the limits of the GatewayClass.
	TenantOwned bool
	Ignored     []IgnoredKeys
}

// IgnoredKeys lists keys that have no effect in a ParametersConfigMap, with the reason.
type IgnoredKeys struct {
	Keys   string // space-separated
	Reason string
}

// IgnoreTrustedProxyKeys disables TrustedProxyKeys. It is used if flags set the trusted proxies for the whole process.
var IgnoreTrustedProxyKeys = IgnoredKeys{
	Keys:   TrustedProxyKeys,
	Reason: "--trusted-proxies or --proxy-protocol is given, and decides instead",
}

// IgnoreHTTP3Key disables HTTP/3. It is used if --proxy-protocol is set.
var IgnoreHTTP3Key = IgnoredKeys{
	Keys:   "use-http3",
	Reason: "--proxy-protocol is given, and " + quicLacksProxyProtocol,
}

const quicLacksProxyProtocol = "QUIC cannot carry the header of the PROXY protocol"

// ParseParameters merges and parses ConfigMaps, where later ones override earlier ones. It never fails. In the result,
// FailClosedSettings says why no traffic may be served, and Findings lists other keys that do not work as written.
func ParseParameters(configMaps ...ParametersConfigMap) *model.ProxyConfig {
	g := &GlobalConfig{data: map[string]string{}}
	for _, configMap := range configMaps {
		g.addParameters(configMap)
	}

	keys := g.readParameters("the parameters")
	params := new(model.Parameters)
	params.BackendTimeouts = params.BackendTimeouts.WithDefaultTimeouts(keys.Policy.Upstream)
	params.HTTP3 = keys.getBool("use-http3")
	params.Internal = keys.getBool(model.InternalParameter)

	// Record each key that takes effect in params.Keys. Report the others, such as gzip-types without use-gzip.
	for _, key := range slices.Sorted(maps.Keys(g.data)) {
		if reason := g.ineffectiveReason(key, params.HTTP3); reason != "" {
			g.Findings.Add(model.SettingIgnored.Findingf("key %s of the parameters has no effect, because %s", key, reason))
			params.HTTP3 = params.HTTP3 && key != "use-http3" // an ineffective use-http3 turns HTTP/3 off
			continue
		}
		value := strings.Join(strings.Fields(g.data[key]), " ")
		params.Keys = append(params.Keys, key+"="+value)
	}

	// Copy only selected fields, because g also contains defaults of ingress-nginx that do not apply here.
	config := &model.ProxyConfig{
		Parameters:           params,
		ReferencedConfigMaps: g.ReferencedConfigMaps,
		Placement:            model.AtExclusiveAddress,
		ClientTimeouts:       g.ClientTimeouts,
		Compression:          g.Compression,
		TLS:                  g.TLS,
	}
	// Copy the trusted proxies only if they are valid. Invalid ones make this class fail closed, but must not affect the
	// other classes that are served at the same address.
	if len(g.ClientIPKeys) > 0 && g.hasValidProxyRanges(keys) {
		config.TrustedProxies = g.TrustedProxies
	}
	// Unlike in ingress-nginx, HSTS is off unless the key turns it on.
	if keys.getBool("hsts") {
		config.Headers.HSTS = g.Headers.HSTS
	}

	config.FailClosedSettings = append(g.FailClosed.All, g.findUnenforceableParameters(keys)...)
	config.Findings = slices.Clone(g.Findings)
	config.Findings.Add(keys.Findings...)
	return config
}

// keyPrerequisites lists the keys that depend on another key. A key that starts with prefix has an effect only if one
// of the keys in anyOf is enabled. gzip-level and brotli-level are not listed, because a class may set them just to
// limit its Gateways.
var keyPrerequisites = []struct{ prefix, anyOf string }{
	{"hsts-", "hsts"},
	{"gzip-min", "use-gzip"},
	{"gzip-types", "use-gzip"},
	{"brotli-min", "enable-brotli"},
	{"brotli-types", "enable-brotli"},
	{"forwarded-for-header", "enable-real-ip use-forwarded-headers"},
	{"proxy-real-ip-cidr", "enable-real-ip use-forwarded-headers use-proxy-protocol"},
}

// ineffectiveReason explains why a valid key has no effect in combination with the other keys. It returns "" if the
// key works.
func (g *GlobalConfig) ineffectiveReason(key string, http3Enabled bool) string {
	switch {
	case key == "use-http3" && http3Enabled && g.TrustedProxies.ProxyProtocol:
		return "use-proxy-protocol is on, and " + quicLacksProxyProtocol
	case key == "use-http3" && http3Enabled && g.TLS.Versions == model.OnlyTLS12:
		return "HTTP/3 needs TLSv1.3 in ssl-protocols"
	case key == "enable-real-ip" && g.isEnabled(key) && !g.TrustedProxies.UseRealIP:
		return "use-proxy-protocol is on, and names the client instead"
	}

	for _, prerequisite := range keyPrerequisites {
		required := strings.Fields(prerequisite.anyOf)
		if strings.HasPrefix(key, prerequisite.prefix) && !slices.ContainsFunc(required, g.isEnabled) {
			return "it needs " + strings.Join(required, " or ")
		}
	}
	return ""
}

// isEnabled reports whether a boolean key is true. It adds no finding for an invalid value.
func (g *GlobalConfig) isEnabled(key string) bool {
	return newKeyReader("", g.data).getBool(key)
}

// readParameters parses all keys that are allowed in parameters. It returns the reader, which holds the findings.
func (g *GlobalConfig) readParameters(title string) *reader {
	keys := newKeyReader(title, g.data)
	keys.rejectsUnsupportedLists = true

	g.readTrustedProxies(keys)
	g.readTLS(keys)
	g.readConnections(keys)
	g.readCompression(keys)
	g.readHeaders(keys)
	keys.readBackendOptions()

	// These calls only report invalid values.
	keys.getBool("use-http3")
	keys.getBool(model.InternalParameter)
	return keys
}

// hasValidProxyRanges reports whether proxy-real-ip-cidr is set to a valid list of trusted proxies.
func (g *GlobalConfig) hasValidProxyRanges(keys *reader) bool {
	return keys.getString("proxy-real-ip-cidr") != "" && len(g.TrustedProxies.Ranges) > 0 && len(g.FailClosed.Lists) == 0
}

// Size limits of a ParametersConfigMap. All Gateways share the CPU time for parsing it, and for scanning its lists on
// each request.
const (
	maxParameterKeys  = 100
	maxParameterBytes = 8 << 10
)

func exceedsParameterLimits(data map[string]string) bool {
	if len(data) > maxParameterKeys {
		return true
	}
	for _, value := range data {
		if len(value) > maxParameterBytes {
			return true
		}
	}
	return false
}

// addParameters merges the allowed keys of a ConfigMap into g.data. A rejected key is reported, or fails closed if it
// looks like an access restriction. A ConfigMap that is unavailable or too large fails closed too.
func (g *GlobalConfig) addParameters(configMap ParametersConfigMap) {
	if exceedsParameterLimits(configMap.Data) {
		configMap.Data = nil
		configMap.Problem = fmt.Sprintf("it may have %d keys, and %d KB for each", maxParameterKeys, maxParameterBytes>>10)
	}

	g.ReferencedConfigMaps = append(g.ReferencedConfigMaps, configMap.Name)
	if configMap.Problem != "" {
		g.FailClosed.All = append(g.FailClosed.All, fmt.Sprintf("ConfigMap %s (%s)", configMap.Name, configMap.Problem))
	}

	// A value that was read from a file often has a trailing newline or a byte order mark.
	trimmed := map[string]string{}
	for key, value := range configMap.Data {
		trimmed[key] = strings.TrimSpace(strings.TrimPrefix(value, "\ufeff"))
	}
	configMap.Data = trimmed

	for _, key := range slices.Sorted(maps.Keys(configMap.Data)) {
		reason := g.rejectionReason(configMap, key)
		switch {
		case reason == "":
			g.addAllowedParameter(configMap, key)
		case mayRestrictAccess(key, configMap.Data[key]):
			g.FailClosed.All = append(g.FailClosed.All,
				fmt.Sprintf("key %s of ConfigMap %s (%s, and it may be meant to protect)", key, configMap.Name, reason))
		default:
			g.Findings.Add(model.SettingIgnored.Findingf("key %s of ConfigMap %s has no effect, because %s", key,
				configMap.Name, reason))
		}
	}
}

// addAllowedParameter stores the value of a key in g.data if it is valid. An invalid value fails closed if ignoring it
// would be unsafe.
func (g *GlobalConfig) addAllowedParameter(configMap ParametersConfigMap, key string) {
	value := configMap.Data[key]
	findings := validateParameter(configMap, key)
	switch {
	case len(findings) == 0:
		g.data[key] = value
	case key == model.InternalParameter:
		// Fail closed. If the invalid key were ignored, a Gateway that is meant to be internal would get a load balancer.
		g.FailClosed.All = append(g.FailClosed.All,
			fmt.Sprintf(`key %s of ConfigMap %s (write "true" or "false")`, key, configMap.Name))
	case containsWord(TrustedProxyKeys, key) && value != "":
		// Fail closed. If the invalid key were ignored, the proxy could take the wrong IP as the client's.
		g.FailClosed.All = append(g.FailClosed.All, findings.Texts()...)
	default:
		g.Findings.Add(findings...) // ignore the key, and keep the value from an earlier ConfigMap
	}
}

func normalizeKey(key string) string {
	return strings.ReplaceAll(strings.ToLower(key), "_", "-")
}

// findIntendedKey returns the entry of the space-separated knownKeys that key most likely means. It tolerates typos and
// other separators, and returns "" if nothing is close.
func findIntendedKey(knownKeys, key string) string {
	key = normalizeKey(key)
	if containsWord(knownKeys, key) {
		return key
	}

	for known := range strings.FieldsSeq(knownKeys) {
		if key == strings.ReplaceAll(known, "-", "") {
			return known
		}
		// use-http2 and use-geoip are real keys of ingress-nginx, so never treat them as typos.
		if typo.IsSimilar(key, known) && !containsWord("use-http2 use-geoip", key) {
			return known
		}
	}
	return ""
}

// otherAccessControlKeys lists more keys that may restrict access. ParseConfigMap does not recognize them as such.
const otherAccessControlKeys = "main-snippet stream-snippet modsecurity-snippet configuration-snippet " +
	"annotation-value-word-blocklist auth-url auth-type auth-secret"

// mayRestrictAccess reports whether a rejected key looks like it was meant to restrict access. It does not parse the
// value, which may come from a tenant and be expensive to compile.
func mayRestrictAccess(key, value string) bool {
	// model.InternalParameter keeps a Gateway off the load balancer, so it restricts access unless it is false. A
	// misspelled form of that key with an empty value counts too.
	if key == model.InternalParameter || (value == "" && findIntendedKey(model.InternalParameter, key) != "") {
		return !isFalse(value)
	}
	if containsWord(parameterKeys, key) { // ignoring a valid key only leaves a proxy untrusted, or a limit unchanged
		return false
	}

	// If key is in camelCase, also try it with dashes: authUrl becomes auth-Url.
	kebabKey := camelCaseBoundary.ReplaceAllString(key, "$1-$2")
	return looksLikeAccessControl(key, value) || (kebabKey != key && looksLikeAccessControl(kebabKey, value))
}

func isFalse(value string) bool {
	enabled, err := strconv.ParseBool(value)
	return err == nil && !enabled
}

var camelCaseBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)

// looksLikeAccessControl reports whether a key, which may be misspelled, resembles a TLS or access control setting.
func looksLikeAccessControl(key, value string) bool {
	const knownKeys = parameterKeys + " " + accessControlKeys + " allowlist-source-range " + otherAccessControlKeys +
		" " + allowSnippetsKey
	key = cmp.Or(findIntendedKey(knownKeys, key), normalizeKey(key))

	isHarmless := containsWord("ssl-redirect ssl-buffer-size "+allowSnippetsKey, key) ||
		strings.HasPrefix(key, "ssl-session-")
	if value == "" || isHarmless {
		return false
	}

	switch {
	case strings.HasPrefix(key, "ssl-"), strings.HasPrefix(key, "tls"):
		return true
	case strings.Contains(key, "-source-range"), strings.HasPrefix(key, "block-"):
		return true
	case strings.HasPrefix(strings.TrimPrefix(key, "global-"), "auth-"), strings.Contains(key, "snippet"):
		return true
	case containsWord(TrustedProxyKeys, key), containsWord(otherAccessControlKeys, key):
		return true
	}

	// For any other key, check whether ParseConfigMap treats it as access control. Replace a non-boolean value with
	// "true", because the real value may be expensive to parse.
	if _, err := strconv.ParseBool(value); err != nil {
		value = "true"
	}
	parsed := ParseConfigMap(model.ObjectName{}, map[string]string{key: value})
	return len(parsed.AccessControlKeys) > 0
}

// validateParameter returns the findings that make the value of a key unusable. It does not check ssl-protocols,
// ssl-ciphers and proxy-real-ip-cidr; findUnenforceableParameters does that.
func validateParameter(configMap ParametersConfigMap, key string) model.Findings {
	value := configMap.Data[key]
	switch {
	case value == "":
		return model.Findings{model.ValueInvalid.Findingf("key %s of ConfigMap %s is empty, and has no effect", key,
			configMap.Name)}
	case strings.HasSuffix(key, "-types") && strings.Contains(value, ","):
		return model.Findings{model.ValueInvalid.Findingf("key %s of ConfigMap %s has no effect; put spaces between the "+
			"types, and no commas", key, configMap.Name)}
	case key == "hsts-max-age" && strings.Trim(value, "0123456789") != "":
		return model.Findings{model.ValueInvalid.Findingf("key %s of ConfigMap %s has no effect; write a whole number of "+
			"seconds, in quotes", key, configMap.Name)}
	case containsWord("ssl-protocols ssl-ciphers proxy-real-ip-cidr", key):
		return nil
	}

	// Parse this key alone, so that every finding is about it.
	scratch := GlobalConfig{data: map[string]string{key: value}}
	return scratch.readParameters("ConfigMap " + configMap.Name.String()).Findings
}

// rejectionReason explains why a ConfigMap may not set a key to its value. It returns "" if the key is allowed.
func (g *GlobalConfig) rejectionReason(configMap ParametersConfigMap, key string) string {
	intended := findIntendedKey(parameterKeys, key)
	if intended == "" {
		return "parameters have no such key"
	}
	if intended != key {
		return "parameters have no such key, but they have " + intended
	}

	for _, ignored := range configMap.Ignored {
		if containsWord(ignored.Keys, key) {
			return ignored.Reason
		}
	}

	if !configMap.TenantOwned {
		return ""
	}
	return g.tenantRejectionReason(key, configMap.Data[key])
}

// tenantRejectionReason explains why a tenant may not set a key to value, given the keys of the GatewayClass in g.data.
// It returns "" if the value is allowed.
func (g *GlobalConfig) tenantRejectionReason(key, value string) string {
	if key == model.InternalParameter && g.isEnabled(key) && isFalse(value) {
		return "the GatewayClass makes all its Gateways internal"
	}

	limit, isLimited := tenantLimits[key]
	if !isLimited {
		return ""
	}
	// If the GatewayClass sets the key, its value is the limit. A timeout of 0 counts as not set. A compression level of 0
	// limits the tenant to level 1.
	classValue, err := strconv.Atoi(g.data[key])
	if err == nil && (classValue > 0 || strings.HasSuffix(key, "-level")) {
		limit = max(classValue, 1)
	}

	n, err := strconv.Atoi(value)
	if err == nil && (n < 1 || n > limit) { // validateParameter reports values that are not numbers
		return fmt.Sprintf("for a Gateway, the least is 1 and the most is %d; its GatewayClass can allow more", limit)
	}
	return ""
}

// findUnenforceableParameters returns a reason to fail closed for each TLS or trusted proxy setting that cannot be
// applied. ingress-nginx would fall back to a default, but that would be less secure than the user asked for.
func (g *GlobalConfig) findUnenforceableParameters(keys *reader) []string {
	var reasons []string

	versions := strings.ToLower(keys.getString("ssl-protocols"))
	hasSupportedVersion := strings.Contains(versions, "tlsv1.2") || strings.Contains(versions, "tlsv1.3")
	// Skip this reason if the class already fails closed, for example because ssl-protocols is malformed.
	if len(g.FailClosed.All) == 0 && versions != "" && !hasSupportedVersion {
		reasons = append(reasons, "ssl-protocols (it has neither TLSv1.2 nor TLSv1.3)")
	}

	if keys.getString("ssl-ciphers") != "" && g.TLS.Suites == 0 {
		reasons = append(reasons, "ssl-ciphers (it has no cipher of TLS 1.2 that minato supports)")
	}

	if len(g.ClientIPKeys) > 0 && !g.hasValidProxyRanges(keys) {
		reason := fmt.Sprintf("%s (it needs proxy-real-ip-cidr with the ranges of the proxies in front, such as "+
			"192.0.2.0/24, but that has %.60q)", g.ClientIPKeys[0], keys.getString("proxy-real-ip-cidr"))
		reasons = append(reasons, reason)
	}
	return reasons
}
