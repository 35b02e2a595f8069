// Package redact hides credentials in text for people: findings, errors, Events and logs.
//
// Text is the safety net. It runs wherever messages are collected, and finds the URLs in them. Code that knows more
// about a value calls URL, Value or ParseError before it quotes or shortens that value, because a password with a
// space, or half a URL, cannot be found in a finished sentence.
//
// The results are only for display. Never route by them, compare them to decide a verdict, or send them.
package redact

import (
	"log/slog"
	"regexp"
	"strings"
)

// Mask replaces a credential.
const Mask = "***"

// urlInText matches a URL in double quotes, or else a word that may be a URL or a path with a query.
var urlInText = regexp.MustCompile(`"[^"\s]*://(?:[^"\\]|\\.)*"|\S*(?:://|\?)\S*`)

// Text hides the credentials of all URLs in a message.
func Text(message string) string {
	if !strings.Contains(message, "://") && !strings.Contains(message, "?") {
		return message
	}

	return urlInText.ReplaceAllStringFunc(message, func(word string) string {
		// Set aside trailing punctuation, which belongs to the sentence.
		address := strings.TrimRight(word, ".,:;)}'\"`")
		punctuation := word[len(address):]

		scheme, rest, isURL := strings.Cut(address, "://")
		// Without a scheme before the first "?", this is a path with a query, and has no userinfo.
		if !isURL || strings.Contains(scheme, "?") {
			return hideQuery(address) + punctuation
		}
		return scheme + "://" + hideQuery(hideUserinfo(rest)) + punctuation
	})
}

// Texts applies Text to each message. It returns a new slice, because snapshots may share the given one.
func Texts(messages []string) []string {
	if len(messages) == 0 {
		return messages
	}

	hidden := make([]string, len(messages))
	for i, message := range messages {
		hidden[i] = Text(message)
	}
	return hidden
}

// LogAttr applies Text to the message, the strings and the errors of a log record. It is a ReplaceAttr function for
// slog.HandlerOptions.
func LogAttr(_ []string, attr slog.Attr) slog.Attr {
	switch attr.Value.Kind() {
	case slog.KindString, slog.KindAny:
		text := attr.Value.String()
		if hidden := Text(text); hidden != text {
			return slog.String(attr.Key, hidden)
		}
	}
	return attr
}

var (
	// quotedInput matches the part of a YAML or regexp error message that quotes the invalid input.
	quotedInput  = regexp.MustCompile("(?s):? `.*`|(map key)\\b.*")
	unknownAlias = regexp.MustCompile(`(?s)unknown anchor '.*`)
)

// ParseError returns the message of a YAML or regular expression error with the quoted input removed, because that
// input may be a password.
func ParseError(err error) string {
	message := quotedInput.ReplaceAllString(err.Error(), "$1")
	return unknownAlias.ReplaceAllString(message, "a value begins with *, but is no alias; put it in quotes")
}
