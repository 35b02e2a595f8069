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

// GlobalConfig is what the ConfigMap of ingress-nginx asks for to protect all Ingresses.
type GlobalConfig struct {
	model.ProxyConfig
	Allow, Deny  []netip.Prefix // for Ingresses without a list of their own
	ExternalAuth *model.ExternalAuth
	// FailClosed has protection that cannot be given. Each entry is a key with the reason.
	FailClosed struct {
		All                                []string
		Allow, Deny, External, ModSecurity []string // for the Ingresses that do not override this part
		Lists                              []string // for the Ingresses with any list of addresses
	}

	// MaybeOtherController says that the class may have belonged to another program than ingress-nginx.
	MaybeOtherController bool

	snippets           classSnippets
	data               map[string]string // of the ConfigMap
	lookupConfigMap    ConfigMapLookup   // only while it is read
	annotationDefaults map[string]string // values for the annotations that an Ingress lacks

	annotationRestrictions
	retryAnyMethod bool // requests such as POST are sent to a second backend too
}

// Installation is what an ingress-nginx was started with.
type Installation struct {
	Class           string
	ConfigMap       model.ObjectName // zero: it had none
	Data            map[string]string
	Flags           []string
	LookupConfigMap ConfigMapLookup // nil: no other ConfigMap is known
}

// ConfigMapLookup returns the data of a ConfigMap, or why it has none. refused says that it may exist all the same.
type ConfigMapLookup func(model.ObjectName) (data map[string]string, problem string, refused bool)

// ParseConfigMap reads a ConfigMap whose class is not known yet.
func ParseConfigMap(name model.ObjectName, data map[string]string) *GlobalConfig {
	return ParseInstallation(Installation{ConfigMap: name, Data: data})
}

// ForClass returns the settings for a class with this ConfigMap. defaults has values for the keys that it lacks.
func (g *GlobalConfig) ForClass(
	class string, flags []string, defaults map[string]string, named ConfigMapLookup,
) *GlobalConfig {
	data := map[string]string{}
	maps.Copy(data, defaults)
	maps.Copy(data, g.data)
	out := ParseInstallation(Installation{
		Class:           class,
		ConfigMap:       g.ConfigMap,
		Data:            data,
		Flags:           flags,
		LookupConfigMap: named,
	})
	if g.data == nil { // a fallback is closed without a key
		out.FailClosed.All = append(out.FailClosed.All, g.FailClosed.All...)
	}

	out.FailClosedSettings = out.FailClosed.All
	return out
}

func (g *GlobalConfig) configMapTitle() string {
	if g.ConfigMap == (model.ObjectName{}) {
		return "--take-over-default"
	}
	return "ConfigMap " + g.ConfigMap.String()
}

// annotationDefaultKeys are the keys of the ConfigMap that are defaults for the annotations of the same names.
const annotationDefaultKeys = "client-body-buffer-size custom-http-errors disable-proxy-intercept-errors force-ssl-redirect " +
	"limit-rate limit-rate-after load-balance preserve-trailing-slash proxy-body-size proxy-buffer-size proxy-buffering " +
	"proxy-buffers-number proxy-busy-buffers-size proxy-connect-timeout proxy-cookie-domain proxy-cookie-path " +
	"proxy-http-version proxy-max-temp-file-size proxy-next-upstream proxy-next-upstream-timeout " +
	"proxy-next-upstream-tries proxy-read-timeout proxy-redirect-from proxy-redirect-to proxy-request-buffering " +
	"proxy-send-timeout relative-redirects service-upstream ssl-redirect upstream-hash-by upstream-hash-by-subset " +
	"upstream-hash-by-subset-size use-port-in-redirects"

// ParseInstallation reads the ConfigMap and the flags. Like ParseAnnotations, it never fails.
func ParseInstallation(in Installation) *GlobalConfig {
	data := in.Data
	g := &GlobalConfig{
		data:               data,
		annotationDefaults: map[string]string{},
		ProxyConfig: model.ProxyConfig{
			Class:              in.Class,
			ConfigMap:          in.ConfigMap,
			NoAuthPrefixes:     []string{model.ACMEChallengePath},
			NoRedirectPrefixes: []string{model.ACMEChallengePath},
		},
	}

	keys := newKeyReader(g.configMapTitle(), data)
	for key := range strings.FieldsSeq(annotationDefaultKeys) {
		g.annotationDefaults[key] = keys.getRaw(key)
	}

	g.lookupConfigMap = in.LookupConfigMap
	g.readFlags(in.Flags)
	g.readKeys(keys)
	g.lookupConfigMap = nil
	g.Findings.Add(keys.Findings...)
	for _, key := range slices.Sorted(maps.Keys(data)) {
		value := strings.TrimSpace(data[key])
		switch on, _ := strconv.ParseBool(value); {
		case key == "no-auth-locations":
			g.NoAuthPrefixes = splitPaths(data[key])
		case key == "no-tls-redirect-locations":
			g.NoRedirectPrefixes = splitPaths(data[key])
		case len(splitList(value)) == 0:
		case key == "enable-modsecurity" && !on:
		case g.readAccessControlKey(key, value):
			g.AccessControlKeys = append(g.AccessControlKeys, key)
		case !strings.HasPrefix(key, "global-auth-") && !keys.Handled[AnnotationPrefix+key]:
			g.recordIgnoredKey(key, value)
		}
	}

	g.readGlobalAuth(data)
	return g
}

