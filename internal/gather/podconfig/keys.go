package podconfig

import (
	"regexp"
	"slices"
	"strings"
)

// keyRole is the kind of value that a setting holds, judging by its name.
type keyRole uint8

const (
	roleNone      keyRole = iota
	roleSecret            // a credential
	roleUnrelated         // a listen address, a URL for browsers, or text that only looks like an address
	roleAddress           // an address, usually with a port
	roleHost              // a host name, whose port may be in another setting
)

func wordSet(words string) map[string]bool {
	set := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		set[word] = true
	}
	return set
}

var (
	addressWords = wordSet("addr addrs address addresses url urls uri uris endpoint endpoints server servers broker " +
		"brokers backend backends upstream upstreams target targets dsn nodes peers seeds connect hostname service svc")
	secretWords = wordSet("u user users username usernames login logins auth authorization key keys pass pw pin salt " +
		"cookie account accounts cred creds hash sig signature bearer")
	secretSubstringRE = regexp.MustCompile(`passw|passphrase|pwd|secret|token|credential|apikey|userpass`)
	unrelatedWords    = wordSet("listen listener listeners bind advertise advertised announce allowed trusted whitelist " +
		"allowlist origin origins cors csrf redirect callback external public browser href link icon logo " +
		"image tag version chown owner label labels schema xmlns description example runbook noproxy vite")
	unrelatedPhraseRE = regexp.MustCompile(
		`no proxy|react app|vue app|root url|site url|server name|web host|virtual host`)
	camelCaseRE = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	// nginxPassDirectives are compared case-sensitively, because the variable PROXY_PASS may hold a proxy's password.
	nginxPassDirectives = wordSet("proxy_pass grpc_pass fastcgi_pass uwsgi_pass scgi_pass")
)

// splitName splits a name such as DB_HOST, --db-host or dbHost into lower-case words.
func splitName(name string) []string {
	if strings.ToLower(name) != name && strings.ToUpper(name) != name {
		name = camelCaseRE.ReplaceAllString(name, "$1 $2")
	}
	return strings.FieldsFunc(strings.ToLower(name), func(c rune) bool { return c < 'a' || c > 'z' })
}

// classifyKey returns the role of a setting by its name. The last word takes precedence: AUTH_URL is an address, and
// DB_HOST_PASSWORD is a secret.
func classifyKey(name string) keyRole {
	words := splitName(name)
	if len(words) == 0 {
		return roleNone
	}

	text := strings.Join(words, " ")
	last := words[len(words)-1]
	has := func(set map[string]bool) bool {
		return slices.ContainsFunc(words, func(word string) bool { return set[word] })
	}

	role := roleNone
	switch {
	case strings.HasSuffix(last, "host") && last != "ghost", last == "hosts":
		role = roleHost
	case addressWords[last], nginxPassDirectives[name]:
		role = roleAddress
	case strings.HasSuffix(last, "port"):
		// A port is no secret, even in AUTH_PORT.
	case has(secretWords) || secretSubstringRE.MatchString(text):
		return roleSecret
	}

	if has(unrelatedWords) || unrelatedPhraseRE.MatchString(text) {
		return roleUnrelated
	}
	return role
}

// splitHostPortKey returns the prefix that a host setting and its port setting share, such as "db" for DB_HOST and
// DB_PORT, and whether name is the port setting. The prefix includes the name's digits, so DB1_HOST and DB2_HOST
// differ. If name is neither a host nor a port setting, the prefix matches no port setting.
func splitHostPortKey(name string) (keyPrefix string, isPort bool) {
	text := strings.Join(splitName(name), "")
	text = strings.TrimSuffix(text, "number")
	text = strings.TrimSuffix(text, "value")

	for _, suffix := range []string{"port", "host", "hostname", "server", "address", "addr", "url", "endpoint"} {
		if prefix, ok := strings.CutSuffix(text, suffix); ok {
			return prefix + strings.Map(keepDigit, name), suffix == "port"
		}
	}
	return unresolvedVariable, false
}

// isNamespaceDomain reports whether host has the form of a namespace's search domain, such as shop.svc.cluster.local.
func isNamespaceDomain(host string) bool {
	_, rest, _ := strings.Cut(host+".", ".")
	return strings.HasPrefix(rest, "svc.")
}

func keepDigit(c rune) rune {
	if c < '0' || c > '9' {
		return -1
	}
	return c
}
