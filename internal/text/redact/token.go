package redact

import (
	"regexp"
	"strings"
)

var (
	longWordRE = regexp.MustCompile(`[\w+-]{20,}`)
	digitRE    = regexp.MustCompile(`\d`)
	// tokenPrefix matches the prefixes of well-known API tokens, such as "sk-" and "ghp_".
	tokenPrefix = regexp.MustCompile(`^(?:[spr]k|xox[a-z]|xapp|gh[a-z]|glpat)[-_]`)
	// readableNamePartRE matches one part of a human-chosen name: a word, a number of up to 8 digits such as a date, or a
	// version or size such as v2 and 7B.
	readableNamePartRE = regexp.MustCompile(`^(?:[A-Z]?[a-z]{1,12}\d?|[A-Z]{1,3}|\d{1,8}|[a-zA-Z]?\d{1,3}[a-zA-Z]?)$`)
	// nonHexLettersRE matches three letters in a row that cannot be part of a hexadecimal number.
	nonHexLettersRE = regexp.MustCompile(`[a-z]{2}[g-z]|[g-z][a-z]{2}`)
)

// looksRandom reports whether a text has a long word of letters and digits, as generated tokens do.
func looksRandom(text string) bool {
	for _, word := range longWordRE.FindAllString(text, -1) {
		hasDigits := strings.ContainsAny(word, "0123456789")
		hasLetters := strings.ToLower(word) != strings.ToUpper(word)
		if hasDigits && hasLetters && !isReadableName(word) {
			return true
		}
	}
	return false
}

// isReadableName reports whether a long word consists of short words and numbers, as in customer-eu-central-1.
func isReadableName(word string) bool {
	const minParts, maxDigits = 3, 12

	if IsCredentialName(word) || len(digitRE.FindAllString(word, -1)) > maxDigits {
		return false
	}

	// Reject a word that has too few parts, starts like a known API token, or could be a hexadecimal ID.
	parts := strings.Split(strings.ReplaceAll(word, "_", "-"), "-")
	if len(parts) < minParts || tokenPrefix.MatchString(word) || !nonHexLettersRE.MatchString(word) {
		return false
	}

	// Every part must look like a word or a number. Parts of equal length suggest a license key.
	sameLength := true
	for _, part := range parts {
		if !readableNamePartRE.MatchString(part) {
			return false
		}
		sameLength = sameLength && len(part) == len(parts[0])
	}
	return !sameLength
}
