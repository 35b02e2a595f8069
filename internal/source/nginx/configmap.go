package nginx

import (
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"minato/internal/model"
)

// GlobalConfig holds the settings from the ConfigMap and flags of ingress-nginx, which apply to all Ingresses of a
// class.
type GlobalConfig struct {
	model.ProxyConfig
	Allow, Deny  []netip.Prefix // default source ranges, for Ingresses that do not set their own
	ExternalAuth *model.ExternalAuth
	// FailClosed lists the access restrictions that cannot be enforced, each as "KEY (REASON)". The restrictions are
	// grouped by the Ingresses that must reject all requests as a result.
	FailClosed struct {
		All                                []string
		Allow, Deny, External, ModSecurity []string // affect the Ingresses that inherit the setting of that name
		Lists                              []string // affect the Ingresses with an allowlist or a denylist
	}

	// MaybeOtherController is true if the class may have belonged to a controller other than ingress-nginx.
	MaybeOtherController bool

	snippets           classSnippets
	data               map[string]string
	lookupConfigMap    ConfigMapLookup   // set only during parsing
	annotationDefaults map[string]string // values for the annotations that an Ingress does not set

	annotationRestrictions
	retryAnyMethod bool // also retry non-idempotent requests, such as POST, on another backend
}

// Installation holds the ConfigMap and the flags that an ingress-nginx controller was started with.
type Installation struct {
	Class           string
	ConfigMap       model.ObjectName // zero if the controller had none
	Data            map[string]string
	Flags           []string
	LookupConfigMap ConfigMapLookup // nil if no other ConfigMaps are available
}

// ConfigMapLookup returns the data of a ConfigMap, or the reason why it is unavailable. refused is true if minato may
// not read the ConfigMap, and so cannot tell whether it exists.
type ConfigMapLookup func(model.ObjectName) (data map[string]string, problem string, refused bool)

// ParseConfigMap parses an ingress-nginx ConfigMap whose class is not known yet.
func ParseConfigMap(name model.ObjectName, data map[string]string) *GlobalConfig {
	return ParseInstallation(Installation{ConfigMap: name, Data: data})
}

// ForClass parses the ConfigMap again, together with the flags of a class. defaults supplies the keys that the
// ConfigMap does not set.
func (g *GlobalConfig) ForClass(
	class string, flags []string, defaults map[string]string, lookup ConfigMapLookup,
) *GlobalConfig {
	data := map[string]string{}
	maps.Copy(data, defaults)
	maps.Copy(data, g.data)

	out := ParseInstallation(Installation{
		Class:           class,
		ConfigMap:       g.ConfigMap,
		Data:            data,
		Flags:           flags,
		LookupConfigMap: lookup,
	})

	// If g has no ConfigMap data, parsing again cannot rediscover why g fails closed. So copy those reasons.
	if g.data == nil {
		out.FailClosed.All = append(out.FailClosed.All, g.FailClosed.All...)
	}
	out.FailClosedSettings = out.FailClosed.All
	return out
}

// configMapTitle returns how messages refer to the origin of the keys, such as "ConfigMap NAMESPACE/NAME".
func (g *GlobalConfig) configMapTitle() string {
	if g.ConfigMap == (model.ObjectName{}) {
		return "--take-over-default"
	}
	return "ConfigMap " + g.ConfigMap.String()
}

// annotationDefaultKeys lists the ConfigMap keys that are defaults for the annotations with the same names.
const annotationDefaultKeys = "" +
	"client-body-buffer-size custom-http-errors disable-proxy-intercept-errors force-ssl-redirect " +
	"limit-rate limit-rate-after load-balance preserve-trailing-slash proxy-body-size proxy-buffer-size proxy-buffering " +
	"proxy-buffers-number proxy-busy-buffers-size proxy-connect-timeout proxy-cookie-domain proxy-cookie-path " +
	"proxy-http-version proxy-max-temp-file-size proxy-next-upstream proxy-next-upstream-timeout " +
	"proxy-next-upstream-tries proxy-read-timeout proxy-redirect-from proxy-redirect-to proxy-request-buffering " +
	"proxy-send-timeout relative-redirects service-upstream ssl-redirect upstream-hash-by upstream-hash-by-subset " +
	"upstream-hash-by-subset-size use-port-in-redirects"

