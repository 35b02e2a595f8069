package tutorial

import (
	"fmt"
	"strings"
)

// Lang is a language of the lessons.
type Lang string

// The languages.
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

// LangFromLocale returns the language for a locale such as ja_JP.UTF-8. It is English for all locales that are not
// Japanese.
func LangFromLocale(locale string) Lang {
	if lang, _, _ := strings.Cut(locale, "_"); strings.EqualFold(lang, "ja") ||
		strings.HasPrefix(strings.ToLower(lang), "ja.") {
		return Japanese
	}
	return English
}

// Sprintf formats the text in the chosen language. The Japanese text may use the arguments in another order (%[2]s).
func (l Lang) Sprintf(en, ja string, args ...any) string {
	if l == Japanese {
		en = ja
	}
	if len(args) == 0 {
		return en
	}
	return fmt.Sprintf(en, args...)
}