// readKeys reads the keys that are neither defaults for annotations nor protection.
func (g *GlobalConfig) readKeys(keys *reader) {
	g.readCompression(keys)
	g.readRedirectStatus(keys)
	g.readStreams(keys)
	g.retryAnyMethod = keys.getBool("retry-non-idempotent")
	g.readConnections(keys)
	g.readAccessLog(keys)
	g.readTLS(keys)
	g.readTrustedProxies(keys)
	g.readRestrictions(keys)
	g.readSnippets(keys)
	g.readHeaders(keys)
	g.RateLimitStatus, g.ConnLimitStatus = keys.getLimitStatus("limit-req-status-code"), keys.getLimitStatus("limit-conn-status-code")
}

// getLimitStatus reads the status for requests beyond a limit.
func (r *reader) getLimitStatus(name string) int {
	status := r.getInt(name, 599, http.StatusServiceUnavailable)
	if status < http.StatusBadRequest {
		r.reportProblem(name, "write a status from 400 to 599")
		return http.StatusServiceUnavailable
	}
	return status
}

// loadConfigMap returns the data of a ConfigMap that a key or a flag names. If there is none, the class has a problem.
func (g *GlobalConfig) loadConfigMap(by string, name model.ObjectName) (data map[string]string, refused bool) {
	if name == (model.ObjectName{}) {
		return nil, false
	}
	g.ReferencedConfigMaps = append(g.ReferencedConfigMaps, name)
	if g.lookupConfigMap == nil {
		return nil, false
	}
	data, problem, refused := g.lookupConfigMap(name)
	if problem != "" {
		g.Findings.Add(model.ConfigMapUnusable.Findingf("%s has no effect, because ConfigMap %s cannot be used: %s", by, name,
			problem).SharedIf(!refused)) // ingress-nginx goes on without it too
	}
	return data, refused
}

// unsupportedKeys change something for requests in ingress-nginx, unless they are off. Keys that are read are not
// looked up here.
const unsupportedKeys = "bind-address default-type disable-ipv6 enable-opentelemetry limit-conn-zone-variable " +
	"main-snippet stream-snippet retry-non-idempotent use-geoip2"

// recordIgnoredKey records a key that nobody has read.
func (g *GlobalConfig) recordIgnoredKey(key, value string) {
	if on, err := strconv.ParseBool(value); !containsWord(unsupportedKeys, key) || (err == nil && !on) {
		g.IgnoredKeys = append(g.IgnoredKeys, key)
		return
	}
	g.Findings.Add(model.SettingIgnored.Findingf("key %s of %s has no effect, because minato does not support it", key,
		g.configMapTitle()))
}

// splitList divides a list as ingress-nginx does in its ConfigMap, where empty parts do no harm.
func splitList(list string) []string { return splitAndTrim(list, unicode.IsSpace) }

// splitPaths divides a list of paths. For ingress-nginx, a line break is a part of a path, which then exempts nothing.
func splitPaths(list string) []string {
	return splitAndTrim(list, func(c rune) bool { return c == ' ' })
}

// splitAndTrim returns the trimmed parts between commas, except the empty ones.
func splitAndTrim(list string, trim func(rune) bool) (all []string) {
	for part := range strings.SplitSeq(list, ",") {
		part = strings.TrimFunc(part, trim)
		if part != "" {
			all = append(all, part)
		}
	}
	return all
}

// accessControlKeys are those that protect reads.
const accessControlKeys = "whitelist-source-range denylist-source-range block-cidrs block-user-agents block-referers " +
	"global-auth-url enable-modsecurity http-snippet server-snippet location-snippet"