// ParseInstallation parses the ConfigMap and the flags of ingress-nginx. Like ParseAnnotations, it never fails.
func ParseInstallation(in Installation) *GlobalConfig {
	g := &GlobalConfig{
		data:               in.Data,
		annotationDefaults: map[string]string{},
		ProxyConfig: model.ProxyConfig{
			Class:              in.Class,
			ConfigMap:          in.ConfigMap,
			NoAuthPrefixes:     []string{model.ACMEChallengePath},
			NoRedirectPrefixes: []string{model.ACMEChallengePath},
		},
	}

	keys := newKeyReader(g.configMapTitle(), in.Data)
	for key := range strings.FieldsSeq(annotationDefaultKeys) {
		g.annotationDefaults[key] = keys.getRaw(key)
	}

	// The lookup function is needed only while flags and keys are read, so it is not kept in the result.
	g.lookupConfigMap = in.LookupConfigMap
	g.readFlags(in.Flags)
	g.readProxyKeys(keys)
	g.lookupConfigMap = nil
	g.Findings.Add(keys.Findings...)

	// Run this after readProxyKeys, because any key that is still unread at this point is recorded as ignored.
	for _, key := range slices.Sorted(maps.Keys(in.Data)) {
		g.readRemainingKey(keys, key)
	}
	g.readGlobalAuth(in.Data)
	return g
}

// readRemainingKey reads one of the keys that readProxyKeys leaves out: access control, and the paths that are exempt
// from authentication or the HTTPS redirect. If key is none of these and has not been read yet, it is recorded as
// ignored.
func (g *GlobalConfig) readRemainingKey(keys *reader, key string) {
	switch key {
	case "no-auth-locations":
		g.NoAuthPrefixes = splitPaths(g.data[key])
		return
	case "no-tls-redirect-locations":
		g.NoRedirectPrefixes = splitPaths(g.data[key])
		return
	}

	value := strings.TrimSpace(g.data[key])
	enabled, _ := strconv.ParseBool(value)
	if len(splitList(value)) == 0 || (key == "enable-modsecurity" && !enabled) {
		return
	}

	restrictsAccess := g.readAccessControlKey(key, value)
	if restrictsAccess {
		g.AccessControlKeys = append(g.AccessControlKeys, key)
		// readGlobalAuth reads the global-auth-* keys later.
	} else if !strings.HasPrefix(key, "global-auth-") && !keys.HandledAnnotations[AnnotationPrefix+key] {
		g.recordIgnoredKey(key, value)
	}
}

// readProxyKeys reads the ConfigMap keys that configure the proxy itself, such as compression, TLS and logging.
func (g *GlobalConfig) readProxyKeys(keys *reader) {
	g.readCompression(keys)
	g.readRedirectStatus(keys)
	g.readStreams(keys)
	g.retryAnyMethod = keys.getBool("retry-non-idempotent")
	g.readConnections(keys)
	g.readShutdownTimeout(keys)
	g.readAccessLog(keys)
	g.readTLS(keys)
	g.readTrustedProxies(keys)
	g.readAnnotationRestrictions(keys)
	g.readSnippets(keys)
	g.readHeaders(keys)
	g.RateLimitStatus = keys.getLimitStatus("limit-req-status-code")
	g.ConnLimitStatus = keys.getLimitStatus("limit-conn-status-code")
}

// getLimitStatus returns the HTTP status code for requests that exceed a limit. The default is 503.
func (r *reader) getLimitStatus(name string) int {
	status := r.getInt(name, 599, http.StatusServiceUnavailable)
	if status < http.StatusBadRequest {
		r.reportProblem(name, "write a status from 400 to 599")
		return http.StatusServiceUnavailable
	}
	return status
}

// loadConfigMap returns the data of a ConfigMap that a key or flag refers to, and adds a finding if it is unavailable.
// referrer names that key or flag. refused is true if minato may not read the ConfigMap.
func (g *GlobalConfig) loadConfigMap(referrer string, name model.ObjectName) (data map[string]string, refused bool) {
	if name == (model.ObjectName{}) {
		return nil, false
	}
	g.ReferencedConfigMaps = append(g.ReferencedConfigMaps, name)
	if g.lookupConfigMap == nil {
		return nil, false
	}

	data, problem, refused := g.lookupConfigMap(name)
	if problem != "" {
		finding := model.ConfigMapUnusable.Findingf("%s has no effect, because ConfigMap %s cannot be used: %s", referrer,
			name, problem)
		g.Findings.Add(finding.AlsoInReplacedIf(!refused)) // ingress-nginx ignores a missing ConfigMap too
	}
	return data, refused
}

