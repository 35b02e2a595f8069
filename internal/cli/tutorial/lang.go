package tutorial

import (
	"fmt"
	"strings"
)

// Lang is a language of the lessons.
type Lang string

// The supported languages.
const (
	English  Lang = "en"
	Japanese Lang = "ja"
)

// Langs lists all languages.
func Langs() []Lang { return []Lang{English, Japanese} }

// ParseLang parses the name of a language from the command line.
func ParseLang(text string) (Lang, error) {
	switch l := Lang(text); l {
	case English, Japanese:
		return l, nil
	}
	return "", fmt.Errorf("unknown language %q; use en or ja", text)
}

// LangFromLocale returns Japanese for a locale such as ja_JP.UTF-8, and English for every other locale.
func LangFromLocale(locale string) Lang {
	lang, _, _ := strings.Cut(locale, "_")
	if strings.EqualFold(lang, "ja") || strings.HasPrefix(strings.ToLower(lang), "ja.") {
		return Japanese
	}
	return English
}

// Sprintf formats en or ja, depending on the language. The Japanese format may reorder the arguments, as in %[2]s.
func (l Lang) Sprintf(en, ja string, args ...any) string {
	format := en
	if l == Japanese {
		format = ja
	}
	if len(args) == 0 {
		return format
	}
	return fmt.Sprintf(format, args...)
}
