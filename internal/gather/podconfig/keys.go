package podconfig

import (
	"regexp"
	"slices"
	"strings"
)

// keyRole is what the name of a setting says about its value.
type keyRole uint8

const (
	roleNone      keyRole = iota
	roleSecret            // a credential
	roleUnrelated         // an address to listen at, one for browsers, or something that only looks like one
	roleAddress           // usually with a port
	roleHost              // its port may have a setting of its own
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
	secretPartsRE  = regexp.MustCompile(`passw|passphrase|pwd|secret|token|credential|apikey|userpass`)
	unrelatedWords = wordSet("listen listener listeners bind advertise advertised announce allowed trusted whitelist " +
		"allowlist origin origins cors csrf redirect callback external public browser href link icon logo " +
		"image tag version chown owner label labels schema xmlns description example runbook noproxy vite")
	unrelatedPartsRE = regexp.MustCompile(`no proxy|react app|vue app|root url|site url|server name|web host|virtual host`)
	camelCaseRE      = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	// nginxDirectives must match exactly, because PROXY_PASS may be the password for a proxy.
	nginxDirectives = wordSet("proxy_pass grpc_pass fastcgi_pass uwsgi_pass scgi_pass")
)

// splitName splits a name in any of the usual styles, such as DB_HOST, --db-host or dbHost.
func splitName(name string) []string {
	if strings.ToLower(name) != name && strings.ToUpper(name) != name {
		name = camelCaseRE.ReplaceAllString(name, "$1 $2")
	}
	return strings.FieldsFunc(strings.ToLower(name), func(c rune) bool { return c < 'a' || c > 'z' })
}

// classifyKey lets the last word decide between credentials and addresses, as in AUTH_URL and DB_HOST_PASSWORD.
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
	case addressWords[last], nginxDirectives[name]:
		role = roleAddress
	case strings.HasSuffix(last, "port"):
	case has(secretWords) || secretPartsRE.MatchString(text):
		return roleSecret
	}

	if has(unrelatedWords) || unrelatedPartsRE.MatchString(text) {
		return roleUnrelated
	}
	return role
}

// keyStem returns the part of a name that its host and its port share, as "db" for DB_HOST, DB_PORT and PGPORT.
func keyStem(name string) (shared string, isPort bool) {
	text := strings.TrimSuffix(strings.TrimSuffix(strings.Join(splitName(name), ""), "number"), "value")
	for _, end := range []string{"port", "host", "hostname", "server", "address", "addr", "url", "endpoint"} {
		if before, ok := strings.CutSuffix(text, end); ok {
			return before + strings.Map(keepDigit, name), end == "port"
		}
	}
	return unresolvedVariable, false
}

// keepDigit tells DB1_HOST from DB2_HOST.
func keepDigit(c rune) rune {
	if c < '0' || c > '9' {
		return -1
	}
	return c
}