// unsupportedKeys lists ConfigMap keys that change how ingress-nginx handles requests. If minato ignores one of them,
// the administrator gets a finding, unless the value is false.
const unsupportedKeys = "bind-address default-type disable-ipv6 enable-opentelemetry limit-conn-zone-variable " +
	"main-snippet stream-snippet retry-non-idempotent use-geoip2"

// recordIgnoredKey records a key that was not handled. It adds a finding only if the key would affect requests.
func (g *GlobalConfig) recordIgnoredKey(key, value string) {
	if !containsWord(unsupportedKeys, key) || isFalse(value) {
		g.IgnoredKeys = append(g.IgnoredKeys, key)
		return
	}
	g.Findings.Add(model.SettingIgnored.Findingf("key %s of %s has no effect, because minato does not support it", key,
		g.configMapTitle()))
}

// splitList splits a comma-separated list as ingress-nginx does in its ConfigMap, where empty entries are allowed.
func splitList(list string) []string {
	return splitAndTrim(list, unicode.IsSpace)
}

// splitPaths splits a comma-separated list of paths, and trims only spaces. ingress-nginx keeps a newline as part of
// the path, which then matches no request.
func splitPaths(list string) []string {
	return splitAndTrim(list, func(c rune) bool { return c == ' ' })
}

func splitAndTrim(list string, trim func(rune) bool) []string {
	var entries []string
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimFunc(entry, trim)
		if entry != "" {
			entries = append(entries, entry)
		}
	}
	return entries
}

const accessControlKeys = "whitelist-source-range denylist-source-range block-cidrs block-user-agents block-referers " +
	"global-auth-url enable-modsecurity http-snippet server-snippet location-snippet"

// readAccessControlKey applies a key if it is one of accessControlKeys, and reports whether it may restrict access. An
// invalid value is added to g.FailClosed.
func (g *GlobalConfig) readAccessControlKey(key, value string) bool {
	if !containsWord(accessControlKeys, key) {
		return false
	}

	ranges := strings.Join(splitList(value), ",")
	// An invalid value makes all Ingresses fail closed, unless a case below picks a narrower group.
	failClosed := &g.FailClosed.All
	var err error
	switch key {
	case "whitelist-source-range":
		g.Allow, err = ParseRanges(ranges)
		failClosed = &g.FailClosed.Allow
	case "denylist-source-range":
		g.Deny, err = ParseRanges(ranges)
		failClosed = &g.FailClosed.Deny
	case "block-cidrs":
		g.BlockedCIDRs, err = ParseRanges(ranges)
	case "block-user-agents":
		err = g.addBlockedHeaders("http_user_agent", value)
	case "block-referers":
		err = g.addBlockedHeaders("http_referer", value)
	case "global-auth-url": // applied by readGlobalAuth
	case "enable-modsecurity":
		g.FailClosed.ModSecurity = []string{key + " (minato has no ModSecurity)"}
	case "http-snippet", "server-snippet", "location-snippet": // applied by readSnippets
		return !IsHarmlessSnippet(value)
	}

	if err != nil {
		*failClosed = append(*failClosed, fmt.Sprintf("%s (%v)", key, err))
	}
	return true
}

