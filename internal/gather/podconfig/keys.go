package podconfig

import (
	"regexp"
	"slices"
	"strings"
)

// role is what the name of a setting says about its value.
type role uint8

const (
	anything  role = iota
	secret         // a credential
	unrelated      // an address to listen at, one for browsers, or something that only looks like one
	address        // usually with a port
	host           // its port may have a setting of its own
)

func setOf(words string) map[string]bool {
	all := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		all[word] = true
	}
	return all
}

var (
	addressWords = setOf("addr addrs address addresses url urls uri uris endpoint endpoints server servers broker " +
		"brokers backend backends upstream upstreams target targets dsn nodes peers seeds connect hostname service svc")
	secretWords = setOf("u user users username usernames login logins auth authorization key keys pass pw pin salt " +
		"cookie account accounts cred creds hash sig signature bearer")
	secretParts    = regexp.MustCompile(`passw|passphrase|pwd|secret|token|credential|apikey|userpass`)
	unrelatedWords = setOf("listen listener listeners bind advertise advertised announce allowed trusted whitelist " +
		"allowlist origin origins cors csrf redirect callback external public browser href link icon logo " +
		"image tag version chown owner label labels schema xmlns description example runbook noproxy vite")
	unrelatedParts = regexp.MustCompile(`no proxy|react app|vue app|root url|site url|server name|web host|virtual host`)
	wordStart      = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	// nginxDirectives must match exactly, because PROXY_PASS may be the password for a proxy.
	nginxDirectives = setOf("proxy_pass grpc_pass fastcgi_pass uwsgi_pass scgi_pass")
)

// wordsOf splits a name in any of the usual styles, such as DB_HOST, --db-host or dbHost.
func wordsOf(name string) []string {
	if strings.ToLower(name) != name && strings.ToUpper(name) != name {
		name = wordStart.ReplaceAllString(name, "$1 $2")
	}
	return strings.FieldsFunc(strings.ToLower(name), func(c rune) bool { return c < 'a' || c > 'z' })
}

// roleOf lets the last word decide between credentials and addresses, as in AUTH_URL and DB_HOST_PASSWORD.
func roleOf(name string) role {
	words := wordsOf(name)
	if len(words) == 0 {
		return anything
	}

	text := strings.Join(words, " ")
	last := words[len(words)-1]
	has := func(set map[string]bool) bool {
		return slices.ContainsFunc(words, func(word string) bool { return set[word] })
	}

	r := anything
	switch {
	case strings.HasSuffix(last, "host") && last != "ghost", last == "hosts":
		r = host
	case addressWords[last], nginxDirectives[name]:
		r = address
	case strings.HasSuffix(last, "port"):
	case has(secretWords) || secretParts.MatchString(text):
		return secret
	}

	if has(unrelatedWords) || unrelatedParts.MatchString(text) {
		return unrelated
	}
	return r
}

// stem returns the part of a name that its host and its port share, as "db" for DB_HOST, DB_PORT and PGPORT.
func stem(name string) (shared string, isPort bool) {
	text := strings.TrimSuffix(strings.TrimSuffix(strings.Join(wordsOf(name), ""), "number"), "value")
	for _, end := range []string{"port", "host", "hostname", "server", "address", "addr", "url", "endpoint"} {
		if before, ok := strings.CutSuffix(text, end); ok {
			return before + strings.Map(digits, name), end == "port"
		}
	}
	return unknown, false
}

// digits tells DB1_HOST from DB2_HOST.
func digits(c rune) rune {
	if c < '0' || c > '9' {
		return -1
	}
	return c
}