// readAccessControlKey reads a key, and reports whether it may keep requests out.
func (g *GlobalConfig) readAccessControlKey(key, value string) bool {
	if !containsWord(accessControlKeys, key) {
		return false
	}

	var err error
	closed, ranges := &g.FailClosed.All, strings.Join(splitList(value), ",")
	switch key {
	case "whitelist-source-range":
		g.Allow, err = ParseRanges(ranges)
		closed = &g.FailClosed.Allow
	case "denylist-source-range":
		g.Deny, err = ParseRanges(ranges)
		closed = &g.FailClosed.Deny
	case "block-cidrs":
		g.BlockedCIDRs, err = ParseRanges(ranges)
	case "block-user-agents":
		err = g.addBlockedHeaders("http_user_agent", value)
	case "block-referers":
		err = g.addBlockedHeaders("http_referer", value)
	case "global-auth-url": // see readGlobalAuth
	case "enable-modsecurity":
		g.FailClosed.ModSecurity = []string{key + " (minato has no ModSecurity)"}
	case "http-snippet", "server-snippet", "location-snippet":
		return !IsHarmlessSnippet(value) // see readSnippets
	}

	if err != nil {
		*closed = append(*closed, fmt.Sprintf("%s (%v)", key, err))
	}
	return true
}

// addBlockedHeaders reads values of a header that are refused. They are keys of a map of nginx: "~" begins a regular expression,
// "~*" one that ignores case, and other keys are whole values in any case.
func (g *GlobalConfig) addBlockedHeaders(variable, list string) error {
	for _, element := range splitList(list) {
		key := element
		if n := len(key); n > 1 && key[0] == key[n-1] && (key[0] == '"' || key[0] == '\'') {
			key = key[1 : n-1]
		} else if strings.ContainsAny(key, " \t\r\n;") {
			return fmt.Errorf("%.50q needs quotes", element)
		}

		key = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`).Replace(key)
		expr := "(?i)^" + regexp.QuoteMeta(strings.TrimPrefix(key, `\`)) + "$"
		if rest, ok := strings.CutPrefix(key, "~*"); ok {
			expr = "(?i)" + rest
		} else if rest, ok := strings.CutPrefix(key, "~"); ok {
			expr = rest
		}

		pattern, err := regexp.Compile(expr)
		if err != nil {
			return fmt.Errorf("%.50q is not a regular expression that minato supports", element)
		}
		g.BlockedHeaders = append(g.BlockedHeaders, model.HeaderDenyRule{Variable: variable, Pattern: pattern})
	}
	return nil
}

// readGlobalAuth reads the keys global-auth-*, which mean the same as the annotations auth-*.
func (g *GlobalConfig) readGlobalAuth(data map[string]string) {
	if !slices.Contains(g.AccessControlKeys, "global-auth-url") {
		return
	}

	r := reader{annotations: map[string]string{}, Settings: Settings{Handled: map[string]bool{}}}
	for key, value := range data {
		if name, ok := strings.CutPrefix(key, "global-"); ok {
			r.annotations[AnnotationPrefix+name] = value
		}
	}

	r.collectSnippetVariables()
	g.ExternalAuth = r.readExternalAuth()
	for _, reason := range r.FailClosed {
		g.FailClosed.External = append(g.FailClosed.External, "global-"+strings.TrimPrefix(reason, AnnotationPrefix))
	}
}

// EffectiveAccess returns the access control of an Ingress whose annotations ask for own, which may be nil. closed has
// the keys for protection that it should have and cannot get.
func (g *GlobalConfig) EffectiveAccess(
	own *model.AccessControl, o model.IngressOverrides,
) (access *model.AccessControl, closed []string) {
	a := model.AccessControl{SatisfyAny: o.SatisfyAny}
	if own != nil {
		a = *own
	}

	closed = slices.Clone(g.FailClosed.All)
	if len(a.Allow) == 0 {
		a.Allow, closed = g.Allow, append(closed, g.FailClosed.Allow...)
	}
	if len(a.Deny) == 0 {
		a.Deny, closed = g.Deny, append(closed, g.FailClosed.Deny...)
	}
	if len(g.BlockedCIDRs) > 0 {
		a.Deny = slices.Concat(a.Deny, g.BlockedCIDRs)
	}
	if len(a.Allow)+len(a.Deny) > 0 {
		closed = append(closed, g.FailClosed.Lists...)
	}

	if a.External == nil && !o.NoGlobalAuth {
		a.External, closed = g.ExternalAuth, append(closed, g.FailClosed.External...)
	}
	if !o.NoModSecurity {
		closed = append(closed, g.FailClosed.ModSecurity...)
	}
	if len(a.Allow)+len(a.Deny) == 0 && a.Basic == nil && a.External == nil {
		return nil, closed
	}
	return &a, closed
}

// newKeyReader reads the keys of a ConfigMap as if they were annotations. Those that nobody asks it for have no effect.
func newKeyReader(title string, data map[string]string) *reader {
	keys := &reader{configMapTitle: title, annotations: map[string]string{}, Settings: Settings{Handled: map[string]bool{}}}
	for key, value := range data {
		keys.annotations[AnnotationPrefix+key] = value
	}
	return keys
}