// addBlockedHeaders adds a deny rule for each header value in a list. The entries have the syntax of nginx map keys:
// "~" starts a regular expression, "~*" a case-insensitive one, and anything else matches the whole value in any case.
func (g *GlobalConfig) addBlockedHeaders(variable, list string) error {
	for _, entry := range splitList(list) {
		// Strip the quotes and resolve the escapes, as nginx's parser does.
		key := entry
		last := len(key) - 1
		isQuoted := last > 0 && key[0] == key[last] && (key[0] == '"' || key[0] == '\'')
		if isQuoted {
			key = key[1:last]
		} else if strings.ContainsAny(key, " \t\r\n;") {
			return fmt.Errorf("%.50q needs quotes", entry)
		}
		key = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`).Replace(key)

		// A plain value may start with a backslash, as in "\~a", so that it is not taken for a regex. Drop that backslash.
		expr := "(?i)^" + regexp.QuoteMeta(strings.TrimPrefix(key, `\`)) + "$"
		if regex, ok := strings.CutPrefix(key, "~*"); ok {
			expr = "(?i)" + regex
		} else if regex, ok := strings.CutPrefix(key, "~"); ok {
			expr = regex
		}

		pattern, err := regexp.Compile(expr)
		if err != nil {
			return fmt.Errorf("%.50q is not a regular expression that minato supports", entry)
		}
		g.BlockedHeaders = append(g.BlockedHeaders, model.HeaderDenyRule{Variable: variable, Pattern: pattern})
	}
	return nil
}

// readGlobalAuth reads the global-auth-* keys, which have the same meaning as the auth-* annotations.
func (g *GlobalConfig) readGlobalAuth(data map[string]string) {
	if !slices.Contains(g.AccessControlKeys, "global-auth-url") {
		return
	}

	// Present each key "global-NAME" as the annotation NAME, so that the annotation parser can be reused.
	r := reader{annotations: map[string]string{}, Settings: Settings{HandledAnnotations: map[string]bool{}}}
	for key, value := range data {
		if name, ok := strings.CutPrefix(key, "global-"); ok {
			r.annotations[AnnotationPrefix+name] = value
		}
	}

	r.collectSnippetVariables()
	g.ExternalAuth = r.readExternalAuth()
	// Turn the annotation names in the reasons back into ConfigMap keys.
	for _, reason := range r.FailClosedReasons {
		g.FailClosed.External = append(g.FailClosed.External, "global-"+strings.TrimPrefix(reason, AnnotationPrefix))
	}
}

// EffectiveAccess merges the access control of an Ingress with that of its class. annotated comes from the annotations
// of the Ingress, and may be nil. access is nil if nothing is restricted. failClosed lists the ConfigMap keys that
// apply to this Ingress but cannot be enforced.
func (g *GlobalConfig) EffectiveAccess(
	annotated *model.AccessControl, overrides model.IngressOverrides,
) (access *model.AccessControl, failClosed []string) {
	merged := model.AccessControl{SatisfyAny: overrides.SatisfyAny}
	if annotated != nil {
		merged = *annotated
	}
	failClosed = slices.Clone(g.FailClosed.All)

	// An Ingress without a list of its own inherits the list of the class, and any error in that list.
	if len(merged.Allow) == 0 {
		merged.Allow = g.Allow
		failClosed = append(failClosed, g.FailClosed.Allow...)
	}
	if len(merged.Deny) == 0 {
		merged.Deny = g.Deny
		failClosed = append(failClosed, g.FailClosed.Deny...)
	}
	if len(g.BlockedCIDRs) > 0 { // block-cidrs applies in addition to any denylist
		merged.Deny = slices.Concat(merged.Deny, g.BlockedCIDRs)
	}
	hasRanges := len(merged.Allow)+len(merged.Deny) > 0
	// Source ranges need the client's IP. If the list of trusted proxies is invalid, that IP is unknown, so fail closed.
	if hasRanges {
		failClosed = append(failClosed, g.FailClosed.Lists...)
	}

	if merged.External == nil && !overrides.NoGlobalAuth {
		merged.External = g.ExternalAuth
		failClosed = append(failClosed, g.FailClosed.External...)
	}
	if !overrides.NoModSecurity {
		failClosed = append(failClosed, g.FailClosed.ModSecurity...)
	}

	if !hasRanges && merged.Basic == nil && merged.External == nil {
		return nil, failClosed
	}
	return &merged, failClosed
}

// newKeyReader returns a reader that treats the keys of a ConfigMap as annotations. title names the ConfigMap in
// messages.
func newKeyReader(title string, data map[string]string) *reader {
	keys := &reader{
		configMapTitle: title,
		annotations:    map[string]string{},
		Settings:       Settings{HandledAnnotations: map[string]bool{}},
	}
	for key, value := range data {
		keys.annotations[AnnotationPrefix+key] = value
	}
	return keys
}
