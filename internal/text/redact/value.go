package redact

import (
	"regexp"
	"strings"
)

var (
	// credentialName matches names that suggest a credential. Most words match anywhere in a name. Short ones must stand
	// alone, so that "sig" does not match "design".
	credentialName = regexp.MustCompile(`(?i)pass|pwd|secret|token|key|cred|auth|cookie|session|sessid|jwt|bearer|` +
		`signature|hmac|salt|dsn|cert|remember|verify|[cx]srf|(?:^|[^a-z])(?:pw|pin|otp|sig|sid|code|hash)(?:[^a-z]|$)`)
	// harmlessWord matches everyday words that credentialName would match by accident, such as "keyword". "bypass" is left
	// out on purpose, because its value is often a secret that opens a firewall.
	harmlessWord = regexp.MustCompile(`(?i)keyword|keyboard|authors?(?:[^a-z]|$)|passthrough|passenger|` +
		`(?:country|region|lang|language|locale|currency|status|error|zip|postal|area)[-_]code`)
	// booleanValueRE matches values such as "true" and "off", which are never secret.
	booleanValueRE = regexp.MustCompile(`(?i)^(?:|0|1|true|false|on|off|yes|no|always|never)$`)
	// authScheme matches the value of an Authorization header.
	authScheme       = regexp.MustCompile(`(?i)\b(?:bearer|basic) +\S`)
	queryParameterRE = regexp.MustCompile(`[^?#&;]+`)
	// equalsSignDecoder decodes the percent-encoded "=" in a URL that is nested in a query parameter.
	equalsSignDecoder = strings.NewReplacer("%3D", "=", "%3d", "=")
)

// IsCredentialName reports whether the name of a header, a cookie, a parameter or a setting suggests a credential.
func IsCredentialName(name string) bool {
	return credentialName.MatchString(harmlessWord.ReplaceAllLiteralString(name, "-"))
}

// Value returns the value of a header, cookie or query parameter with its credentials masked. It masks the value if the
// name suggests a credential, or if the value looks like one. value may also be a pattern that matches such values.
func Value(name, value string) string {
	hasParameters := strings.Contains(strings.TrimRight(value, "="), "=") // base64 may end with "="
	switch {
	case booleanValueRE.MatchString(value):
		return value
	case strings.EqualFold(name, "cookie") && hasParameters:
		return hideParameters(hideCookies(value))
	case IsCredentialName(name) || authScheme.MatchString(value):
		return Mask
	case strings.Contains(value, "://"):
		return URL(value)
	case hasParameters:
		return hideParameters(value)
	case looksRandom(value):
		return Mask
	}
	return value
}

// hideParameters masks a list of NAME=VALUE pairs from its first credential to the end. The later pairs are masked too,
// because they may be part of a password with an unescaped "&".
func hideParameters(list string) string {
	for _, found := range queryParameterRE.FindAllStringIndex(list, -1) {
		start, end := found[0], found[1]
		name, value, hasName := strings.Cut(list[start:end], "=")
		switch {
		case looksRandom(name) || strings.Contains(name, "@"):
			return list[:start] + Mask // a bare token, or a login such as user:password@host
		case hasName && isCredentialParameter(name, value):
			return list[:start] + name + "=" + Mask
		// as in "password=&x", where "&x" is the password
		case hasName && value == "" && IsCredentialName(name) && end < len(list):
			return list[:start] + name + "=" + Mask
		}
	}
	return list
}

// isCredentialParameter reports whether the value of a NAME=VALUE parameter must be hidden.
func isCredentialParameter(name, value string) bool {
	if booleanValueRE.MatchString(value) {
		return false
	}

	hasLogin := strings.Contains(value, "@") || strings.Contains(value, "%40")
	if IsCredentialName(name) || hasLogin {
		return true
	}

	// The value may be a URL with parameters of its own, as in next=/login%3Ftoken%3Dabc.
	decoded := equalsSignDecoder.Replace(value)
	if last := strings.LastIndexByte(decoded, '='); last >= 0 && IsCredentialName(decoded[:last]) {
		return true
	}

	// A commit hash looks random, but is not secret.
	isGitRevision := name == "ref" || name == "version"
	return !isGitRevision && looksRandom(value)
}

var (
	// plainCookieValue matches harmless cookie values: a lower-case word or a small number, as in group=beta. Regular
	// expression syntax such as ".*$" may follow.
	plainCookieValue = regexp.MustCompile(`^(?:[a-z]{1,12}|v?\d{1,2}|True|False)?[ ()$?*.]*$`)
	alphanumericRE   = regexp.MustCompile(`[\pL\d]`)
)

// hideCookies masks a Cookie header from the first value that is not a simple word or number. It ignores the cookie
// names, because a session cookie can have any name. header may also be a pattern that matches such headers.
func hideCookies(header string) string {
	start := 0
	for cookie := range strings.SplitSeq(header, ";") {
		name, value, _ := strings.Cut(cookie, "=")
		switch {
		case strings.Trim(value, "= ") == "" && alphanumericRE.MatchString(name): // a bare value, perhaps in base64
			return header[:start] + Mask
		case !plainCookieValue.MatchString(value):
			return header[:start] + name + "=" + Mask
		}
		start += len(cookie) + len(";")
	}
	return header
}
