package redact

import (
	"regexp"
	"strings"
)

var (
	// credentialName matches parts of names anywhere. Short words must stand alone, so that "design" is no "sig".
	credentialName = regexp.MustCompile(`(?i)pass|pwd|secret|token|key|cred|auth|cookie|session|sessid|jwt|bearer|` +
		`signature|hmac|salt|dsn|cert|(?:^|[^a-z])(?:pw|pin|otp|sig|sid|code|hash)(?:[^a-z]|$)`)
	// switchValue matches values that keep nobody out, whatever their name is.
	switchValue = regexp.MustCompile(`(?i)^(?:|true|false|on|off|yes|no|always|never)$`)
	// authScheme matches the value of an Authorization header.
	authScheme = regexp.MustCompile(`(?i)\b(?:bearer|basic) +\S`)
	longWord   = regexp.MustCompile(`[\w+-]{20,}`)
	parameter  = regexp.MustCompile(`[^?#&;]+`)
	// encodedEquals finds the parameters of a URL that is itself the value of a parameter.
	encodedEquals = strings.NewReplacer("%3D", "=", "%3d", "=")
)

// IsCredentialName reports whether the name of a header, a cookie, a parameter or a setting suggests a credential.
func IsCredentialName(name string) bool {
	return credentialName.MatchString(name)
}

// Value returns the value of a header, a cookie or a query parameter, or a pattern for it. It hides the value if the
// name suggests a credential, or if the value looks like one.
func Value(name, value string) string {
	hasParameters := strings.Contains(strings.TrimRight(value, "="), "=") // base64 may end with "="
	switch {
	case switchValue.MatchString(value):
		return value
	case strings.EqualFold(name, "cookie") && hasParameters:
		return hideParameters(value)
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

// hideParameters cuts a list of NAME=VALUE at its first credential. All the rest is hidden too, because an unescaped
// credential may contain the separators.
func hideParameters(list string) string {
	for _, found := range parameter.FindAllStringIndex(list, -1) {
		start, end := found[0], found[1]
		name, value, hasName := strings.Cut(list[start:end], "=")
		switch {
		case looksRandom(name) || strings.Contains(name, "@"):
			return list[:start] + Mask
		case hasName && isCredentialParameter(name, value):
			return list[:start] + name + "=" + Mask
		case hasName && value == "" && IsCredentialName(name) && end < len(list): // the value starts with a separator
			return list[:start] + name + "=" + Mask
		}
	}
	return list
}

func isCredentialParameter(name, value string) bool {
	if switchValue.MatchString(value) {
		return false
	}

	hasLogin := strings.Contains(value, "@") || strings.Contains(value, "%40")
	if IsCredentialName(name) || hasLogin {
		return true
	}

	decoded := encodedEquals.Replace(value)
	if last := strings.LastIndexByte(decoded, '='); last >= 0 && IsCredentialName(decoded[:last]) {
		return true
	}

	isGitRevision := name == "ref" || name == "version"
	return !isGitRevision && looksRandom(value)
}

// looksRandom reports whether a text has a long word of letters and digits, as generated tokens do.
func looksRandom(text string) bool {
	for _, word := range longWord.FindAllString(text, -1) {
		if strings.ContainsAny(word, "0123456789") && strings.ToLower(word) != strings.ToUpper(word) {
			return true
		}
	}
	return false
}
